"""Translates the output lines of `Images.Build` into BuildKit's status updates."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from hashlib import sha256

from swarm.buildkit.control_pb2 import StatusResponse, Vertex, VertexLog, VertexStatus
from swarm.clock import timestamp

_STEP = re.compile(r"(?:\[(?P<stage>\d+)/\d+\] )?STEP (?P<number>\d+)(?:/(?P<total>\d+))?: (?P<text>.*)")
_COMMIT = re.compile(r"(?:\[\d+/\d+\] )?COMMIT\b.*")
_STAGE_NAME = re.compile(r"FROM\s.*\sAS\s+(\S+)\s*", re.IGNORECASE)
_FROM_CACHE = "--> Using cache "
_TAGGED = "Successfully tagged "


class BuildProgress:
    """Calls `emit` with each update. `ref` is the id of the build. `clock` returns seconds since 1970."""

    def __init__(
        self, ref: str, emit: Callable[[StatusResponse], None], clock: Callable[[], float] = time.time
    ) -> None:
        self._ref, self._emit, self._clock = ref, emit, clock
        self._step: Vertex | None = None
        self._count = 0
        self._stage = ""

    def begin(self, name: str) -> None:
        """Completes the current step and starts the next."""
        self.end()
        self._count += 1
        digest = sha256(f"{self._ref} {self._count}".encode()).hexdigest()  # an id; clients show equal steps once
        self._step = Vertex(digest=f"sha256:{digest}", name=name, started=timestamp(self._clock()))
        self._emit(StatusResponse(vertexes=[self._step]))

    def end(self, error: str = "") -> None:
        """Completes the current step. With an error, the build has failed."""
        if self._step is None:
            return
        self._step.completed.CopyFrom(timestamp(self._clock()))
        self._step.error = error
        self._emit(StatusResponse(vertexes=[self._step]))
        self._step = None

    def log(self, text: str) -> None:
        """Output of the current step."""
        if self._step is not None:
            entry = VertexLog(vertex=self._step.digest, timestamp=timestamp(self._clock()), stream=1, msg=text.encode())
            self._emit(StatusResponse(logs=[entry]))

    def transferred(self, what: str, count: int, *, complete: bool = False) -> None:
        """`count`: bytes until now."""
        if self._step is None:
            return
        now, step = timestamp(self._clock()), self._step
        status = VertexStatus(
            ID=f"transferring {what}:", vertex=step.digest, current=count, timestamp=now, started=step.started
        )
        if complete:
            status.completed.CopyFrom(now)
        self._emit(StatusResponse(statuses=[status]))

    def line(self, line: str) -> None:
        """Handles a line of the node's build output."""
        if found := _STEP.fullmatch(line):
            text = found["text"]
            if found["stage"] and found["number"] == "1":
                named = _STAGE_NAME.fullmatch(text)
                self._stage = f"{named[1]} " if named else f"stage-{int(found['stage']) - 1} "
            self.begin(f"[{self._stage}{found['number']}/{found['total'] or found['number']}] {text}")
        elif _COMMIT.fullmatch(line):
            self.begin("exporting to image")
        elif line.startswith(_FROM_CACHE):
            if self._step is not None:
                self._step.cached = True
        elif line.startswith(_TAGGED):
            self.log(f"naming to {line.removeprefix(_TAGGED)}\n")
        elif line and not line.startswith("--> "):
            self.log(f"{line}\n")

"""Translates the steps of `Images.Solve` into BuildKit's status updates."""

import time
from collections.abc import Callable
from hashlib import sha256

from swarm.basics.clock import timestamp
from swarm.buildkit.control_pb2 import StatusResponse, Vertex
from swarm.v1.builds_pb2 import StepProgress

_CANCELLED = "context canceled"  # clients show a step with this error as CANCELED
_STDOUT, _STDERR = 1, 2


class BuildProgress:
    """Translates the progress of a build into BuildKit's messages.

    `ref` is the id of the build. `clock` returns seconds since 1970."""

    def __init__(self, ref: str, clock: Callable[[], float] = time.time) -> None:
        self._ref, self._clock = ref, clock
        self._running: dict[int, Vertex] = {}

    def step(self, step: StepProgress) -> StatusResponse:
        update, now = StatusResponse(), timestamp(self._clock())
        vertex, is_new = self._running.get(step.number), step.number not in self._running
        if vertex is None:
            vertex = self._running[step.number] = Vertex(digest=self._id(step.number), name=step.title, started=now)
        if step.output:
            stream = _STDERR if step.stderr else _STDOUT
            update.logs.add(vertex=vertex.digest, timestamp=now, stream=stream, msg=step.output)
        if step.state != StepProgress.STATE_RUNNING:
            del self._running[step.number]
            vertex.completed.CopyFrom(now)
            vertex.cached = step.state == StepProgress.STATE_CACHED
            vertex.error = _CANCELLED if step.state == StepProgress.STATE_CANCELLED else step.error
        if is_new or vertex.HasField("completed"):
            update.vertexes.append(vertex)
        return update

    def warning(self, text: str) -> StatusResponse:
        update = StatusResponse()
        update.warnings.add(vertex=self._id(0), level=1, short=text.encode())
        return update

    def abandon(self, error: str) -> StatusResponse:
        """Completes the steps that still ran when the build failed."""
        update = StatusResponse()
        for number in list(self._running):
            update.MergeFrom(self.step(StepProgress(number=number, state=StepProgress.STATE_FAILED, error=error)))
        return update

    def _id(self, number: int) -> str:
        """An id for the step that is unique among builds.

        Clients show steps with equal ids once, even if they belong to different builds."""
        return f"sha256:{sha256(f'{self._ref} {number}'.encode()).hexdigest()}"

"""Is the terminal of a container's own command until it ends: for `run`, `start --attach` and `attach`."""

from __future__ import annotations

import contextlib
import sys
import threading
import time

from swarm.errors import FailedPrecondition, InvalidArgument, NotFound, OutcomeUnknown, SwarmError, Unavailable
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import inside_pb2 as inside

from orchestrator.cli import terminal
from orchestrator.cli.container_host import ContainerHost, check_running
from orchestrator.cli.exec_client import PATIENCE, RECONNECT_PAUSE, Client
from orchestrator.client import detach_keys

KEYS = "ctrl-p,ctrl-q"
ANSWER_TIMEOUT = (
    30.0  # seconds until the node watches the container, and until it reports the end of one that printed its last
)


class _Ending:
    """Learns the exit code of a container. It begins before the container, which may vanish with its end."""

    def __init__(self, host: ContainerHost, container: containers.LocalContainer) -> None:
        self._host = ContainerHost(host.session.at_once(), host.node)
        removed = container.spec.auto_remove
        condition = containers.WAIT_CONDITION_REMOVED if removed else containers.WAIT_CONDITION_NEXT_EXIT
        self._request = containers.WaitContainerRequest(reference=container.id, condition=condition)
        self._watches, self._known = threading.Event(), threading.Event()
        self._code: int | SwarmError = 0
        threading.Thread(target=self._watch, daemon=True).start()
        self._watches.wait(ANSWER_TIMEOUT)

    def _watch(self) -> None:
        lost_at = 0.0
        while not self._known.is_set():
            try:
                for answer in self._host.containers.stream(lambda stub: stub.Wait, lambda: self._request):
                    lost_at = 0.0
                    self._watches.set()
                    # If the connection breaks, the end may come before the next one.
                    self._request.condition = containers.WAIT_CONDITION_NOT_RUNNING
                    if answer.ended:
                        self._code = answer.exit_code
                        self._known.set()
            except SwarmError as error:
                lost_at = lost_at or time.monotonic()
                if not isinstance(error, Unavailable | OutcomeUnknown) or time.monotonic() - lost_at > PATIENCE:
                    self._code = error
                    self._watches.set()
                    self._known.set()
                time.sleep(RECONNECT_PAUSE)

    def exit_code(self) -> int:
        """Raises SwarmError if nobody knows it."""
        if not self._known.wait(ANSWER_TIMEOUT):
            raise FailedPrecondition("the container's output has ended, but not the container")
        if isinstance(self._code, NotFound):
            raise NotFound("the container was removed before its node could say how it ended")
        if isinstance(self._code, SwarmError):
            raise self._code
        return self._code


def check_terminal(spec: containers.LocalContainerSpec, *, stdin: bool) -> None:
    """Raises InvalidArgument if the container has a terminal, and we have none for it."""
    if spec.task.container.tty and stdin and not sys.stdin.isatty():
        raise InvalidArgument("standard input is not a terminal; leave out --tty (-t)")


def accompany(
    host: ContainerHost,
    container: containers.LocalContainer,
    *,
    start: bool = False,
    stdin: bool = True,
    keys: str = KEYS,
    takes_signals: bool = True,
) -> int:
    """Returns the container's exit code, or 0 if the user detached. With `start`, starts the container and misses nothing of
    its output. Raises SwarmError."""
    if not start:
        check_running(container)
    stdin = stdin and container.spec.stdin
    check_terminal(container.spec, stdin=stdin)
    has_terminal = container.spec.task.container.tty
    opening = inside.Opening(reference=container.id, stdin=stdin, attach=inside.AttachTask(start=start))
    if has_terminal:
        rows, columns = terminal.size()
        opening.terminal.CopyFrom(inside.TerminalSize(rows=rows, columns=columns))
    ending = _Ending(host, container)
    client = Client(host.inside, opening, keys=detach_keys.keys(keys), takes_signals=takes_signals)
    with terminal.raw(0) if has_terminal and stdin else contextlib.nullcontext():
        code = client.run()
    return code if code or client.detached else ending.exit_code()

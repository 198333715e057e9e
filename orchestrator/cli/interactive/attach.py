"""Attaches the user's terminal to a standalone container until it exits: for `run`, `start --attach` and `attach`."""

import contextlib
import sys
import threading
import time

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import inside_pb2 as inside

from orchestrator.cli.container_host import ContainerHost, check_running
from orchestrator.cli.interactive import terminal
from orchestrator.cli.interactive.exec_client import Client
from orchestrator.client import detach_keys
from orchestrator.client.exec_session import RESUME_TIMEOUT
from orchestrator.client.failover import Outage

WAIT_TIMEOUT = 30.0  # seconds for the node to start watching, and to report the exit after the output has closed


class _ExitWatcher:
    """Gets a container's exit code. It starts before the container, which may be removed as soon as it exits."""

    def __init__(self, host: ContainerHost, container: containers.LocalContainer) -> None:
        self._host = ContainerHost(host.session.without_retries(), host.node)
        removed = container.spec.auto_remove
        condition = containers.WAIT_CONDITION_REMOVED if removed else containers.WAIT_CONDITION_NEXT_EXIT
        self._request = containers.WaitContainerRequest(reference=container.id, condition=condition)
        self._watching, self._known = threading.Event(), threading.Event()
        self._code: int | SwarmError = 0
        threading.Thread(target=self._watch, daemon=True).start()
        self._watching.wait(WAIT_TIMEOUT)

    def _watch(self) -> None:
        try:
            self._code = self._wait()
        except SwarmError as error:
            self._code = error
        self._watching.set()
        self._known.set()

    def _wait(self) -> int:
        outage = Outage(RESUME_TIMEOUT)
        while True:
            try:
                for response in self._host.containers.stream(lambda stub: stub.Wait, lambda: self._request):
                    outage.recovered()
                    self._watching.set()
                    # The container may exit while the connection is down.
                    self._request.condition = containers.WAIT_CONDITION_NOT_RUNNING
                    if response.ended:
                        return response.exit_code
            except SwarmError as error:
                time.sleep(outage.retry_delay(error))

    def exit_code(self) -> int:
        """Waits for the container's exit code. Raises SwarmError if it is unknown."""
        if not self._known.wait(WAIT_TIMEOUT):
            raise FailedPrecondition("the container closed its output, but has not exited")
        if isinstance(self._code, NotFound):
            raise NotFound("the container was removed before its node reported its exit code")
        if isinstance(self._code, SwarmError):
            raise self._code
        return self._code


def check_terminal(spec: containers.LocalContainerSpec, *, stdin: bool) -> None:
    """Raises InvalidArgument if the container has a terminal, and we have none for it."""
    if spec.task.container.tty and stdin and not sys.stdin.isatty():
        raise InvalidArgument("standard input is not a terminal; leave out --tty (-t)")


def attach_terminal(
    host: ContainerHost,
    container: containers.LocalContainer,
    *,
    start: bool = False,
    stdin: bool = True,
    keys: str,
    forward_signals: bool = True,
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
    watcher = _ExitWatcher(host, container)
    client = Client(host.inside, opening, keys=detach_keys.keys(keys), forward_signals=forward_signals)
    with terminal.raw(0) if has_terminal and stdin else contextlib.nullcontext():
        code = client.run()
    return code if code or client.detached else watcher.exit_code()

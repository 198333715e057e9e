"""The standard streams of a container's own command, through its monitor, for `agent.exec.holder`.

Others may be attached too, and the container keeps running without us. But while we do not read, the monitor and the
container wait for us. So a client that reads nothing for `stall_timeout` seconds is disconnected.
"""

import contextlib
import os
import select
import signal
import socket

from swarm.host import attaching, linux
from swarm.rpc import conversation as talk
from swarm.rpc.conversation import MAX_CONTENT, Frame

STOP_TIMEOUT = 10.0  # seconds from SIGTERM to SIGKILL for a container whose client has gone


class Attached:
    """See `holder.RunningCommand`, which has the same interface. `pid` is the container's first process."""

    outlives_holder = True
    stall_timeout = attaching.STALL_TIMEOUT

    def __init__(self, connection: socket.socket, control: str, pid: int, *, stdin: bool, terminal: bool) -> None:
        connection.setblocking(False)
        self._connection = connection
        self._control = control
        self._process: int | None = None
        with contextlib.suppress(OSError):  # it has exited already
            self._process = linux.pidfd_open(pid)
        self.ended, self._ending = os.pipe()  # the first is readable when the second is closed
        self.outputs = {connection.fileno(): talk.OUTPUT}
        self.stdin = connection.fileno() if stdin else None
        self.terminal = terminal
        self.error_text = ""

    def exit_code(self) -> int | None:
        """1 if attaching has failed, and otherwise 0. The node's `Wait` knows the container's exit code."""
        return 1 if self.error_text else 0

    def read(self, _: int) -> list[Frame]:
        output = attaching.Output()
        _, ended = attaching.receive(self._connection, output, MAX_CONTENT)
        if ended:
            self._end()
        return [Frame(talk.OUTPUT if stream == 1 else talk.ERROR_OUTPUT, bytes(data)) for stream, data in output]

    def leave(self) -> None:
        """Disconnects, because the client does not read the output. Does nothing if the output has ended."""
        if not self.outputs:
            return
        self.error_text = (
            f"this client did not read the container's output for {self.stall_timeout:g} s and was disconnected; "
            "`swarmctl attach` reconnects"
        )
        self._end()

    def _end(self) -> None:
        self._connection.close()
        self.outputs, self.stdin = {}, None
        os.close(self._ending)

    def write(self, data: bytes) -> int:
        if self.stdin is None:
            return len(data)
        try:
            return self._connection.send(data[: attaching.INPUT_BYTES])
        except BlockingIOError:
            return 0
        except OSError:  # the container has exited, which `read` notices
            self.stdin = None
            return len(data)

    def close_input(self) -> None:
        if self.stdin is not None:
            attaching.close_input(self._connection)
        self.stdin = None

    def resize(self, rows: int, columns: int) -> None:
        if self.terminal:
            with contextlib.suppress(OSError):  # it has exited
                attaching.resize(self._control, rows, columns)

    def signal(self, number: int) -> None:
        """Sends a signal to the container's first process. SIGHUP only means that the client has gone."""
        if self._process is not None and number != signal.SIGHUP:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                linux.pidfd_send_signal(self._process, signal.Signals(number))


class Owned(Attached):
    """A container that runs only for this client. It waits for a slow client, and stops when the client has gone."""

    outlives_holder = False
    stall_timeout = float("inf")

    def signal(self, number: int) -> None:
        if number != signal.SIGHUP:
            super().signal(number)
        elif self._process is not None:
            super().signal(signal.SIGTERM)
            if not select.select([self._process], (), (), STOP_TIMEOUT)[0]:
                super().signal(signal.SIGKILL)

"""The standard streams of a container's own command, through its monitor, for `agent.exec.holder`.

Others may be attached too, and the container goes on without us. But while we do not read, the monitor and the container wait
for us. So a client that reads nothing for `patience` seconds loses its place.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket

from swarm.host.monitor_packets import INPUT_BYTES, PACKET_BYTES, STDERR, write_size
from swarm.rpc import conversation as talk
from swarm.rpc.conversation import MAX_CONTENT, Frame

_PACKETS = 32  # to read at once


class Attached:
    """See `holder.Command`, which has the same interface. `pid` is the container's first process."""

    outlives_us = True
    patience = 30.0

    def __init__(self, connection: socket.socket, control: str, pid: int, *, stdin: bool, terminal: bool) -> None:
        connection.setblocking(False)
        self._connection = connection
        self._control = control
        self._process: int | None = None
        with contextlib.suppress(OSError):  # it has ended already
            self._process = os.pidfd_open(pid)
        self.ended, self._ending = os.pipe()  # the first is readable when the second is closed
        self.outputs = {connection.fileno(): talk.OUTPUT}
        self.stdin = connection.fileno() if stdin else None
        self.terminal = terminal
        self.complaint = ""

    def exit_code(self) -> int | None:
        """The node's `Wait` knows the container's exit code."""
        return 1 if self.complaint else 0

    def read(self, _: int) -> list[Frame]:
        """Joins the monitor's small packets."""
        frames: list[Frame] = []
        for _ in range(_PACKETS):
            try:
                packet = self._connection.recv(PACKET_BYTES)
            except BlockingIOError:
                break
            except OSError:  # the monitor was killed
                packet = b""
            if not packet:
                self._end()
                break
            kind, data = (talk.ERROR_OUTPUT if packet[0] == STDERR else talk.OUTPUT), packet[1:]
            if frames and frames[-1].kind == kind and len(frames[-1].content) + len(data) <= MAX_CONTENT:
                frames[-1] = Frame(kind, frames[-1].content + data)
            else:
                frames.append(Frame(kind, data))
        return frames

    def leave(self) -> None:
        """Gives up, because nobody reads the output. Does nothing if the output has ended."""
        if not self.outputs:
            return
        self.complaint = (
            f"nobody read the container's output for {self.patience:g} s, so it goes on without this client; "
            "`swarmctl attach` comes back"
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
            return self._connection.send(data[:INPUT_BYTES])
        except BlockingIOError:
            return 0
        except OSError:  # the container has ended, which `read` notices
            self.stdin = None
            return len(data)

    def close_input(self) -> None:
        if self.stdin is not None:
            with contextlib.suppress(OSError):
                self._connection.shutdown(socket.SHUT_WR)
        self.stdin = None

    def resize(self, rows: int, columns: int) -> None:
        if self.terminal:
            with contextlib.suppress(OSError):  # it has ended
                write_size(self._control, rows, columns)

    def signal(self, number: int) -> None:
        """Sends a signal to the container's first process. SIGHUP only means that the client has gone."""
        if self._process is not None and number != signal.SIGHUP:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                signal.pidfd_send_signal(self._process, signal.Signals(number))

"""Runs one interactive command, owns its terminal or pipes, and exchanges its input and output with the client.

The holder is a separate process, so that the command survives the agent. `agent.exec.sessions` starts it and
connects clients to its socket. Clients can reconnect after the connection or the agent failed. The holder reads its
orders (`Orders`) from standard input.

The command is either a program on this host or the OCI runtime, which starts a process in a container. The holder is a
child subreaper. So it becomes the parent of that process when the runtime exits, and it receives the exit code. Or it is the
container's own command, which runs already (`attached`).
"""

import contextlib
import errno
import fcntl
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import termios
import time
from collections import deque
from collections.abc import Sequence
from pathlib import Path

from swarm.host import linux
from swarm.host.forks.child import run_as_main
from swarm.host.python import agent_module
from swarm.rpc import conversation as talk
from swarm.rpc.conversation import MAX_CONTENT, BrokenConversation, Conversation, Frame
lazy from swarm.basics.errors import CommandNotFound

from agent.exec.attached import Attached, Owned
from agent.exec.orders import LISTENER, MONITOR, Orders
lazy from agent.host.processes import kill_descendants
lazy from agent.runtime.monitor import explain

RECONNECT_TIMEOUT = 60.0  # seconds without a connection after which the command gets SIGHUP
START_TIMEOUT = 60.0  # seconds for the OCI runtime
DRAIN_TIMEOUT = 0.5  # seconds without output after the command's exit; background processes may keep its output open
MAX_ERROR_BYTES = 4096  # bytes of the runtime's error message
CANNOT_RUN, NOT_FOUND = 126, 127  # exit codes


class CannotStart(Exception):
    """The command could not be started. The message comes from the OCI runtime or the kernel."""


class RunningCommand:
    """The running command: its process, its input and its outputs."""

    outlives_holder = False
    stall_timeout = float("inf")  # seconds that it may have to wait for the client to read its output
    error_text = ""  # for the client, with the exit code

    def __init__(self, pid: int, stdin: int | None, outputs: dict[int, bytes], *, terminal: bool) -> None:
        self.pid = pid
        self.ended = linux.pidfd_open(pid)  # readable when it has exited
        self.stdin = stdin
        self.outputs = outputs  # descriptor → kind of frame
        self.terminal = terminal
        for descriptor in outputs if stdin is None else {stdin, *outputs}:
            os.set_blocking(descriptor, False)

    def exit_code(self) -> int | None:
        """Returns the exit code, or None while the command runs."""
        found, status = os.waitpid(self.pid, os.WNOHANG)
        if not found:
            return None
        code = os.waitstatus_to_exitcode(status)
        return code if code >= 0 else 128 - code

    def read(self, descriptor: int) -> list[Frame]:
        """Reads the available output of a descriptor. Removes it from `outputs` at the end of the output."""
        kind = self.outputs[descriptor]
        try:
            data = os.read(descriptor, MAX_CONTENT)
        except BlockingIOError:
            return []
        except OSError as error:
            if error.errno != errno.EIO:  # EIO: no process has the terminal open any more
                raise
            data = b""
        if not data:
            del self.outputs[descriptor]
            if descriptor != self.stdin:
                os.close(descriptor)
            return []
        return [Frame(kind, data)]

    def leave(self) -> None:
        """Gives up after `stall_timeout`."""

    def write(self, data: bytes) -> int:
        """Writes to the command's input. Returns how many bytes were consumed; all of them if the input is closed."""
        if self.stdin is None:
            return len(data)
        try:
            return os.write(self.stdin, data)
        except BlockingIOError:
            return 0
        except OSError:  # the command has exited or closed its standard input
            self.close_input()
            return len(data)

    def close_input(self) -> None:
        if self.stdin is not None and self.stdin not in self.outputs:
            os.close(self.stdin)
        self.stdin = None

    def resize(self, rows: int, columns: int) -> None:
        if self.terminal and self.stdin is not None:
            set_size(self.stdin, rows, columns)

    def signal(self, number: int) -> None:
        """Sends a signal to the command's process group, as a terminal does. Call it only before `exit_code` has one.

        The command may not lead its group: without a terminal, crun leaves it in that of the runtime."""
        with contextlib.suppress(PermissionError):
            os.killpg(os.getpgid(self.pid), number)


class CommandHolder:
    """Connects one command with its client until the command has exited and the client knows its exit code."""

    def __init__(self, listener: socket.socket, command: RunningCommand | Attached) -> None:
        self._listener = listener
        self._command = command
        self._conversation = Conversation()
        self._connection: socket.socket | None = None
        self._lost_at = time.monotonic()
        self._input: deque[bytes | None] = deque()  # None: end of input
        self._exit_code: int | None = None
        self._quiet_since = 0.0  # when output was last read, or last held back
        self._had_room_at = time.monotonic()  # for output
        self._exit_code_sent = False
        self._detached = False  # the client detached, and the command runs on without it
        self._hung_up = False

    def run(self) -> None:
        while not self._is_over():
            self._step()
            self._send_exit_code()
        if self._exit_code is None:
            self._command.signal(signal.SIGHUP)  # as if a terminal closed, even if the command has none

    def _is_over(self) -> bool:
        if self._detached and self._command.outlives_holder:
            return self._exit_code is not None or not self._conversation.has_outgoing
        if self._detached and self._connection is None:  # a client that stays gets the exit code
            return self._exit_code is not None
        if self._exit_code_sent and self._conversation.settled:
            return True
        return self._hung_up or (self._connection is None and time.monotonic() - self._lost_at > RECONNECT_TIMEOUT)

    def _step(self) -> None:  # noqa: C901
        command, connection = self._command, self._connection
        readers: list[int] = [self._listener.fileno()]
        writers: list[int] = []
        if connection is not None:
            readers.append(connection.fileno())
            if self._conversation.has_outgoing:
                writers.append(connection.fileno())
        if self._exit_code is None:
            readers.append(command.ended)
        reads_output = self._conversation.room or self._detached
        if reads_output:
            readers += command.outputs
            self._had_room_at = time.monotonic()
        elif time.monotonic() - self._had_room_at > command.stall_timeout:
            command.leave()
        if self._input and command.stdin is not None:
            writers.append(command.stdin)
        readable, writable, _ = select.select(
            readers, writers, (), DRAIN_TIMEOUT if self._exit_code is not None else 5.0
        )
        if command.ended in readable:
            self._exit_code = command.exit_code()
        if command.ended in readable or not reads_output:
            self._quiet_since = time.monotonic()
        for descriptor in [one for one in readable if one in command.outputs]:
            self._forward_output(descriptor)
        if connection is not None and connection.fileno() in writable:
            self._send(connection)
        if connection is not None and connection is self._connection and connection.fileno() in readable:
            self._receive(connection)
        if self._listener.fileno() in readable:
            self._accept()
        self._feed()

    def _forward_output(self, descriptor: int) -> None:
        for frame in self._command.read(descriptor):
            if not self._detached:
                self._quiet_since = time.monotonic()
                self._conversation.say(*frame)

    def _send_exit_code(self) -> None:
        """Sends the exit code when all output was read, or after a pause if background processes keep it open."""
        if self._exit_code is None or self._exit_code_sent:
            return
        if not self._command.outputs or time.monotonic() - self._quiet_since >= DRAIN_TIMEOUT:
            self._conversation.say(talk.EXIT, bytes([self._exit_code & 0xFF]) + self._command.error_text.encode())
            self._exit_code_sent = True

    # ------------------------------------------------------------------------------------------------------ connections

    def _accept(self) -> None:
        """Accepts a connection. It replaces the previous one, which the client has given up."""
        if self._connection is not None:
            self._connection.close()
        self._connection, _ = self._listener.accept()
        self._connection.setblocking(False)
        self._conversation.connected()

    def _lose(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection, self._lost_at = None, time.monotonic()

    def _send(self, connection: socket.socket) -> None:
        try:
            self._conversation.sent(connection.send(self._conversation.outgoing))
        except BlockingIOError:
            return
        except OSError:
            self._lose()

    def _receive(self, connection: socket.socket) -> None:
        try:
            data = connection.recv(4 * MAX_CONTENT)
            frames = self._conversation.hear(data)
        except BlockingIOError:
            return
        except OSError, BrokenConversation:
            data, frames = b"", []
        if not data:
            self._lose()
        for frame in frames:
            self._handle_frame(frame)

    def _handle_frame(self, frame: Frame) -> None:
        command = self._command
        if frame.kind == talk.INPUT:
            self._input.append(frame.content)
            return
        if frame.kind == talk.END_OF_INPUT:
            self._input.append(None)
            return
        if frame.kind == talk.WINDOW_SIZE:
            command.resize(*talk.SIZE.unpack(frame.content))
        elif frame.kind == talk.SIGNAL and self._exit_code is None:
            command.signal(frame.content[0])
        elif frame.kind == talk.DETACH:
            self._detached = True
        elif frame.kind == talk.HANG_UP:
            self._hung_up = True
        self._conversation.done()

    def _feed(self) -> None:
        """Writes as much queued input as the command accepts."""
        while self._input:
            data = self._input[0]
            if data is None:
                if self._command.terminal:  # a terminal cannot be closed for input; Ctrl-D signals the end
                    self._command.write(b"\x04")
                else:
                    self._command.close_input()
            else:
                taken = self._command.write(data)
                if taken < len(data):
                    self._input[0] = data[taken:]
                    return
            self._input.popleft()
            self._conversation.done()


# ------------------------------------------------------------------------------------------------------------------- start


def set_size(terminal: int, rows: int, columns: int) -> None:
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))


def start(orders: Orders) -> RunningCommand | Attached:
    """Starts the command. Raises CannotStart."""
    if orders.control:
        os.set_inheritable(MONITOR, False)
        monitor = socket.socket(fileno=MONITOR)
        kind = Owned if orders.owns_container else Attached
        made = kind(monitor, orders.control, orders.first_process, stdin=orders.stdin, terminal=orders.terminal)
        made.resize(orders.rows, orders.columns)
        return made
    if not orders.in_container:
        return _start_here(orders)
    if orders.terminal:
        return _start_with_console(orders)
    (stdin, outputs), theirs = _pipes(orders.stdin)
    runtime = _spawn(orders.command, theirs)
    stderr = next(one for one, kind in outputs.items() if kind == talk.ERROR_OUTPUT)
    return RunningCommand(_await_runtime(runtime, orders, stderr), stdin, outputs, terminal=False)


def _start_here(orders: Orders) -> RunningCommand:
    if not orders.terminal:
        (stdin, outputs), theirs = _pipes(orders.stdin)
        return RunningCommand(_spawn(orders.command, theirs), stdin, outputs, terminal=False)
    ours, other = os.openpty()
    set_size(ours, orders.rows, orders.columns)
    pid = _spawn(orders.command, (other, other, other), terminal=True)
    return RunningCommand(pid, ours, {ours: talk.OUTPUT}, terminal=True)


def _start_with_console(orders: Orders) -> RunningCommand:
    with socket.socket(socket.AF_UNIX) as console:
        console.bind(orders.console)
        console.listen(1)
        console.settimeout(START_TIMEOUT)
        reading, writing = os.pipe()
        nothing = os.open(os.devnull, os.O_RDWR)
        runtime = _spawn(orders.command, (nothing, writing, writing))
        pid = _await_runtime(runtime, orders, reading)
        connection, _ = console.accept()
        with connection:
            _, (terminal,), _, _ = socket.recv_fds(connection, 4096, 1)
        os.close(reading)
    set_size(terminal, orders.rows, orders.columns)
    return RunningCommand(pid, terminal, {terminal: talk.OUTPUT}, terminal=True)


def _pipes(with_input: bool) -> tuple[tuple[int | None, dict[int, bytes]], tuple[int, int, int]]:
    """Creates the pipes of a command. Returns (our ends, the command's ends)."""
    their_input, our_input = os.pipe() if with_input else (os.open(os.devnull, os.O_RDONLY), None)
    our_output, their_output = os.pipe()
    our_errors, their_errors = os.pipe()
    outputs = {our_output: talk.OUTPUT, our_errors: talk.ERROR_OUTPUT}
    return (our_input, outputs), (their_input, their_output, their_errors)


def _spawn(command: Sequence[str], descriptors: tuple[int, int, int], *, terminal: bool = False) -> int:
    """Starts a program in a new session and closes our copies of its descriptors. Raises CannotStart."""
    stdin, stdout, stderr = descriptors
    try:
        if not terminal and (found := agent_module(command)):
            return _fork(*found, descriptors)
        child = subprocess.Popen(
            command,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
            preexec_fn=_control_terminal if terminal else None,  # noqa: PLW1509 – the holder has one thread
        )
    except OSError as error:
        raise CannotStart(f"exec: {command[0]}: {(error.strerror or str(error)).lower()}") from error
    finally:
        for descriptor in set(descriptors):
            os.close(descriptor)
    child.returncode = 0  # without this, Popen would take the exit code for which we wait
    return child.pid


def _fork(module: str, arguments: Sequence[str], descriptors: tuple[int, int, int]) -> int:
    """Runs one of our modules, which the fork server has loaded with this one. Returns when it has its own session."""
    reading, writing = os.pipe()
    if (pid := os.fork()) == 0:
        os.setsid()
        run_as_main(module, arguments, dict(enumerate(descriptors)))
    os.close(writing)
    os.read(reading, 1)
    os.close(reading)
    return pid


def _control_terminal() -> None:
    """Makes standard input the terminal of the new session, so that Ctrl-C reaches the command."""
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)


def _await_runtime(runtime: int, orders: Orders, stderr: int) -> int:
    """Waits until the OCI runtime exits. Returns the pid of the process that it started. Raises CannotStart."""
    ended = linux.pidfd_open(runtime)
    if not select.select([ended], (), (), START_TIMEOUT)[0]:
        os.killpg(runtime, signal.SIGKILL)
    os.close(ended)
    _, status = os.waitpid(runtime, 0)
    with contextlib.suppress(OSError):
        Path(orders.process).unlink()  # it may have secret variables
    if status != 0:
        kill_descendants(os.getpid())  # a killed runtime may have started the command already
        said = os.read(stderr, MAX_ERROR_BYTES) if select.select([stderr], (), (), 0)[0] else b""
        silent = f"the OCI runtime ended with status {status}, or took more than {START_TIMEOUT:g} s"
        raise CannotStart(said.decode(errors="replace") or silent)
    return int(Path(orders.pid).read_text())


def report_failure(listener: socket.socket, error_text: str) -> socket.socket:
    """Reports to the first client why the command could not start. Returns the connection.

    The exit codes are those of Docker and of shells.
    """
    error = explain(error_text, "the command cannot be executed")
    conversation = Conversation()
    conversation.say(
        talk.EXIT, bytes([NOT_FOUND if isinstance(error, CommandNotFound) else CANNOT_RUN]) + str(error).encode()
    )
    listener.settimeout(RECONNECT_TIMEOUT)
    connection, _ = listener.accept()
    connection.settimeout(RECONNECT_TIMEOUT)
    conversation.connected()
    while not conversation.settled:
        connection.sendall(conversation.outgoing)
        conversation.sent(len(conversation.outgoing))
        data = connection.recv(MAX_CONTENT)
        if not data:
            break
        conversation.done(len(conversation.hear(data)))
    return connection


def main() -> None:
    linux.become_subreaper()
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):  # a command would inherit that the agent ignores them
        signal.signal(number, signal.SIG_DFL)
    orders = Orders.unpacked(sys.stdin.buffer.read())
    listener = socket.socket(fileno=LISTENER)
    os.set_inheritable(LISTENER, False)
    try:
        # The variables keep the connection open until the files are removed.
        try:
            command = start(orders)
        except CannotStart as error:
            _connection = report_failure(listener, str(error))
        else:
            holder = CommandHolder(listener, command)
            holder.run()
    finally:
        orders.remove_files()


if __name__ == "__main__":
    main()

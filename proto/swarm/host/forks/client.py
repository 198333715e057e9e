"""Starts processes through a fork server, and that server if none runs."""

import asyncio
import errno
import marshal
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from io import FileIO
from pathlib import Path

from swarm.host import linux, oom
from swarm.host.forks.child import EXITED, FAILED, REPORT, STARTED
from swarm.host.python import python

IDLE_SECONDS = 30.0
START_TIMEOUT = 120.0  # seconds; a slow host can take long to start Python
UNKNOWN_EXIT_CODE = 255  # of a process that lost its server, if we are no subreaper
_ATTEMPTS = 5
_BUSY_DELAY = 0.01  # seconds until we look again whether the server's queue has room
_STREAM_LIMIT = 1 << 16  # bytes, as in asyncio


class ForkedProcess(asyncio.subprocess.Process):
    """A child of the fork server. It leads a session of its own."""

    def __init__(self, pid: int, connection: socket.socket) -> None:
        self.pid = pid
        self.stdin = self.stdout = self.stderr = None
        self._connection = connection
        self._loop = asyncio.get_running_loop()
        self._exit_code: asyncio.Future[int] = self._loop.create_future()
        self._loop.add_reader(connection, self._read_report)

    @property
    def returncode(self) -> int | None:
        return self._exit_code.result() if self._exit_code.done() else None

    async def wait(self) -> int:
        return await asyncio.shield(self._exit_code)

    async def communicate(self, input: bytes | bytearray | memoryview | None = None) -> tuple[bytes, bytes]:
        if self.stdin is not None:
            self.stdin.write(input or b"")
            self.stdin.close()
        stdout, stderr = await asyncio.gather(_read_all(self.stdout), _read_all(self.stderr))
        await self.wait()
        return stdout, stderr

    def send_signal(self, signal: int) -> None:
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def disown(self) -> None:
        """Gives up the exit code, so that the server need not stay for this process."""
        if self._connection.fileno() >= 0:
            self._loop.remove_reader(self._connection)
            self._connection.close()

    async def connect_pipes(self, pipes: Mapping[int, FileIO], limit: int) -> None:
        """Makes streams of our ends of the pipes, which are given by the numbers of the process's ends."""
        if 0 in pipes:
            protocol = asyncio.StreamReaderProtocol(asyncio.StreamReader())
            transport, _ = await self._loop.connect_write_pipe(lambda: protocol, pipes[0])
            self.stdin = asyncio.StreamWriter(transport, protocol, None, self._loop)
        if 1 in pipes:
            self.stdout = await _reader_of(pipes[1], limit)
        if 2 in pipes:
            self.stderr = await _reader_of(pipes[2], limit)

    def _read_report(self) -> None:
        try:
            kind, exit_code = _parsed(self._connection.recv(REPORT.size))
        except ConnectionResetError:  # the process was killed before it read its request; the report follows
            return
        self.disown()
        if kind == EXITED:
            self._exit_code.set_result(exit_code)
            return
        try:  # the server was killed, and a subreaper inherits its children
            exited = linux.pidfd_open(self.pid)
        except OSError:
            self._exit_code.set_result(UNKNOWN_EXIT_CODE)
        else:
            self._loop.add_reader(exited, self._reap, exited)

    def _reap(self, exited: int) -> None:
        self._loop.remove_reader(exited)
        os.close(exited)
        try:
            self._exit_code.set_result(os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1]))
        except ChildProcessError:
            self._exit_code.set_result(UNKNOWN_EXIT_CODE)


class ForkServer:
    """Our side of the server. Its children inherit the limits, namespaces and cgroup that we had when it started."""

    def __init__(self, idle_seconds: float = IDLE_SECONDS) -> None:
        self._idle_seconds = idle_seconds
        self._requests: socket.socket | None = None

    async def start(
        self,
        module: str,
        arguments: Sequence[str] = (),
        *,
        stdin: int | None = None,
        stdout: int | None = None,
        stderr: int | None = None,
        descriptors: Mapping[int, int] | None = None,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        limit: int = _STREAM_LIMIT,
        preload: Sequence[str] = (),
    ) -> ForkedProcess:
        """Starts `python -m MODULE ARGUMENTS` in a new session, as `asyncio.create_subprocess_exec` would. Raises OSError.

        `descriptors` are further ones for the process, by the numbers that they get there. `preload` names further modules that
        it will need."""
        with ExitStack() as sent, ExitStack() as undo:
            given, pipes = dict(descriptors or {}), {}
            for number, wanted in enumerate((stdin, stdout, stderr)):
                if wanted == subprocess.PIPE:
                    ours, theirs = _pipe(is_input=number == 0)
                    pipes[number], given[number] = undo.enter_context(ours), sent.enter_context(theirs).fileno()
                elif wanted == subprocess.DEVNULL:
                    given[number] = sent.enter_context(FileIO(os.devnull, "r+")).fileno()
                else:
                    given[number] = number if wanted is None else given[1] if wanted == subprocess.STDOUT else wanted
            sent.callback(os.close, directory := os.open(cwd or os.curdir, os.O_PATH))
            request = sent.enter_context(FileIO(linux.memfd_create("request"), "w"))
            request.write(marshal.dumps((list(arguments), dict(os.environ if env is None else env), list(given))))
            try:
                pid, connection = await asyncio.wait_for(self._fork((module, *preload)), START_TIMEOUT)
            except TimeoutError:
                self.close()
                raise OSError(errno.ETIMEDOUT, "the fork server does not answer") from None
            undo.enter_context(connection)
            socket.send_fds(connection, [b"\0"], [request.fileno(), directory, *given.values()])
            undo.pop_all()
        process = ForkedProcess(pid, connection)
        try:
            await process.connect_pipes(pipes, limit)
        except BaseException:
            process.kill()
            raise
        return process

    def close(self) -> None:
        """Lets the server exit when the processes that we wait for have. The next start gets a new one."""
        if self._requests is not None:
            self._requests.close()
            self._requests = None

    async def _fork(self, modules: Sequence[str]) -> tuple[int, socket.socket]:
        """Returns a child that waits for its request, and the connection with it. It exits if that is closed."""
        for _ in range(_ATTEMPTS):
            with ExitStack() as undo, suppress(ConnectionError):  # the server has retired, or was killed
                connection, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
                undo.enter_context(connection).setblocking(False)
                with theirs:
                    await self._send(" ".join(modules).encode(), theirs)
                kind, number = _parsed(await asyncio.get_running_loop().sock_recv(connection, REPORT.size))
                if kind == FAILED:
                    raise OSError(number, os.strerror(number))
                if kind == STARTED:
                    undo.pop_all()
                    return number, connection
        raise OSError(errno.EAGAIN, "the fork server exits at once")

    async def _send(self, modules: bytes, connection: socket.socket) -> None:
        while True:
            self._requests = self._requests or self._start_server()
            try:
                socket.send_fds(self._requests, [modules], [connection.fileno()])
                return
            except BlockingIOError:
                await asyncio.sleep(_BUSY_DELAY)
            except ConnectionError:
                self.close()
                raise

    def _start_server(self) -> socket.socket:
        """The server gets our module search path instead of computing its own, which pays for the first fork."""
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        paths = filter(None, (os.environ.get("PYTHONPATH"), *sys.path))
        with theirs:
            server = subprocess.Popen(
                python("-S", "-m", "swarm.host.forks.server", str(self._idle_seconds)),
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(paths)},
                start_new_session=True,
            )
        oom.unprotect(server.pid)
        threading.Thread(target=server.wait, name="fork server", daemon=True).start()
        ours.setblocking(False)
        return ours


def _parsed(report: bytes) -> tuple[bytes, int]:
    """The kind and the number of a report. The kind is empty if the connection was closed."""
    return REPORT.unpack(report) if report else (b"", 0)


def _pipe(*, is_input: bool) -> tuple[FileIO, FileIO]:
    """Our end and the process's end of a new pipe."""
    reading, writing = os.pipe()
    ends = FileIO(writing, "w"), FileIO(reading)
    return ends if is_input else (ends[1], ends[0])


async def _reader_of(pipe: FileIO, limit: int) -> asyncio.StreamReader:
    reader = asyncio.StreamReader(limit)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), pipe)
    return reader


async def _read_all(stream: asyncio.StreamReader | None) -> bytes:
    return await stream.read() if stream is not None else b""


FORKS = ForkServer()

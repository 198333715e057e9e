"""Manages processes that outlive the daemon.

`spawn` starts one, and `keep_alive` starts it again. A restarted daemon finds them by their pid files and controls them
through pidfds.

The kernel may have reused the pid from an old pid file for another process. A pidfd always refers to the same process.
So `find` opens a pidfd first and then checks in /proc whether this is the expected process.

If this check fails for lack of descriptors or memory, `find` raises an error. It must not report that the process has
exited, because callers would then treat a running container as dead.
"""

import asyncio
import contextlib
import errno
import logging
import os
import re
import signal
import socket
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, InternalError
from swarm.concurrency.task_groups import first_of
from swarm.host import linux

log = logging.getLogger(__name__)

_LOAD_TIMEOUT, _LOAD_POLL = 10.0, 0.001  # seconds
_MIN_LIFETIME = 0.2  # seconds between two starts of a process that keeps crashing
_DELETED_CODE = re.compile(rb"^\S+ r-xp [^/\n]*(/(?!memfd:).*) \(deleted\)$", re.MULTILINE)
_VSIZE, _ENV_END = 20, 48  # fields of /proc/PID/stat, counted from the state


class Handle:
    """A process with an open pidfd. Use it as a context manager, or call `close`."""

    def __init__(self, pid: int, descriptor: int) -> None:
        self.pid = pid
        self.descriptor = descriptor

    def __enter__(self) -> Handle:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self.descriptor >= 0:
            os.close(self.descriptor)
            self.descriptor = -1

    def copy(self) -> Handle:
        """Returns a second handle of the same process. It must be closed separately. Raises OSError."""
        return Handle(self.pid, os.dup(self.descriptor))

    def copy_socket(self, descriptor: int) -> socket.socket:
        """Returns a copy of one of the process's sockets. Raises OSError: EBADF or ENOTSOCK if it was closed."""
        taken = linux.pidfd_getfd(self.descriptor, descriptor)
        try:
            return socket.socket(fileno=taken)
        except OSError:
            os.close(taken)
            raise

    def sockets(self) -> dict[int, str]:
        """The process's sockets by descriptor, each as `socket:[INODE]`."""
        found = {}
        for link in Path(f"/proc/{self.pid}/fd").glob("*"):
            with contextlib.suppress(FileNotFoundError):
                if (name := str(link.readlink())).startswith("socket:"):
                    found[int(link.name)] = name
        return found

    def copy_sockets(self) -> Iterator[tuple[str, socket.socket]]:
        """Yields the name and a copy of each of `sockets`. The caller closes the copy. Raises OSError."""
        for descriptor, name in self.sockets().items():
            try:
                yield name, self.copy_socket(descriptor)
            except OSError as error:
                if error.errno not in (errno.EBADF, errno.ENOTSOCK, errno.ESRCH):  # closed, or the process exited
                    raise

    def send(self, number: int) -> None:
        """Sends a signal, unless the process has exited."""
        with contextlib.suppress(ProcessLookupError):
            linux.pidfd_send_signal(self.descriptor, number)

    async def exited(self) -> str:
        """Waits until the process exits, and reaps it if it is our child.

        Returns how it exited, for example "exit code 1", or "" if it is not our child. Raises InternalError if waiting
        fails.
        """
        try:
            await readable(self.descriptor)
        except OSError as error:
            raise InternalError(f"process {self.pid} cannot be waited for: {error.strerror}") from error
        try:
            how = os.waitid(linux.P_PIDFD, self.descriptor, os.WEXITED | os.WNOHANG)  # noqa: ASYNC222 – it does not block
        except ChildProcessError:
            return ""
        if how is None:
            return ""
        killed = how.si_code != os.CLD_EXITED
        return f"killed by {signal.Signals(how.si_status).name}" if killed else f"exit code {how.si_status}"

    async def terminate(self, timeout: float) -> None:
        """Sends SIGTERM, then SIGKILL after `timeout` seconds. Returns when the process has exited."""
        self.send(signal.SIGTERM)
        try:
            async with asyncio.timeout(timeout):
                await self.exited()
        except TimeoutError:
            log.warning("process %d did not exit within %g s and is killed", self.pid, timeout)
            self.send(signal.SIGKILL)
            await self.exited()


def spawn(
    arguments: Sequence[str | Path],
    output: int,
    *,
    pass_fds: Sequence[int] = (),
    cwd: Path = Path("/"),
    env: Mapping[str, str] | None = None,
) -> Handle:
    """Starts a process that outlives us. It prints to the descriptor `output`. Raises OSError."""
    child = subprocess.Popen(
        arguments,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        start_new_session=True,
        pass_fds=pass_fds,
        cwd=cwd,
        env=env,
    )
    child.returncode = 0  # we wait through the pidfd; without this, Popen warns that the child still runs
    return Handle(child.pid, linux.pidfd_open(child.pid))


async def keep_alive(
    restore: Callable[[], Awaitable[None]],
    find: Callable[[], Handle | None],
    *,
    retry: float,
    due: Callable[[], Awaitable[object]] | None = None,
) -> None:
    """Calls `restore` now, whenever the process exits, and whenever `due` returns, until it is cancelled.

    Without `due`, it retries every `retry` seconds while `find` finds no process. It also waits so long after an error."""
    while True:
        await restore()
        try:
            if (process := find()) is None:
                await (due() if due else asyncio.sleep(retry))
                continue
            with process:
                await first_of(_exited_after_a_while(process), *([due()] if due else []))
        except InternalError:  # short of descriptors or memory
            await asyncio.sleep(retry)


async def _exited_after_a_while(process: Handle) -> None:
    began = asyncio.get_running_loop().time()
    await process.exited()
    await asyncio.sleep(began + _MIN_LIFETIME - asyncio.get_running_loop().time())


async def start(arguments: Sequence[str], log_path: Path, *, timeout: float, pass_fds: Sequence[int] = ()) -> Handle:
    """Starts a process that outlives us, and waits until it is ready. Its output goes to `log_path`.

    The process reports that it is ready by writing a line to the descriptor of its option `--ready-fd`. Raises OSError
    if it cannot be started, InternalError if it exits early, and DeadlineExceeded if it is not ready after `timeout`
    seconds.
    """
    log_path.parent.mkdir(parents=True, exist_ok=True)
    ready, report = os.pipe()
    try:
        try:
            with log_path.open("ab") as output:
                process = spawn([*arguments, "--ready-fd", str(report)], output.fileno(), pass_fds=(report, *pass_fds))
        finally:
            os.close(report)
        try:
            await _wait_until_ready(ready, process, timeout)
        except BaseException:
            process.close()
            raise
        return process
    finally:
        os.close(ready)


async def stop(process: Handle | None, timeout: float) -> None:
    """Terminates the process, if one was found, and closes its handle."""
    if process is not None:
        with process:
            await process.terminate(timeout)


async def _wait_until_ready(ready: int, process: Handle, timeout: float) -> None:
    try:
        async with asyncio.timeout(timeout):
            await readable(ready)
    except TimeoutError as error:
        process.send(signal.SIGKILL)
        await process.exited()
        raise DeadlineExceeded(f"process {process.pid} was not ready within {timeout:g} s") from error
    if not os.read(ready, 64):
        raise InternalError(f"process {process.pid} exited during its start ({await process.exited()})")


async def readable(descriptor: int) -> None:
    """Waits until the descriptor is readable. Several tasks may wait for the same descriptor."""
    loop = asyncio.get_running_loop()
    done: asyncio.Future[None] = loop.create_future()
    own = os.dup(descriptor)

    def ready() -> None:
        loop.remove_reader(own)
        if not done.done():
            done.set_result(None)

    try:
        loop.add_reader(own, ready)
        await done
    finally:
        loop.remove_reader(own)
        os.close(own)


def read_pid(path: Path) -> int:
    """Returns the pid in a file, or 0 if there is none. Raises InternalError if the file cannot be read."""
    text = _content(path).strip()
    return int(text) if text.isdigit() else 0


def find(pid: int, is_expected: Callable[[int], bool]) -> Handle | None:
    """Returns the process if it is alive and `is_expected(pid)` is true, else None.

    Raises InternalError if this cannot be checked.
    """
    if pid <= 0:
        return None
    try:
        handle = Handle(pid, linux.pidfd_open(pid))
    except OSError as error:
        if error.errno in (errno.ESRCH, errno.EINVAL):  # the process has exited, or a thread has its number now
            return None
        raise InternalError(f"process {pid} cannot be inspected: {error.strerror}") from error
    found = False
    try:
        found = not is_zombie(pid) and is_expected(pid)
    finally:
        if not found:
            handle.close()
    return handle if found else None


def adopt(pid: int, *words: str | Path) -> Handle | None:
    """Like `find`, for a process that is recognized by these words of its command line."""
    return find(pid, lambda each: set(map(str, words)) <= set(command_line(each)))


def is_zombie(pid: int) -> bool:
    """Whether the process is a zombie or does not exist."""
    return _state(pid) in (b"Z", b"X", b"")


def is_asleep(pid: int) -> bool:
    """Whether the process waits for an event, and not for a CPU or a disk."""
    return _state(pid) == b"S"


def is_runnable(pid: int) -> bool:
    """Whether the process runs, or waits for a CPU."""
    return _state(pid) == b"R"


def _state(pid: int) -> bytes:
    return _stat(pid)[0]


def _stat(pid: int) -> list[bytes]:
    return _content(Path(f"/proc/{pid}/stat")).rpartition(b") ")[2].split(b" ")


def _is_loading(pid: int) -> bool:
    """Whether the process is in the middle of `exec`. Kernel threads and exiting processes have no memory."""
    fields = _stat(pid)
    return len(fields) > _ENV_END and fields[_VSIZE] != b"0" and fields[_ENV_END] == b"0"


def command_line(pid: int) -> list[str]:
    """Waits for the end of an `exec`, during which it is empty. Popen returns before that. Raises InternalError."""
    path, deadline = Path(f"/proc/{pid}/cmdline"), time.monotonic() + _LOAD_TIMEOUT
    while not (words := _content(path)) and _is_loading(pid):
        if time.monotonic() > deadline:
            raise InternalError(f"process {pid} cannot be inspected: it is still starting")
        time.sleep(_LOAD_POLL)
    return os.fsdecode(words or _content(path)).split("\0")


def replaced_files(pid: int) -> list[str]:
    """The program and libraries of the process that were replaced or removed since it loaded them."""
    with contextlib.suppress(OSError):
        if b" (deleted)" in (maps := Path(f"/proc/{pid}/maps").read_bytes()):
            return sorted(set(map(os.fsdecode, _DELETED_CODE.findall(maps))))
    return []


def options_of(pid: int) -> dict[str, str]:
    """The values in the process's command line, by the flag that precedes each."""
    return dict(pairwise(command_line(pid)))


def in_group(pid: int, group: str) -> bool:
    """Whether the process is in this cgroup, or in one below it, in any hierarchy."""
    lines = os.fsdecode(_content(Path(f"/proc/{pid}/cgroup"))).splitlines()
    wanted = "/" + group.strip("/")
    return any(line.endswith(wanted) or f"{wanted}/" in line for line in lines)


def _content(path: Path) -> bytes:
    """Returns the content of a file, or b"" if the file (or its process in /proc) does not exist."""
    try:
        return path.read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return b""
    except OSError as error:
        raise InternalError(f"{path} cannot be read: {error.strerror}") from error


def descendants(pid: int) -> list[int]:
    """Returns the pids of all current descendants."""
    found: list[int] = []
    waiting = [pid]
    while waiting and len(found) < 10_000:
        parent = waiting.pop()
        for children in _of_each_thread(parent):
            with contextlib.suppress(OSError):
                pids = [int(word) for word in children.read_text().split()]
                found += pids
                waiting += pids
    return found


def kill_descendants(pid: int) -> None:
    for descendant in descendants(pid):
        with contextlib.suppress(ProcessLookupError):
            os.kill(descendant, signal.SIGKILL)


def _of_each_thread(pid: int) -> list[Path]:
    try:
        return list(Path(f"/proc/{pid}/task").glob("*/children"))
    except OSError:  # the process exited during the listing
        return []

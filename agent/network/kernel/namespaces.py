"""Network namespaces, and the threads that work inside them.

Each thread has its own current network namespace. Work inside a namespace (opening a socket, writing a sysctl)
therefore runs on a thread of `NamespaceThreads`. Each job first returns its thread to the host's namespace, so that a
failed job cannot make the next one work in the wrong place. That is the namespace in which the process started; in a
lab that is not the machine's. A socket stays in the namespace in which it was opened, even after the thread leaves.

The resolver imports this module and must stay small. Keep tasks and overlays out of it, and raise only OSError.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from swarm.host.linux import libc

from agent.host.kernel_files import PROC
from agent.host.kernel_limits import sysctl_file
from agent.host.mount_calls import MNT_DETACH, MS_BIND, mount


def current_namespace() -> int:
    """Returns a file descriptor of the calling thread's network namespace."""
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


def enter(descriptor: int) -> None:
    """Moves the calling thread into the namespace."""
    os.setns(descriptor, os.CLONE_NEWNET)


@contextlib.contextmanager
def visiting(path: Path) -> Iterator[None]:
    """Runs the block in the namespace at `path`, then returns. For a short read on a thread outside `NamespaceThreads`."""
    with Path("/proc/thread-self/ns/net").open("rb", 0) as home, path.open("rb", 0) as there:
        enter(there.fileno())
        try:
            yield
        finally:
            enter(home.fileno())


def create(path: Path) -> None:
    """Creates a network namespace, mounts it at `path`, and leaves the calling thread inside it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(exist_ok=True)
    try:
        os.unshare(os.CLONE_NEWNET)
        mount("/proc/thread-self/ns/net", path, "none", MS_BIND)
    except OSError:
        path.unlink(missing_ok=True)
        raise


def delete(path: Path) -> None:
    """Unmounts the namespace at `path`. The kernel frees it when nothing uses it. Does nothing if it is gone."""
    # Mounts can be stacked on the path if an earlier process was killed between two steps.
    while path.exists() and libc.umount2(os.fsencode(path), MNT_DETACH) == 0:
        pass
    path.unlink(missing_ok=True)


def is_namespace(path: Path) -> bool:
    """Whether a namespace is mounted at `path`. A crash can leave a plain file there."""
    try:
        return path.stat().st_dev == Path("/proc/self/ns/net").stat().st_dev
    except FileNotFoundError:
        return False


def write_sysctl(name: str, value: str) -> None:
    """Sets a `net.…` sysctl in the calling thread's namespace."""
    with (PROC / sysctl_file(name)).open("w") as file:
        file.write(value)


class NamespaceThreads:
    """A few threads that may change their network namespace. Call `close` when done."""

    def __init__(self, workers: int = 3) -> None:
        self._host = os.open("/proc/self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        self._pool = ThreadPoolExecutor(workers, thread_name_prefix="netns")

    def leave(self) -> None:
        """Returns the calling thread to the host's namespace. Call it only from a job."""
        enter(self._host)

    @contextlib.contextmanager
    def inside(self, path: Path) -> Iterator[None]:
        """Runs the `with` block in the namespace at `path`, then returns to the host's. Use it only in a job."""
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            enter(descriptor)
        finally:
            os.close(descriptor)
        try:
            yield
        finally:
            self.leave()

    def call[**P, T](self, job: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Like `run`, but blocks the caller until the job ends."""
        return self._pool.submit(partial(self._in_host, job, *args, **kwargs)).result()

    async def run[**P, T](self, job: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Runs a blocking job on a thread, starting in the host's namespace.

        A cancelled caller still waits until the job ends, so that it can undo what the job did.
        """
        future = asyncio.get_running_loop().run_in_executor(self._pool, partial(self._in_host, job, *args, **kwargs))
        try:
            return await asyncio.shield(future)
        except asyncio.CancelledError:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([future])
            raise

    def _in_host[**P, T](self, job: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        self.leave()
        try:
            return job(*args, **kwargs)
        finally:
            self.leave()  # an idle thread must not keep a namespace alive

    def close(self) -> None:
        self._pool.shutdown(wait=True)
        os.close(self._host)

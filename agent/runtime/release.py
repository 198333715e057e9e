"""Makes a created container execute its command.

Its first process waits at a named pipe, `exec.fifo`. For a container without hooks, the OCI runtime's `start` only uses and
removes that pipe. So we do it ourselves, because starting a program would take longer.
"""

import asyncio
import os
from pathlib import Path
from typing import Any

from swarm.concurrency.cancellation import cancel_and_wait

from agent.host import processes


async def release(directory: Path, process: processes.Handle | None) -> bool:
    """Lets a created container execute its command.

    `directory` is what the OCI runtime keeps about the container, and `process` its first process.

    Returns False if it exited before its command was executed. Raises OSError."""
    fifo = directory / "exec.fifo"
    released = _release_crun(fifo) if made_by_crun(directory) else await _release_runc(fifo, process)
    if released:
        fifo.unlink(missing_ok=True)
    return released


def made_by_crun(directory: Path) -> bool:
    """Whether crun made the container, not runc."""
    return (directory / "status").exists()


def _release_crun(fifo: Path) -> bool:
    """Lets a process that crun has created start, by writing to its pipe. Returns False if none waits there."""
    try:
        descriptor = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        if not fifo.exists():
            raise
        return False  # no process waits there
    try:
        os.write(descriptor, b"\0")
    finally:
        os.close(descriptor)
    return True


async def _release_runc(fifo: Path, process: processes.Handle | None) -> bool:
    """Lets a process that runc has created start, and returns whether it did.

    The process waits until the pipe is opened for reading, and then writes a byte."""
    descriptor = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        waits: list[asyncio.Future[Any]] = [asyncio.ensure_future(processes.readable(descriptor))]
        if process is not None:
            waits.append(asyncio.ensure_future(process.exited()))
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_and_wait(*waits)
        try:
            return os.read(descriptor, 1) != b""
        except BlockingIOError:
            return False
    finally:
        os.close(descriptor)

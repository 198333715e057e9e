"""Blocks the event loop of a process, as a write to a hung disk does."""

import contextlib
import ctypes
import os
from collections.abc import Iterator

_PTRACE_DETACH, _PTRACE_SEIZE, _PTRACE_INTERRUPT = 17, 0x4206, 0x4207


@contextlib.contextmanager
def main_thread_stopped(pid: int) -> Iterator[None]:
    """SIGSTOP would also stop gRPC's threads, which answer pings."""
    _ptrace(_PTRACE_SEIZE, pid)
    _ptrace(_PTRACE_INTERRUPT, pid)
    os.waitpid(pid, 0)
    try:
        yield
    finally:
        _ptrace(_PTRACE_DETACH, pid)


def _ptrace(request: int, pid: int) -> None:
    if ctypes.CDLL(None, use_errno=True).ptrace(request, pid, None, None) != 0:
        raise OSError(ctypes.get_errno(), f"ptrace of process {pid} failed")

"""Linux's newer calls for descriptors, through the C library.

`os` has these calls only if Python was compiled on a recent system. The portable builds, such as conda's, lack them.
"""

from __future__ import annotations

import ctypes
import os

P_PIDFD = 3  # waitid(2)
F_ADD_SEALS, ALL_SEALS = 1033, 0b1111  # fcntl(2): no change of the content, the size or the seals

_MFD_CLOEXEC, _MFD_ALLOW_SEALING = 1, 2
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN, _CLOSE_RANGE, _PIDFD_GETFD = 424, 434, 436, 438  # the same on amd64 and arm64
_libc = ctypes.CDLL(None, use_errno=True)


def pidfd_open(pid: int) -> int:
    """Returns a descriptor of the process, which is readable once it has exited. Raises OSError."""
    return _checked(_libc.syscall(_PIDFD_OPEN, pid, 0))


def pidfd_send_signal(process: int, number: int) -> None:
    """Sends a signal to the process of a descriptor. Raises OSError."""
    _checked(_libc.syscall(_PIDFD_SEND_SIGNAL, process, number, None, 0))


def pidfd_getfd(process: int, descriptor: int) -> int:
    """Returns a copy of one of the process's own descriptors. Raises OSError."""
    return _checked(_libc.syscall(_PIDFD_GETFD, process, descriptor, 0))


def memfd_create(name: str, *, sealable: bool = False) -> int:
    """Returns the descriptor of a new file that exists only in memory. Raises OSError."""
    return _checked(_libc.memfd_create(os.fsencode(name), _MFD_CLOEXEC | (_MFD_ALLOW_SEALING if sealable else 0)))


def close_from(first: int) -> None:
    """Closes this descriptor and all higher ones. Without this call, `os.closerange` tries each number."""
    _checked(_libc.syscall(_CLOSE_RANGE, first, ctypes.c_uint(-1), 0))


def _checked(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result

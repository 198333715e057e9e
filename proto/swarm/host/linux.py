"""Calls Linux through the C library, where `os` has no function. A failed call raises OSError.

`os` has the newer calls for descriptors only if Python was compiled on a recent system. The portable builds, such as conda's,
lack them.
"""

import ctypes
import os

P_PIDFD = 3  # waitid(2)
F_ADD_SEALS, ALL_SEALS = 1033, 0b1111  # fcntl(2): no change of the content, the size or the seals

_MFD_CLOEXEC, _MFD_ALLOW_SEALING = 1, 2
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN, _PIDFD_GETFD = 424, 434, 438  # the same on amd64 and arm64
_PR_SET_DUMPABLE, _PR_SET_CHILD_SUBREAPER, _PR_SET_NO_NEW_PRIVS = 4, 36, 38  # prctl(2)

libc = ctypes.CDLL(None, use_errno=True)


def checked(result: int, subject: object = None) -> int:
    """Returns the result of a function of `libc`. If that has failed, it raises OSError with `subject` as the file name."""
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), None if subject is None else str(subject))
    return result


def syscall(number: int, *arguments: object) -> int:
    """Makes a system call that the C library may have no function for."""
    words = [ctypes.c_long(argument) if isinstance(argument, int) else argument for argument in arguments]
    return checked(libc.syscall(ctypes.c_long(number), *words))


def become_subreaper() -> None:
    """Makes the orphans among the descendants of this process its own children."""
    checked(libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0), "prctl")


def hide_memory() -> None:
    """Keeps other processes of the same user from reading the memory of this one."""
    checked(libc.prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0), "prctl")


def forbid_new_privileges() -> None:
    """Keeps this process and its descendants from gaining rights, such as through a setuid program."""
    checked(libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "prctl")


def pidfd_open(pid: int) -> int:
    """Returns a descriptor of the process, which is readable once it has exited."""
    return syscall(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(process: int, number: int) -> None:
    """Sends a signal to the process of a descriptor."""
    syscall(_PIDFD_SEND_SIGNAL, process, number, None, 0)


def pidfd_getfd(process: int, descriptor: int) -> int:
    """Returns a copy of one of the process's own descriptors."""
    return syscall(_PIDFD_GETFD, process, descriptor, 0)


def memfd_create(name: str, *, sealable: bool = False) -> int:
    """Returns the descriptor of a new file that exists only in memory."""
    return checked(libc.memfd_create(os.fsencode(name), _MFD_CLOEXEC | (_MFD_ALLOW_SEALING if sealable else 0)))

#!/usr/bin/env -S python3 -I
"""Runs the Chromium in PATH without netlink. Give `CHROMIUM` to Playwright as the executable.

Chromium aborts its requests when netlink reports a new address, as it does for each lab that another test starts.
"""

import ctypes
import errno
import os
import shutil
import socket
import sys

CHROMIUM = __file__
NAMES = ("chromium", "google-chrome", "chromium-browser")  # the last one is Ubuntu's snap
ALLOW, FAIL, EQUAL = 0x7FFF0000, 0x00050000, 4  # from seccomp.h


class Comparison(ctypes.Structure):
    _fields_ = (("argument", ctypes.c_uint), ("operator", ctypes.c_int), ("values", ctypes.c_uint64 * 2))


def forbid_netlink() -> None:
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(ALLOW))
    call, is_netlink = library.seccomp_syscall_resolve_name(b"socket"), Comparison(0, EQUAL, (socket.AF_NETLINK, 0))
    assert library.seccomp_rule_add_array(rules, FAIL | errno.EAFNOSUPPORT, call, 1, ctypes.byref(is_netlink)) == 0
    assert library.seccomp_load(rules) == 0


if __name__ == "__main__":
    forbid_netlink()
    program = next(filter(None, map(shutil.which, NAMES)), None) or sys.exit(f"none of {', '.join(NAMES)} is in PATH")
    os.execv(program, [program, *sys.argv[1:]])

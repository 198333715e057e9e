"""Takes from this process what Python lacks on macOS, and then runs `swarmctl`, or with `-c` some code.

It imports nothing from the tests, so that it can be copied to another host. It cannot show how macOS itself behaves.
"""

import asyncio  # noqa: F401 - it chooses its mechanisms for this kernel
import errno
import fcntl
import os
import select
import signal
import socket
import sys
import sysconfig
import time

ONLY_LINUX = {
    os: "pidfd_open memfd_create eventfd pipe2 splice copy_file_range fdatasync getxattr setxattr listxattr removexattr "
    "sched_getaffinity sched_setaffinity posix_fallocate posix_fadvise getrandom getresuid setresuid waitid setns unshare "
    "O_PATH O_TMPFILE O_NOATIME O_DIRECT P_PIDFD",
    socket: "AF_NETLINK AF_PACKET SO_PEERCRED SO_MARK SO_DOMAIN SO_PROTOCOL TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_INFO "
    "TCP_QUICKACK TCP_CORK SOCK_NONBLOCK SOCK_CLOEXEC MSG_CMSG_CLOEXEC MSG_MORE",
    signal: "SIGRTMIN SIGRTMAX SIGPWR SIGSTKFLT SIGCLD SIGPOLL pidfd_send_signal sigwaitinfo sigtimedwait",
    select: "epoll POLLRDHUP",
    fcntl: "F_SETPIPE_SZ F_GETPIPE_SZ F_ADD_SEALS",
    errno: "ENONET EUCLEAN EREMOTEIO ENOKEY EBADFD",
    time: "CLOCK_BOOTTIME CLOCK_TAI",
}
MAX_SOCKET_PATH = 103  # bytes, without the final zero


def refuse(event: str, arguments: tuple) -> None:
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys")):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", str(arguments[0]))
    if event in ("socket.bind", "socket.connect") and isinstance(arguments[1], str | bytes):
        path = os.fsencode(arguments[1])
        if path.startswith(b"\0") or len(path) > MAX_SOCKET_PATH:
            raise OSError("AF_UNIX path too long")


if __name__ == "__main__":
    import selectors

    sysconfig.get_config_vars()  # the name of their file depends on the platform
    selectors.DefaultSelector = selectors.PollSelector
    for module, names in ONLY_LINUX.items():
        for name in names.split():
            vars(module).pop(name, None)
    sys.modules["pyroute2"] = None
    sys.addaudithook(refuse)
    sys.path.pop(0)  # this directory has modules with common names
    import urllib.request  # noqa: F401 - on macOS it imports a module that Linux lacks

    sys.platform = "darwin"
    if sys.argv[1:2] == ["-c"]:
        exec(sys.argv[2])
    else:
        from orchestrator.swarmctl import main

        main()

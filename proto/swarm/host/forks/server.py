"""The fork server: `server IDLE_SECONDS`, with the client's socket as standard input.

It has one thread, so a module that it imports must start none, and must not load gRPC. It retires when it is idle, and when a
file that it has imported changes, because later imports might not fit the earlier ones.
"""

import gc
import os
import select
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from swarm.host import linux
from swarm.host.forks import child

_MAX_NAMES = 4096  # bytes


class Server:
    """Forks a child for each request, and reports its exit code."""

    def __init__(self, requests: socket.socket) -> None:
        self._requests = requests
        self._accepts = True
        self._awaited: dict[int, socket.socket] = {}  # by pid, the connections on which the client waits
        self._loaded: set[str] = set()
        self._versions: dict[str, tuple[int, int] | None] = {}  # of the imported files, by path
        self._poll = select.poll()
        self._handlers: dict[int, Callable[[], None]] = {}  # by descriptor
        self._watch(requests.fileno(), select.POLLIN, self._accept)

    def run(self, idle_seconds: float) -> None:
        """Returns when no request can come, and the client waits for no child."""
        while self._accepts or self._awaited:
            if ready := self._poll.poll(1000 * idle_seconds if self._accepts else None):
                self._handlers[ready[-1][0]]()  # only one, because it may close the others' descriptors
            else:
                self._retire()

    def _watch(self, descriptor: int, event: int, handler: Callable[[], None]) -> None:
        self._poll.register(descriptor, event)
        self._handlers[descriptor] = handler

    def _unwatch(self, descriptor: int) -> None:
        self._poll.unregister(descriptor)
        del self._handlers[descriptor]

    def _retire(self) -> None:
        """Makes the client's next request fail, so that it starts another server. Earlier requests still arrive."""
        self._requests.shutdown(socket.SHUT_RD)

    def _accept(self) -> None:
        names, descriptors, _, _ = socket.recv_fds(self._requests, _MAX_NAMES, 1)
        if not descriptors:
            self._retire()
            self._unwatch(self._requests.fileno())
            self._accepts = False
            return
        connection = socket.socket(fileno=descriptors[0])
        if any(_version_of(path) != version for path, version in self._versions.items()):
            self._retire()
            connection.close()
            return
        modules = names.decode().split()
        for module in modules:
            self._load(module)
        try:
            self._fork(modules[0], connection)
        except OSError as error:
            _report(connection, child.FAILED, error.errno or 0)
            connection.close()

    def _load(self, module: str) -> None:
        if module in self._loaded:
            return
        self._loaded.add(module)
        with suppress(Exception):  # the child tries again, and prints the error for its caller
            child.load(module)
        for name, each in list(sys.modules.items()):
            if name.partition(".")[0] not in sys.stdlib_module_names and (path := getattr(each, "__file__", None)):
                self._versions.setdefault(path, _version_of(path))
        gc.freeze()  # a collection in a child would copy the pages of all objects

    def _fork(self, module: str, connection: socket.socket) -> None:
        if (pid := os.fork()) == 0:
            gc.enable()
            child.serve_request(connection, module)
        exited = linux.pidfd_open(pid)
        self._awaited[pid] = connection
        self._watch(exited, select.POLLIN, partial(self._reap, pid, exited))
        self._watch(connection.fileno(), select.POLLHUP, partial(self._forget, pid))

    def _reap(self, pid: int, exited: int) -> None:
        exit_code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if pid in self._awaited:
            _report(self._awaited[pid], child.EXITED, exit_code)
        self._forget(pid)
        self._unwatch(exited)
        os.close(exited)

    def _forget(self, pid: int) -> None:
        if connection := self._awaited.pop(pid, None):
            self._unwatch(connection.fileno())
            connection.close()


def _report(connection: socket.socket, kind: bytes, number: int) -> None:
    with suppress(OSError):  # the client has gone
        connection.send(child.REPORT.pack(kind, number))


def _version_of(path: str) -> tuple[int, int] | None:
    try:
        status = os.stat(path)  # noqa: PTH116
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns


if __name__ == "__main__":
    gc.disable()
    Server(socket.socket(fileno=os.dup(0))).run(float(sys.argv[1]))

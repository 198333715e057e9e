"""`python launcher.py DESCRIPTORS MODULE ARGUMENTS…` runs a resolver on the sockets of its predecessor.

The sockets never close, so no query is refused. Earlier releases cannot take sockets: they bind their own. So here `bind` hands
out the inherited socket of the same network namespace. This file runs with their interpreters too, and imports nothing of ours.
"""

import os
import runpy
import socket
import sys
from typing import Any

_SO_NETNS_COOKIE = 71  # socket(7)


def _place(sock: socket.socket, address: object) -> object:
    return sock.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8), sock.type, address


def main() -> None:
    _, descriptors, *sys.argv = sys.argv
    sockets = (socket.socket(fileno=int(word)) for word in descriptors.split())
    inherited = {_place(sock, sock.getsockname()): sock for sock in sockets}
    real_bind = socket.socket.bind

    def bind(self: socket.socket, address: Any) -> None:
        found = inherited.pop(_place(self, address), None) if inherited else None
        if found is None:
            real_bind(self, address)
            return
        with found:
            os.dup2(found.fileno(), self.fileno(), inheritable=False)

    socket.socket.bind = bind  # type: ignore[method-assign, assignment]
    runpy.run_module(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()

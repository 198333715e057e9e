"""Lets the kernel find out when the host at the other end of a connection is gone.

TCP's own probes cost a server no processor time in user space, and the other kernel answers them even if its process gets none.
gRPC has no option for them. But accepted connections inherit them from the socket that listens.
"""

from __future__ import annotations

import contextlib
import os
import socket
from pathlib import Path

QUIET = 1  # seconds without a packet before each probe
GIVEN_UP_AFTER = 2.5  # seconds without an answer; the kernel ends the connection instead of sending its third probe


def probe_callers(port: int) -> int:
    """Turns the probes on for all future connections to this process's TCP port. Returns how many sockets listen there."""
    found = 0
    for entry in list(Path("/proc/self/fd").iterdir()):
        with contextlib.suppress(OSError):  # another thread may close the file meanwhile
            if not str(entry.readlink()).startswith("socket:"):
                continue
            with socket.socket(fileno=os.dup(int(entry.name))) as each:
                if each.proto != socket.IPPROTO_TCP or not each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                    continue
                if each.getsockname()[1] == port:
                    each.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, QUIET)
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, QUIET)
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(1000 * GIVEN_UP_AFTER))
                    found += 1
    return found

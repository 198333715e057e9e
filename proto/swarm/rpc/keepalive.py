"""Lets the kernel find out when the host at the other end of a connection is gone.

TCP's own probes cost a server no CPU time in user space, and the other kernel answers them even if its process gets none.
gRPC has no option for them. But accepted connections inherit them from the socket that listens.
"""

from __future__ import annotations

import contextlib
import os
import socket
from pathlib import Path

PROBE_INTERVAL = 1  # seconds without a packet before each probe
# Seconds without a response; the kernel closes the connection instead of sending its third probe.
DEAD_PEER_TIMEOUT = 2.5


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
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, PROBE_INTERVAL)
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, PROBE_INTERVAL)
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(1000 * DEAD_PEER_TIMEOUT))
                    found += 1
    return found

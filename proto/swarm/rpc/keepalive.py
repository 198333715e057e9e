"""Lets the kernel find out when the host at the other end of a connection is gone.

TCP's own probes cost a server no CPU time in user space, and the other kernel answers them even if its process gets none.
gRPC has no option for them. But accepted connections inherit them from the socket that listens.
A client's connection that is idle for long may use them too, because each of gRPC's pings wakes threads at both ends.

A transfer would lose its work in each short gap of the network. So its caller opens a *patient* connection, and says so in
its user agent. Both ends of that connection wait for GAP_TIMEOUT.
"""

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path

PROBE_INTERVAL = 1  # seconds without a packet before each probe
# Seconds without a response; the kernel closes the connection instead of sending its third probe.
DEAD_PEER_TIMEOUT = 2.5
# The same for a patient connection. TCP doubles its pauses, so this only guarantees to outlast a gap of half that length.
GAP_TIMEOUT = 60.0
PATIENT_AGENT = "swarm-patient"


def probe_callers(port: int) -> int:
    """Turns the probes on for all future connections to this process's TCP port. Returns how many sockets listen there."""
    found = 0
    for each in _tcp_sockets():
        with contextlib.suppress(OSError):
            if each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) and each.getsockname()[1] == port:
                _probe(each)
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(1000 * DEAD_PEER_TIMEOUT))
                found += 1
    return found


def probe_servers() -> None:
    """Turns the probes on for this process's connections whose channels have DEAD_PEER_TIMEOUT as their keepalive timeout."""
    for each in _tcp_sockets():
        with contextlib.suppress(OSError):
            if each.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == int(1000 * DEAD_PEER_TIMEOUT):
                _probe(each)


def _probe(connection: socket.socket) -> None:
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, PROBE_INTERVAL)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, PROBE_INTERVAL)


def wait_for_caller(address: str, port: int) -> None:
    """Makes the connection that this process has accepted from that IP address and port patient."""
    for each in _tcp_sockets():
        with contextlib.suppress(OSError):  # it is not connected
            peer_address, peer_port, *_ = each.getpeername()
            if (peer_address.removeprefix("::ffff:"), peer_port) == (address, port):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(1000 * GAP_TIMEOUT))


def _tcp_sockets() -> Iterator[socket.socket]:
    """Yields the TCP sockets of this process. Each is valid until the next one is taken."""
    with contextlib.suppress(OSError):  # no descriptor is left
        for entry in list(Path("/proc/self/fd").iterdir()):
            with contextlib.suppress(OSError):  # another thread may close the file meanwhile
                if str(entry.readlink()).startswith("socket:"):
                    with socket.socket(fileno=os.dup(int(entry.name))) as each:
                        if each.proto == socket.IPPROTO_TCP:
                            yield each

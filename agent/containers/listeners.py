"""Reads on which TCP ports a container listens.

The kernel reports this without a connection, so the program logs nothing and its image needs no tools. The result does not
show whether a socket on `::` refuses IPv4. /proc/net/tcp would be far slower: it walks the connections of the whole host.
"""

from pathlib import Path

from swarm.host.paths import exists
from swarm.v1.types_pb2 import Listener

from agent.network.dns.protocol import RESOLVER_ADDRESS
from agent.network.kernel import namespaces
from agent.network.kernel.tcp_sockets import LISTEN, list_tcp


def read_listeners(pid: int) -> list[Listener] | None:
    """The listening TCP sockets in the network namespace of the process, sorted by port.

    None if it has exited. Blocks, and raises OSError."""
    namespace = Path(f"/proc/{pid}/ns/net")
    try:
        with namespaces.visiting(namespace):
            found = {(each.local_port, each.local) for each in list_tcp([LISTEN])}
    except OSError:
        if exists(namespace):
            raise
        return None
    return [Listener(address=address, port=port) for port, address in sorted(found) if address != RESOLVER_ADDRESS]

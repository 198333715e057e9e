"""Counts the data that leaves a container's network namespace. A container that sent none has confirmed nothing to anybody.

Loopback does not count, so neither do health checks and DNS. Nor does a handshake, which the kernel makes by itself: MySQL
opens its port for a moment before it rejects a flag. The last TCP segment of each message has the flag PSH.
"""

from pathlib import Path

from swarm.host.process import run

_COUNTER = b"""
table inet swarm_upgrade {
    counter sent {}
    chain leaving {
        type filter hook postrouting priority 0
        oifname "lo" return
        tcp flags & psh != 0 counter name sent
        meta l4proto != { 1, 2, 6, 58 } counter name sent  # all but ICMP, IGMP, TCP and ICMPv6
    }
}
"""


async def count_traffic(namespace: Path) -> None:
    """Starts to count the data that leaves the network namespace. Raises SwarmError."""
    await run(["nsenter", f"--net={namespace}", "nft", "--file", "-"], stdin=_COUNTER)


async def has_sent_data(namespace: Path) -> bool:
    """Whether data has left the namespace since `count_traffic`.

    The counter outlives the container's processes. Raises SwarmError."""
    listed = await run(["nsenter", f"--net={namespace}", "nft", "list counter inet swarm_upgrade sent"])
    return "packets 0 " not in listed.text

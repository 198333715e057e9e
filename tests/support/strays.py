"""Counts the packets for tasks and virtual IPs that a lab's switch sees outside the tunnels.

The switch drops them, and they fail a test as a traceback in a daemon's log does (`daemon_logs`).
"""

import contextlib
import re
import subprocess
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network

from orchestrator.lab import wiring
from tests.support import daemon_logs

_TABLE = """table bridge strays {{
 set seen {{ type ipv4_addr . ipv4_addr . inet_service; flags dynamic; counter; }}
 chain arriving {{
  type filter hook prerouting priority -300;
  iifname "{outside}" accept
  {real}
  ip daddr {{ {subnets} }} add @seen {{ ip saddr . ip daddr . th dport }} drop
 }}
}}
"""
_ELEMENT = re.compile(r"([\d.]+) \. ([\d.]+) \. (\d+) counter packets (\d+)")


@contextlib.contextmanager
def watching(switch: str, outside: str, subnets: Iterable[str], real: Iterable[IPv4Network] = ()) -> Iterator[None]:
    """Watches the switch in this namespace for packets to the overlays' `subnets`.

    `outside`: the one port that leads to no host. `real`: networks that hosts may call, although they overlap."""
    accepted = "; ".join(f"ip daddr {network} accept" for network in real)
    table = _TABLE.format(outside=outside, real=accepted, subnets=", ".join(subnets))

    def nft(*words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = ["nsenter", f"--net={wiring.NAMESPACES / switch}", "nft", "--numeric", *words]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=60, check=False)

    def install() -> None:
        done = nft("-f", "-", stdin=table)
        assert done.returncode == 0, done.stderr

    def find() -> list[str]:
        listed = nft("list set bridge strays seen")
        if listed.returncode and wiring.namespace_exists(switch):  # the lab was started again, with a new switch
            install()
        return [
            f"{count} stray packets from {source} to {destination}:{port} left a host outside the tunnels"
            for source, destination, port, count in _ELEMENT.findall(listed.stdout)
        ]

    install()
    with daemon_logs.reporting(find):
        yield

"""Makes the machine forward and masquerade the packets of labs.

The kernel forwards between all interfaces or none. So if forwarding was off, a guard drops the packets that no program asked
for. It passes those of our links, and those that another program translates or marks, because Docker may start after us.
"""

from pathlib import Path

from swarm.host import process
from swarm.host.networking import has_source_nat
from swarm.network.mesh import HOSTS

from orchestrator.lab.layout import HOME, RUN_ROOT, LabLayout, firewall_table

FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
_REDIRECTS = Path("/proc/sys/net/ipv4/conf/all/accept_redirects")
_BEFORE = RUN_ROOT / "forwarding-before"  # the value of FORWARDING before the first lab
_GUARD_TABLE = "swarm-labs"
_GUARD = """
 chain leaving {
  type filter hook postrouting priority 1000;
  ct status snat,dnat accept
  meta iif != 0 iifname != "sw*" oifname != "sw*" meta mark 0 drop
 }
"""
_LAB_RULES = """
 chain outside {{
  type nat hook postrouting priority srcnat;
  ip saddr {subnet} oifname != "{uplink}" oifname != "lo" masquerade
 }}
 chain leaving {{
  type filter hook forward priority filter;
  iifname "{uplink}" ip daddr {{ {only_inside} }} drop
  iifname "{uplink}" tcp flags & (syn | ack) == syn tcp option maxseg size set rt mtu
 }}
"""  # the last rule fits connections to a VPN, which takes smaller packets


async def start(layout: LabLayout) -> None:
    """Lets this machine forward the lab's packets to the outside. It can be repeated."""
    if not _BEFORE.exists():
        _BEFORE.write_text(FORWARDING.read_text())
    if not is_on():
        await _replace_table(_GUARD_TABLE, _GUARD)
        _switch(on=True)
    rules = _LAB_RULES.format(subnet=layout.subnet, uplink=layout.uplink, only_inside=f"{HOME}, {HOSTS}")
    await _replace_table(layout.firewall_table, rules)


async def stop(lab: str) -> None:
    await _delete_table(firewall_table(lab))


async def restore() -> bool:
    """Turns forwarding off again after the last lab, if a lab turned it on. Returns False if it has to stay on, with
    its guard, because another program has begun to masquerade."""
    if not _BEFORE.exists():
        return True
    if not int(_BEFORE.read_text()):
        if has_source_nat((await process.run(["nft", "list", "ruleset"], check=False)).text):
            return False
        _switch(on=False)
    await _delete_table(_GUARD_TABLE)
    _BEFORE.unlink()
    return True


def is_on() -> bool:
    return int(FORWARDING.read_text()) != 0


def _switch(*, on: bool) -> None:
    redirects = _REDIRECTS.read_text()  # the kernel resets this setting with the other
    FORWARDING.write_text(str(int(on)))
    _REDIRECTS.write_text(redirects)


async def _replace_table(name: str, chains: str) -> None:
    table = f"table ip {name}"
    await process.run(["nft", "-f", "-"], stdin=f"{table}\ndelete {table}\n{table} {{{chains}}}\n".encode())


async def _delete_table(name: str) -> None:
    await process.run(["nft", "delete", "table", "ip", name], check=False)

"""Opens firewalld 2.2 and later, which lets no other program change its table and has no rules for marks.

The cluster ports and the public ones get rich rules in every zone in use. Our table still keeps other machines from the
former. Our bridges go into the zone `trusted`, like Docker's into its own zone.

Only the runtime configuration changes. A permanent change would need a reload, which discards the operator's runtime rules.
The functions raise SwarmError.
"""

import re
import shutil
import socket

from swarm.basics.errors import FailedPrecondition
from swarm.host.process import run

from agent.network.firewall.table import Access
from agent.network.ipv6.listeners import ANY
from agent.network.layout import BRIDGE_PREFIX, MESH_LINK, VRRP

PROGRAM = "firewall-cmd"
_OURS = 'rule priority="5353"'  # a positive priority comes after the operator's rules; the number marks ours
_PUBLIC = f"{_OURS} port"  # for IPv6 too
_RELAYED = 'rule priority="5354"'
_BRIDGES = f"{BRIDGE_PREFIX}+"
_TRUSTED = "--zone=trusted"
_OUR_INTERFACE = re.compile(rf"{BRIDGE_PREFIX}([0-9a-f]{{4,6}}|l\w{{12}}|build\d+|bport\d+)")


async def open_to(access: Access) -> bool:
    """Adds what is missing, and returns whether something was."""
    rules = [
        f'{_OURS} family="{family}" port port="{port}" protocol="{protocol}" accept'
        for family in (("ipv4", "ipv6") if access.has_ipv6 else ("ipv4",))
        for protocol, port in access.ports
    ]
    rules += _public_rules(access)
    zones = _zones((await run([PROGRAM, "--list-all-zones"])).text)
    in_use = {name: text for name, text in zones.items() if "(" in text.partition("\n")[0] and name != "trusted"}
    changed = False
    for name, text in in_use.items():
        if missing := [f"--add-rich-rule={rule}" for rule in rules if rule not in text]:
            await run([PROGRAM, f"--zone={name}", *missing])
            changed = True
    if not any(_BRIDGES in text.split() for text in zones.values()):
        _refuse_similar_interfaces()
        await run([PROGRAM, _TRUSTED, f"--add-interface={_BRIDGES}"])
        changed = True
    return changed


def _public_rules(access: Access) -> list[str]:
    ports = [*access.open_ports, *(("tcp", port) for port in access.monitoring)]  # our table guards the latter
    rules = [f'{_PUBLIC} port="{port}" protocol="{protocol}" accept' for protocol, port in ports]
    if access.vrrp:  # our table guards it too
        family = "ipv6" if ":" in access.address else "ipv4"
        rules.append(
            f'{_RELAYED} family="{family}" destination address="{access.address}" protocol value="{VRRP}" accept'
        )
    for one in access.relayed:
        called = "" if one.address == ANY else f' destination address="{one.address}"'
        rules.append(f'{_RELAYED} family="ipv6"{called} port port="{one.number}" protocol="{one.protocol}" accept')
    return rules


async def close(*, keep: Access | None = None) -> None:
    """Removes what `open_to` added, or only the public ports that `keep` lacks. Does nothing if firewalld does not run."""
    kinds = _RELAYED, _PUBLIC if keep else _OURS
    kept = set(_public_rules(keep) if keep else ())
    if shutil.which(PROGRAM) is None or (await run([PROGRAM, "--state"], check=False)).exit_code:
        return
    for mode in ([], ["--permanent"]):  # `--runtime-to-permanent` may have saved our rules
        zones = _zones((await run([PROGRAM, *mode, "--list-all-zones"])).text)
        for name, text in zones.items():
            if ours := [rule for kind in kinds for rule in re.findall(rf"{kind}.*", text) if rule not in kept]:
                await run([PROGRAM, *mode, f"--zone={name}", *(f"--remove-rich-rule={rule}" for rule in ours)])
    # A permanent entry is the operator's.
    if keep is None and _BRIDGES not in zones.get("trusted", "").split():
        await run([PROGRAM, _TRUSTED, f"--remove-interface={_BRIDGES}"], check=False)  # fails if it is not there


def _zones(listing: str) -> dict[str, str]:
    """The text of each zone, by name. That of a zone in use begins like `public (default, active)`."""
    return {text.split()[0]: text for text in re.split(r"^(?=\S)", listing, flags=re.MULTILINE) if text.strip()}


def _refuse_similar_interfaces() -> None:
    for _, name in socket.if_nameindex():
        if name.startswith(BRIDGE_PREFIX) and name != MESH_LINK and not _OUR_INTERFACE.fullmatch(name):
            raise FailedPrecondition(f"firewalld would trust the interface {name} with our bridges; rename it")

"""The checks of the overlay network. The probes form a ring, and each calls the next one."""

import asyncio
import math
from collections.abc import Sequence
from functools import partial

from swarm.basics.names import VXLAN_PORT, WIREGUARD_PORTS

from orchestrator.cli.commands.system.acceptance.hosts import LARGE_MIB, Probe
from orchestrator.cli.commands.system.acceptance.results import Check
from orchestrator.cli.commands.system.acceptance.trial import Trial

_TUNNEL = (
    f"open UDP port {VXLAN_PORT} (or your --data-path-port; with encryption {' and '.join(map(str, WIREGUARD_PORTS))}) "
    "between these hosts. If the check `host` names no port, look for rules in `nft list ruleset` that drop TCP, or turn "
    "checksum offload off, as VMware needs: ethtool -K INTERFACE tx-checksum-ip-generic off"
)
_MTU = "give the hosts' interfaces an MTU that the network between them can carry; with encryption, lower --path-mtu"
_RULES = (
    "another program may have changed the host's nftables rules or stopped its resolver; try `swarmctl doctor --fix`"
)


async def check_overlay(trial: Trial, probes: Sequence[Probe]) -> list[Probe]:
    """Returns the probes that have a working link, or else all."""
    links = list(zip(probes, [*probes[1:], *probes[:1]], strict=True))
    passed = await asyncio.gather(*(_check_link(trial, *link) for link in links))
    return [probe for place, probe in enumerate(probes) if passed[place] or passed[place - 1]] or list(probes)


async def _check_link(trial: Trial, probe: Probe, peer: Probe) -> bool:
    name, address = trial.plan.label(peer.node), peer.task.attachments[0].address.partition("/")[0]
    briefly = f"timeout {math.ceil(trial.timeout / 6)}"

    async def expect(script: str, word: str, problem: str, advice: str = "") -> None:
        """Repeats the script until it prints the word, because a new task takes a moment to become known on other nodes."""
        await trial.until(partial(trial.expect, probe.task, script, word, problem, advice), 1 / 3)

    async def virtual_ip() -> str:
        return (await trial.stored(peer.service)).virtual_ips[0].address.partition("/")[0]

    async def resolve() -> None:
        problem = f"the name of a service on {name} does not resolve"
        await expect(f"{briefly} nslookup -type=a {peer.service}.", await virtual_ip(), problem)

    async def transfer() -> None:
        await expect(f"{briefly} wget -qO- {address}/small", "small", f"its containers get no TCP connection to {name}")
        get = f"timeout {math.ceil(trial.timeout / 2)} wget -qO- {address}"
        script = f'[ "$({get}/large | md5sum)" = "$({get}/sum)" ] && echo intact'
        await expect(script, "intact", f"small responses arrive from {name}, but {LARGE_MIB} MiB do not", _MTU)

    async def balance() -> None:
        problem = f"the virtual IP of a service on {name} does not lead to its task"
        await expect(f"{briefly} wget -qO- {await virtual_ip()}/small", "small", problem)

    await trial.check(Check.DNS, probe.node, resolve(), _RULES)
    if peer is not probe and not await trial.check(Check.TCP, probe.node, transfer(), _TUNNEL):
        return False
    await trial.check(Check.VIRTUAL_IP, probe.node, balance(), _RULES)
    return True

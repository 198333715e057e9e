"""Lets a lab pass the firewalls of its machine, such as Docker's and ufw.

A packet must pass every table, so the rules go into the firewalls' own chains, and only into those that would refuse it.
They accept connections from the lab to the outside, and to the machine's own name server and proxy. They are not saved.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from swarm.basics.errors import SwarmError
from swarm.host import process
from swarm.host.firewalls import FORWARD, INPUT, LIST_RULESET, BaseChain, Packet, base_chains

from orchestrator.lab.layout import LabLayout
from orchestrator.lab.outside.machine import Machine

_ANY_UPLINK = "outside0"  # a rule for today's uplink is not enough, because laptops change theirs


class Opening(NamedTuple):
    """A packet that must pass, and the conditions of the rules that accept it and its replies: for nft, and for iptables."""

    packet: Packet
    conditions: Sequence[tuple[str, str]]


def needed(layout: LabLayout, machine: Machine) -> Iterator[Opening]:
    link, subnet = layout.uplink, layout.subnet
    nft_from, nft_to = _own_conditions(layout)
    iptables_from, iptables_to = f"-i {link} -s {subnet}", f"-o {link} -d {subnet}"
    replies = f"{nft_to} ct state related,established", f"{iptables_to} -m conntrack --ctstate RELATED,ESTABLISHED"
    yield Opening(Packet(FORWARD, link, _ANY_UPLINK, source=str(subnet[1])), [(nft_from, iptables_from), replies])
    unrelayed = (server for server in (*machine.dns, *machine.proxies) if not server.address.is_loopback)
    for protocol, port in sorted({(one.protocol, one.port) for one in unrelayed if one.is_on_this_machine()}):
        conditions = f"{nft_from} {protocol} dport {port}", f"{iptables_from} -p {protocol} --dport {port}"
        yield Opening(Packet(INPUT, link, protocol=protocol, port=port, source=str(subnet[1])), [conditions])


def opening_commands(chain: BaseChain, openings: Sequence[Opening]) -> list[list[str]]:
    """The commands that add what the chain lacks. Pure."""
    closed = [opening for opening in openings if chain.refusal(opening.packet, certain=False) is not None]
    position = chain.opening_position(opening.packet for opening in closed)
    if position is None or chain.owned:
        return []
    return [chain.insertion(position, nft=nft, iptables=iptables) for one in closed for nft, iptables in one.conditions]


def closing_commands(chain: BaseChain, layout: LabLayout) -> list[list[str]]:
    """The commands that remove the lab's rules. Pure."""
    ours = _own_conditions(layout)
    return [
        chain.deletion(rule) for rule in chain.rules if rule.verdict == "accept" and rule.conditions.startswith(ours)
    ]


def _own_conditions(layout: LabLayout) -> tuple[str, str]:
    """How nft lists the beginning of our rules: for packets from the lab, and to it."""
    link, subnet = layout.uplink, layout.subnet
    return f'iifname "{link}" ip saddr {subnet}', f'oifname "{link}" ip daddr {subnet}'


async def open_firewalls(layout: LabLayout, machine: Machine) -> None:
    """Opens this machine's firewalls for the lab.

    It can be repeated. A firewall that cannot be opened is no error, because `checks` reports it."""
    openings = list(needed(layout, machine))
    with suppress(SwarmError):
        for chain in await foreign_chains():
            for command in opening_commands(chain, openings):
                await process.run(command, check=False)


async def close_firewalls(layout: LabLayout) -> None:
    for chain in await foreign_chains():
        for command in closing_commands(chain, layout):
            await process.run(command)


async def foreign_chains() -> list[BaseChain]:
    return base_chains((await process.run(LIST_RULESET, check=False)).text)

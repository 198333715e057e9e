"""Finds out why a lab cannot reach what its machine reaches. It sends no packets, so it needs no internet."""

from collections.abc import AsyncIterator, Iterator, Sequence

from swarm.basics.names import some_of
from swarm.host import process
from swarm.host.firewalls import BaseChain
from swarm.network.subnets import is_summary
from swarm.v1.overview_pb2 import Finding

from orchestrator.client import labs, sudo
from orchestrator.lab import hosts, wiring
from orchestrator.lab.layout import LabLayout
from orchestrator.lab.outside import forwarding, openings, relays
from orchestrator.lab.outside.machine import RESOLV_CONF, Machine


async def findings(layout: LabLayout, machine: Machine) -> list[Finding]:
    """The broken ways out. A machine that is offline has none, and neither has an IPv6 lab. Needs root."""
    if not machine.is_online or layout.options.ipv6:
        return []
    found = [each async for each in _of_machine(layout, machine)] + [each async for each in _of_hosts(layout, machine)]
    return [Finding(type="outside", name="lab", problem=problem, advice=advice) for problem, advice in found]


async def _of_machine(layout: LabLayout, machine: Machine) -> AsyncIterator[tuple[str, str]]:
    table = await process.run(["nft", "list", "table", "ip", layout.firewall_table], check=False)
    if not forwarding.is_on() or "masquerade" not in table.text:
        yield "this machine has stopped forwarding its packets to the outside", labs.up_command(layout.name)
    for problem in _blocking_firewalls(layout, machine, await openings.foreign_chains()):
        yield problem
    if machine.name_servers and not any(one.version == 4 or one.is_loopback for one in machine.name_servers):
        yield "it has no IPv6, but all name servers of this machine need that", f"add one with IPv4 to {RESOLV_CONF}"


def _blocking_firewalls(layout: LabLayout, machine: Machine, chains: Sequence[BaseChain]) -> Iterator[tuple[str, str]]:
    packets = [opening.packet for opening in openings.needed(layout, machine)]
    for chain in chains:
        if any(chain.refusal(packet, certain=True) is not None for packet in packets):
            advice = labs.up_command(layout.name)
            if chain.owned and chain.firewall == "firewalld":
                advice = sudo.as_root(f"firewall-cmd --zone=trusted --add-interface={layout.uplink}")
            elif chain.owned:
                advice = f"let the chain `{chain.identity}` accept packets from {layout.uplink}"
            yield f"the firewall of this machine ({chain.firewall}) blocks its connections to the outside", advice


async def _of_hosts(layout: LabLayout, machine: Machine) -> AsyncIterator[tuple[str, str]]:
    running = [host for host in layout.hosts if wiring.namespace_exists(host.namespace)]
    up = labs.up_command(layout.name)
    if names := [host.name for host in running if relays.lacks_dns(host, machine)]:
        yield f"the name server of this machine cannot be reached from {some_of(names)}", up
    if machine.proxy:
        wanted = relays.proxy_of_hosts(layout, machine.proxy).items()
        if names := [host.name for host in running if (used := hosts.daemon_variables(host)) and wanted - used.items()]:
            kill = labs.command("kill", layout.name, *names)
            yield f"the HTTP proxy of this machine is not used by {some_of(names)}", f"{kill} && {up}"
    inside = {route.subnet for host in running for route in await wiring.routes(host.namespace) if not route.is_default}
    inside -= {layout.subnet}
    reached = (network for network in machine.networks if not is_summary(network))
    if hidden := sorted({str(network) for network in reached if any(map(network.overlaps, inside))}):
        rebuild = f"{labs.command('down', layout.name)} && {up}"
        advice = f"remove that network, or lose the lab's data and build it again: {rebuild}"
        yield f"one of its networks hides {some_of(hidden)}, which this machine reaches", advice

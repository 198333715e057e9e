"""Advice for nodes that are cut off because an IP address has changed. Other modules add it to their findings."""

from collections.abc import Iterator
from ipaddress import IPv4Network

from swarm.basics.clock import seconds_of
from swarm.network.addresses import split_address
from swarm.network.subnets import is_summary
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import Node

from orchestrator.core.allocator.hosts import host_networks_of, parse_ipv4
from orchestrator.core.queries.addresses import find_lost_address_problem
from orchestrator.core.queries.advice import displayable_advice_from_node
from orchestrator.core.store import Snapshot

SILENCE_AFTER_MOVE = 600.0  # seconds from a change of the managers' addresses until a node that lost them is down


def advice_for_lost_address(snapshot: Snapshot, node: Node) -> str:
    """The advice that a node reports when its host has lost its advertised address. Empty if it has that address."""
    lost = find_lost_address_problem(node)
    return displayable_advice_from_node(snapshot, node, lost.advice) if lost else ""


def advice_for_changed_address(snapshot: Snapshot, node: Node) -> str:
    """Extra advice for an unreachable node, in case its address or the managers' addresses have changed.

    The text begins with a full stop, so that it can be appended to other advice. Empty if a new address would not cut the
    node off."""
    advice, managers = "", [each for each in snapshot.nodes.managers() if each.manager.address]
    silent_since = seconds_of(node.status.since)
    if managers and all(_has_changed_address_since(each, silent_since - SILENCE_AFTER_MOVE) for each in managers):
        rejoin = swarmctl("swarm rejoin {}", sorted(split_address(each.manager.address)[0] for each in managers))
        advice += f". If the node is running, it does not know the managers' new addresses: run `{rejoin}` there"
    if snapshot.cluster is not None and snapshot.cluster.spec.firewall and not node.behind_nat:
        subnets = (
            each for each in _private_subnets_of_last_address(node) if str(each) not in snapshot.cluster.spec.allow_from
        )
        source = max(subnets, key=lambda subnet: subnet.prefixlen, default="ADDRESS")
        allow = swarmctl("swarm update --allow-from {}", str(source))
        advice += f". If it has a new address, which `{swarmctl('info')}` shows there, run `{allow}`"
    return advice


def advice_for_moved_manager(snapshot: Snapshot, own_address: str) -> str:
    """The advice for a manager that reaches no majority after its address changed. `own_address` is the new
    HOST:PORT."""
    has_firewall = snapshot.cluster is not None and snapshot.cluster.spec.firewall
    own = split_address(own_address)[0]
    rejoin = swarmctl("swarm rejoin {} ADDRESS…", own)
    where = "on each manager" if has_firewall else "here"
    advice = (
        f"this manager's address has changed to {own}. If the other managers have new addresses too, "
        f"run `{rejoin}` {where}, with their addresses"
    )
    if has_firewall:
        advice += f". If the other managers have a leader, run `{swarmctl('swarm update --allow-from {}', own)}` there"
    return advice


def _has_changed_address_since(node: Node, time: float) -> bool:
    return node.status.HasField("moved_at") and seconds_of(node.status.moved_at) >= time


def _private_subnets_of_last_address(node: Node) -> Iterator[IPv4Network]:
    """The private subnets of the node's host that contain its last address. DHCP takes the next one from the same subnet."""
    address = parse_ipv4(node.description.address)
    if address is not None and not address.is_global:
        subnets = (each for each in host_networks_of([node]) if address in each)
        yield from (each for each in subnets if each.num_addresses > 1 and not is_summary(each))

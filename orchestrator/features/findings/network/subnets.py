"""Reports overlay networks whose subnet overlaps a network of a host, and says how to replace them.

This happens if the host or its route was added after the overlay network.
"""

import shlex
from collections.abc import Iterator, Mapping
from ipaddress import IPv4Network

from swarm.basics.names import DEFAULT_NETWORK, some_of
from swarm.network.subnets import Ranges, is_summary
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.allocator.hosts import host_networks_of
from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import NOTE, WARNING, finding


def overlapping_subnet_findings(snapshot: Snapshot) -> Iterator[Finding]:
    of_hosts = host_networks_of(node for node in snapshot.nodes if node.status.state != types.NODE_STATE_DOWN)
    ranges = Ranges(of_hosts)
    for network in sorted(snapshot.networks, key=lambda one: one.spec.name):
        # Hosts have no route to an internal network.
        if network.subnet and not network.spec.internal and ranges.overlap(subnet := IPv4Network(network.subnet)):
            yield _overlap_finding(
                snapshot, network, {one: nodes for one, nodes in of_hosts.items() if one.overlaps(subnet)}
            )


def _overlap_finding(
    snapshot: Snapshot, network: types.Network, hidden: Mapping[IPv4Network, list[types.Node]]
) -> Finding:
    names = {node.id: node_name(node) for nodes in hidden.values() for node in nodes}
    is_chosen = bool(network.spec.subnet or (snapshot.cluster and snapshot.cluster.spec.address_pools))
    is_harmless = is_chosen and all(map(is_summary, hidden))
    if network.spec.name == DEFAULT_NETWORK:  # it cannot be removed, but a host sets it up only for its tasks
        is_harmless |= not any(task.node_id in names for task in snapshot.tasks.on_network(network.id))
    problem = (
        f"has the subnet {network.subnet}, which overlaps the host network {some_of(list(map(str, sorted(hidden))))} "
        f"on {some_of(sorted(names.values()))}, so addresses in the overlapping range may be unreachable there"
    )
    severity = NOTE if is_harmless else WARNING
    advice = advice_to_replace_network(snapshot, network, larger=False)
    return finding("network", network.spec.name, "hides-host-network", problem, advice, severity=severity)


def advice_to_replace_network(snapshot: Snapshot, network: types.Network, *, larger: bool) -> str:
    """The advice to replace a network, because its subnet cannot be changed.

    The new network needs a larger subnet if `larger` is set, and otherwise any free subnet."""
    spec, origin = network.spec, origin_of_settings(snapshot, network.spec.labels)
    name, new, wanted = spec.name, spec.name if spec.ingress else f"{spec.name}-2", "larger" if larger else "free"
    if origin.stack:
        change = f"give it another name and a {wanted} subnet in the stack's files"
        return f"{change}, and {origin.deploy()}; then: {swarmctl('network rm {}', name)}"
    create = swarmctl(
        "network create --ingress? --internal? --attachable? --opt {} --opt mtu={} --subnet {} {}",
        spec.ingress,
        spec.internal,
        spec.attachable,
        [f"{key}={value}" if value else key for key, value in sorted(spec.options.items())],
        spec.mtu or None,
        "CIDR" if larger else None,
        new,
    )
    if spec.ingress:
        remove = shlex.join(["docker", "network", "rm", name])
        return f"remove all routes and published ports, run `{remove}`, and then: {create}"
    is_default = name == DEFAULT_NETWORK  # a service leaves it when it gets another one
    move = swarmctl("service update --network-add {} --network-rm {} SERVICE", new, None if is_default else name)
    advice = f"create a network with a {wanted} subnet: {create}; move each service there: {move}"
    return advice if is_default else f"{advice}; then: {swarmctl('network rm {}', name)}"

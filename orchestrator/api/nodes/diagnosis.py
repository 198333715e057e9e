"""Evaluates what nodes report about their clocks and about the packets that they exchange. Pure."""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import VXLAN_PORT, some_of
from swarm.network.addresses import join_address
from swarm.v1 import system_pb2 as system
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Node

from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.network.paths import MESH, MESH_MTU, MTU_ADVICE, Path

MAX_SKEW = 1.0  # seconds
GROUP = 50  # nodes that exchange packets with each other, at most


def partners(node_ids: Sequence[str], chosen: Container[str]) -> dict[str, list[str]]:
    """The nodes that exchange packets: each chosen node with the others of its group. Leaves out nodes without a partner.

    A group is a run of `node_ids`, because its members must begin at about the same time."""
    found, size = {}, len(node_ids)
    groups = -(-size // GROUP)
    for number in range(groups):
        group = node_ids[number * size // groups : (number + 1) * size // groups]
        for one in group:
            if others := [other for other in group if other != one and (one in chosen or other in chosen)]:
                found[one] = others
    return found


def clock_findings(diagnosis: system.NodeDiagnosis, asked: float, answered: float) -> Iterator[Finding]:
    """Compares the node's clock with this manager's, which read `asked` before the call and `answered` after it."""
    received, replied = seconds_of(diagnosis.asked_at), seconds_of(diagnosis.answered_at)
    ahead = ((received - asked) + (replied - answered)) / 2  # as NTP does
    uncertainty = ((answered - asked) - (replied - received)) / 2
    if abs(ahead) - uncertainty > MAX_SKEW:
        direction = "ahead of" if ahead > 0 else "behind"
        yield Finding(
            type="clock",
            problem=f"its clock is {abs(ahead):.0f} s {direction} this manager's",
            advice="synchronise the clocks of all hosts, for example with chrony",
        )


def among(peers: Mapping[str, Sequence[str]], able: Container[str]) -> dict[str, list[str]]:
    """The result of `partners`, reduced to the nodes in `able`."""
    found = {one: [other for other in others if other in able] for one, others in peers.items() if one in able}
    return {one: others for one, others in found.items() if others}


def closed_mesh_paths(received: Mapping[str, Iterable[system.ReceivedProbes]]) -> dict[Path, str]:
    """The paths of the mesh on which probes were lost.

    `received` has the probes that arrived through the mesh, for each node that took part."""
    return {
        Path(probes.node_id, target, 0, MESH_MTU if probes.small else MESH): "no answer"
        for target, all_probes in received.items()
        for probes in all_probes
        if probes.node_id in received and not (probes.small and probes.large)
    }


def spare_port_findings(
    received: Mapping[str, Iterable[system.ReceivedProbes]], nodes: Mapping[str, Node], port: int
) -> Iterator[Finding]:
    """Reports nodes that probes do not reach at the mesh's unused port.

    `received` has the probes that arrived at the mesh's unused port, for each node that took part.

    Nodes behind NAT only send, and their probes cannot reach a data path."""
    for node_id, all_probes in received.items():
        node = nodes[node_id]
        senders = (nodes[one.node_id] for one in all_probes if one.node_id in received and not one.small)
        silent = [one for one in senders if not (one.behind_nat and node.description.data_path_address)]
        if silent and not node.behind_nat:
            names = some_of(sorted(map(node_name, silent)))
            where = (
                "the routers of hosts behind NAT"
                if all(one.behind_nat for one in silent)
                else "the provider's firewall"
            )
            yield Finding(
                type="encryption",
                name=node_name(node),
                problem=f"gets no packets from {names} at UDP port {port}, which the next keys need",
                advice=f"open UDP port {port} between all hosts, also in {where}",
            )


def tunnel_findings(
    received: Iterable[system.ReceivedProbes],
    names: Mapping[str, str],
    answered: Mapping[str, bool],
    port: int,
    address: str,
) -> Iterator[Finding]:
    """Evaluates the probes that the node at `address` received. `answered`: whether each other node took part."""
    silent, cut = [], {}
    for probes in received:
        if not answered.get(probes.node_id):
            continue
        if not probes.small:
            silent.append(names[probes.node_id])
        elif not probes.large:
            cut[names[probes.node_id]] = probes.size
    if silent:
        port = port or VXLAN_PORT
        yield Finding(
            type="tunnels",
            problem=f"packets of overlay networks do not arrive from {', '.join(sorted(silent))} "
            f"at {join_address(address, port)}",
            advice=f"open UDP port {port} between the hosts",
        )
    if cut:
        yield Finding(
            type="tunnels",
            problem=f"packets of {max(cut.values())} bytes do not arrive from {', '.join(sorted(cut))}, but small ones do",
            advice=MTU_ADVICE,
        )

"""Reports *unfit* nodes, which send heartbeats although their disk or their overlay network tunnels do not work."""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.names import VXLAN_PORT
from swarm.rules.task_causes import is_out_of_service, why_unfit
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_READY, Cluster, HostFault, Node, Unfitness

from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.causes import cause, caused_by
from orchestrator.features.findings.cluster.addresses import advice_for_lost_address
from orchestrator.features.findings.finding import CRITICAL, WARNING, Kind, finding
from orchestrator.features.findings.network.paths import MESH_PORTS, finding_kinds_of_blocked_tunnels

UNFIT: Kind = "unfit"
_REASONS_TO_STAY_IN_SERVICE = {
    Unfitness.SPARED_TOO_MANY: "too few other nodes are healthy",
    Unfitness.SPARED_LAST_PROXY: "it runs the last proxy",
}


def fitness_findings(snapshot: Snapshot) -> Iterator[Finding]:
    for node in sorted(snapshot.nodes, key=node_name):
        if found := unfit_finding(snapshot, node):
            yield found


def unfit_finding(snapshot: Snapshot, node: Node) -> Finding | None:
    """The finding for a node whose disk or tunnels do not work. None if they work, or if the node sends no
    heartbeats."""
    if not node.status.HasField("unfit") or not (node.status.state == NODE_STATE_READY or is_out_of_service(node)):
        return None
    unfit, name = node.status.unfit, node_name(node)
    problem, advice = f"is unfit: {why_unfit(node)}", _advice_to_repair_disk_or_tunnels(snapshot, node)
    if unfit.spared:
        problem += ". It stays in service"
        if reason := _REASONS_TO_STAY_IN_SERVICE.get(unfit.spared):
            problem += f", because {reason}"
    elif node.description.HasField("fault"):
        problem += ". The swarm treats it as down until it works again"
    else:
        problem = f"works again after it was unfit ({why_unfit(node)}), but is still treated as down"
        advice = "wait: the swarm marks it as ready again within two minutes"
    severity = CRITICAL if unfit.spared else WARNING
    found = finding("node", name, UNFIT, problem, advice, severity=severity, since=seconds_of(unfit.since))
    if unfit.fault.kind != HostFault.KIND_TUNNELS:
        return found
    return caused_by([cause("node", name, kind) for kind in finding_kinds_of_blocked_tunnels(snapshot)], found)


def _advice_to_repair_disk_or_tunnels(snapshot: Snapshot, node: Node) -> str:
    if node.status.unfit.fault.kind != HostFault.KIND_TUNNELS:
        return "see `dmesg` on that host, repair its disk, and reboot it"
    if remedy := advice_for_lost_address(snapshot, node):
        return remedy
    ingress, port = snapshot.networks.ingress(), (snapshot.cluster or Cluster()).spec.data_path_port or VXLAN_PORT
    ports = MESH_PORTS if ingress is not None and ingress.encrypted else f"UDP port {port}"
    return (
        f"open {ports} between all hosts, also in the provider's firewall. "
        f"If `{swarmctl('doctor')}` finds no closed port, the tunnels drop only TCP packets: "
        "check that host's `nft list ruleset bridge`, and try `ethtool -K INTERFACE tx off` there"
    )

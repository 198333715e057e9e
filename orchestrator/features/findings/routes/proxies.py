"""Reports routes that no proxy serves, unsafe proxy constraints, outdated DNS records, and logins that lack the console.

The problems of a single proxy are reported under its node.
"""

from collections.abc import Iterator, Sequence

from swarm.basics.names import some_of
from swarm.rules.task_causes import cannot_run_proxy
from swarm.specs.https.console import ENABLE
from swarm.specs.https.proxies import (
    ADDRESS_LABEL,
    DEFAULT_CONSTRAINTS,
    FORGEABLE,
    forgeable_constraints,
    is_proxy_node,
    public_addresses,
    remembered,
)
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding, FindingKey
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Cluster, HostProblem, Node

from orchestrator.core.queries.advice import format_node_names, node_reference
from orchestrator.core.queries.proxies import could_worker_pose_as_proxy, proxy_nodes
from orchestrator.core.queries.routes import login_without_console_message, services_with_routes
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.causes import (
    Causes,
    cause,
    caused_by,
    causes_if_all_parts_explained,
    causes_if_down,
)
from orchestrator.features.findings.finding import CRITICAL, NOTE, Observed, finding
from orchestrator.features.https.records import managed_dns_names


def proxy_findings(snapshot: Snapshot) -> Iterator[Finding]:
    if not services_with_routes(snapshot):
        return
    missing = list(missing_proxy_findings(snapshot))
    yield from missing
    alive = [node for node in proxy_nodes(snapshot) if node.status.state != NODE_STATE_DOWN]
    if missing or (alive and all(map(cannot_run_proxy, alive))):
        causes = [cause("swarm", "", "no-proxy")] if missing else list(_causes_of_stopped_proxies(alive))
        yield from unserved_route_findings(snapshot, "", causes)  # the finding about the nodes has the advice
    yield from _login_without_console_findings(snapshot)
    if snapshot.cluster is not None:
        yield from _forgeable_constraint_findings(snapshot, snapshot.cluster)
        yield from _ambiguous_host_name_findings(snapshot, snapshot.cluster)


def _causes_of_stopped_proxies(nodes: Sequence[Node]) -> Iterator[FindingKey]:
    for node in nodes:
        for problem in node.description.problems:
            if problem.cause == HostProblem.CAUSE_NO_PROXY:
                yield FindingKey(type="node", name=node_name(node), kind=problem.kind)


def _forgeable_constraint_findings(snapshot: Snapshot, cluster: Cluster) -> Iterator[Finding]:
    """Yields a note if a worker could make itself a proxy, because the constraints use only self-reported attributes."""
    if could_worker_pose_as_proxy(snapshot, cluster):
        forgeable = forgeable_constraints(cluster)
        problem = f"The proxy constraints use only what nodes say about themselves: {FORGEABLE.format(' and '.join(forgeable))}"
        label = swarmctl("node update --label-add KEY=VALUE NODE")
        replace = swarmctl("swarm update --proxy-constraint-rm {} --proxy-constraint node.labels.KEY==VALUE", forgeable)
        advice = f"label each proxy node with `{label}`; then: {replace}"
        yield finding("swarm", "", "proxy-constraint", problem, advice, severity=NOTE)


def _ambiguous_host_name_findings(snapshot: Snapshot, cluster: Cluster) -> Iterator[Finding]:
    """Yields a note for each proxy constraint on a host name that now belongs to another node, or to several.

    The advice asks the user to choose the node by its id."""
    for text in cluster.spec.proxy.constraints:
        constraint = parse_constraint(text)
        if not constraint.equal or (named := remembered(cluster, constraint)) is None:
            continue
        chosen, bearers = sorted(named.node_ids), sorted(node.id for node in snapshot.nodes if constraint.allows(node))
        if chosen != bearers or len(chosen) > 1:
            problem = (
                f"The proxy constraint {text} selects {_describe_node_ids(chosen)}, "
                f"and that name belongs to {_describe_node_ids(bearers)}"
            )
            by_id = swarmctl("swarm update --proxy-constraint-rm {} --proxy-constraint node.id==ID", text)
            advice = f"any host can take a name, so choose the proxy by its id: {by_id}"
            yield finding("swarm", "", "proxy-constraint", problem, advice, severity=NOTE)


def _describe_node_ids(ids: list[str]) -> str:
    return f"{'nodes' if len(ids) > 1 else 'node'} {some_of(ids)}" if ids else "no node"


def dns_record_findings(snapshot: Snapshot, observed: Observed) -> Iterator[Finding]:
    """Reports DNS records of `--proxy-dns` that are outdated, and proxy nodes without a public address."""
    names = managed_dns_names(snapshot)
    for name in names:
        if (stale := observed.stale_records.get(name)) is not None:
            problem = f"the DNS records of {name} could not be updated to the proxies' addresses: {stale.problem}"
            yield finding("swarm", "", "proxy-dns", problem, stale.advice)
    if not names:
        return
    for node in sorted(proxy_nodes(snapshot), key=node_name):
        if not public_addresses(node):
            advice = swarmctl("node update --label-add {}=IP {}", ADDRESS_LABEL, node_reference(snapshot, node))
            yield finding("node", node_name(node), "proxy-dns", "has no known public address for DNS", advice)


def _login_without_console_findings(snapshot: Snapshot) -> Iterator[Finding]:
    for service in snapshot.services.routed():
        if not service.stopped and (problem := login_without_console_message(snapshot, service.spec)):
            yield finding("service", service.spec.name, "no-console", problem, ENABLE)


def unserved_route_findings(snapshot: Snapshot, advice: str, causes: Causes) -> Iterator[Finding]:
    """Reports each service with routes as unreachable. Call this if no proxy runs."""
    for service in sorted(services_with_routes(snapshot), key=lambda service: service.spec.name):
        if not service.stopped and not service.removing:
            domains = some_of(sorted({route.domain for route in service.spec.routes}))
            problem = f"is not reachable at {domains}: no proxy is known to run"
            found = finding("service", service.spec.name, "unreachable", problem, advice, severity=CRITICAL)
            yield caused_by(causes, found)


def command_to_choose_proxies(snapshot: Snapshot) -> str:
    """The command that replaces all proxy constraints. Merely adding a constraint could only select fewer proxy nodes."""
    constraints = (snapshot.cluster or Cluster()).spec.proxy.constraints
    return swarmctl("swarm update --proxy-constraint-rm {} --proxy-constraint CONSTRAINT", constraints)


def missing_proxy_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Yields a finding if no node meets the proxies' constraints, or if all that do are down."""
    if snapshot.cluster is None:
        return
    proxy = snapshot.cluster.spec.proxy
    selected = [node for node in snapshot.nodes if is_proxy_node(snapshot.cluster, node)]
    # After an election, nodes are neither ready nor down for a moment.
    if any(node.status.state != NODE_STATE_DOWN for node in selected):
        return
    others = f"choose other nodes: {command_to_choose_proxies(snapshot)}"
    if selected:
        reason = "all proxy nodes are down"
        advice = f"bring back {format_node_names(snapshot, (node.id for node in selected))}, or {others}"
    else:
        reason = f"no node meets {' and '.join(proxy.constraints or DEFAULT_CONSTRAINTS)}"
        can_label = any(parse_constraint(text).key.startswith("node.labels.") for text in proxy.constraints)
        label = f"label a node with `{swarmctl('node update --label-add KEY=VALUE NODE')}`, or "
        advice = label + others if can_label else others
    found = finding("swarm", "", "no-proxy", f"no node serves the domains: {reason}", advice, severity=CRITICAL)
    yield caused_by(causes_if_all_parts_explained(map(causes_if_down, selected)), found)

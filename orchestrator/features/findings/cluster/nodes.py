"""Reports nodes that are down, unstable, drained or paused, and the problems that agents report about their hosts."""

from collections import Counter
from collections.abc import Iterator, Sequence

from swarm.basics.clock import is_ahead, seconds_of
from swarm.basics.names import DISK_FULL, MEMORY_RAN_OUT, NO_MEMORY_RESERVE, some_of
from swarm.rpc.silence import SilenceCause
from swarm.rules.task_causes import has_left, has_only_lost_tunnels, is_out_of_service
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.controllers.losses import FLAP_THRESHOLD, FLAP_WINDOW
from orchestrator.core.queries.advice import displayable_advice_from_node, node_reference
from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.queries.stopping_tasks import describe_stop_deadline, stop_deadline, stopping_tasks_on
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.history import EventHistory
from orchestrator.core.store.states import holds_node_resources, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.node_data import data_existing_only_on, describe_data
from orchestrator.features.findings.cluster.addresses import advice_for_changed_address
from orchestrator.features.findings.cluster.managers import (
    advice_for_lost_host,
    advice_for_unreachable_node,
    unreachable_voter_ids,
)
from orchestrator.features.findings.cluster.old_nodes import is_refused_as_too_old
from orchestrator.features.findings.finding import CRITICAL, NOTE, STEP, WARNING, Kind, Observed, OpenKind, finding
from orchestrator.features.findings.storage.volumes import advice_while_volumes_fail_over

CONNECT_GRACE_PERIOD = 60.0  # seconds in which a new node opens its first session


def count_recent_unexplained_node_failures(history: EventHistory, now: float) -> Counter[str]:
    """How often each node went down within the last FLAP_WINDOW seconds, by node id.

    Ignores the times when a node left the swarm, announced its shutdown, or was marked down for a faulty disk or tunnel.
    """
    return Counter(
        event.id
        for event in history.events_since("node", "update", since=now - FLAP_WINDOW)
        if event.attributes.get("state.new") == "down"
        and "cause" not in event.attributes
        and not is_ahead(event.at.seconds, now)
    )


def times_when_nodes_recently_went_down(history: EventHistory, now: float) -> list[float]:
    """The times at which nodes went down recently, for any cause. Includes nodes that are back or were removed."""
    events = history.events_since("node", "update", since=now - FLAP_WINDOW)
    return [seconds_of(event.at) for event in events if event.attributes.get("state.new") == "down"]


def node_findings(snapshot: Snapshot, observed: Observed, now: float) -> Iterator[Finding]:
    lost = unreachable_voter_ids(observed.consensus)
    for node in sorted(snapshot.nodes, key=node_name):
        with observed.own_faults.guard(STEP, kinds.NODE, node.id):
            if node.id not in lost and (
                state := node_state_finding(snapshot, node, now, observed.silences.get(node.id))
            ):
                yield state
            yield from _host_and_availability_findings(snapshot, observed, node, now)


def _host_and_availability_findings(
    snapshot: Snapshot, observed: Observed, node: types.Node, now: float
) -> Iterator[Finding]:
    yield from _host_problem_findings(snapshot, node, observed.problems.get(node.id, ()))
    if node.status.state == types.NODE_STATE_READY:
        yield from _port_conflict_findings(node)
        if observed.losses.get(node.id, 0) >= FLAP_THRESHOLD and node.spec.availability != types.AVAILABILITY_DRAIN:
            drain = swarmctl("node update --availability drain {}", node_reference(snapshot, node))
            yield finding(
                "node",
                node_name(node),
                "unstable",
                f"went down {observed.losses[node.id]} times in the last hour",
                f"check its host for reboots and network outages, or drain it: {drain}",
            )
    if node.spec.availability == types.AVAILABILITY_DRAIN:
        yield _drained_finding(snapshot, node, now)
    elif node.spec.availability == types.AVAILABILITY_PAUSE:
        problem = "is paused and gets no new tasks"
        yield finding(
            "node", node_name(node), "paused", problem, _command_to_activate_node(snapshot, node), severity=NOTE
        )


def _drained_finding(snapshot: Snapshot, node: types.Node, now: float) -> Finding:
    """The note for a drained node. The note names its remaining tasks, because the operator may soon switch the host off."""
    facts, problem, advice = [], "is drained and gets no tasks", _command_to_activate_node(snapshot, node)
    tasks = () if node.status.state == types.NODE_STATE_DOWN else snapshot.tasks.on_node(node.id)
    if running := sorted(name_of_task(task) for task in tasks if holds_node_resources(task) and is_wanted(task)):
        facts.append(f"runs {some_of(running)}")
    if stopping := stopping_tasks_on(snapshot, node.id):
        last = max(stopping, key=lambda task: stop_deadline(snapshot, task))
        names = some_of([name_of_task(task) for task in stopping])
        facts.append(f"waits for {names} to stop ({describe_stop_deadline(snapshot, last, now)})")
    if facts:
        problem = f"is drained, but still {' and '.join(facts)}"
        wait = swarmctl("node drain {}", node_reference(snapshot, node))
        advice = f"before you switch it off, wait with `{wait}`. To end the drain: {advice}"
    return finding("node", node_name(node), "drained", problem, advice, severity=NOTE)


def _command_to_activate_node(snapshot: Snapshot, node: types.Node) -> str:
    return swarmctl("node update --availability active {}", node_reference(snapshot, node))


def node_state_finding(
    snapshot: Snapshot, node: types.Node, now: float, silence: SilenceCause | None = None
) -> Finding | None:
    """The finding for a node that is down, has left or has not connected yet, or whose identity two hosts use.

    None for other nodes. Also None if the node is down because of a faulty disk or tunnel, or because its version is too
    old: other modules report those nodes."""
    name, message = node_name(node), node.status.message
    severity, since = WARNING, seconds_of(node.status.since)
    if is_out_of_service(node) or is_refused_as_too_old(node):  # `fitness` and `old_nodes` have their findings
        return None
    kind: Kind
    match node.status.state:
        case types.NODE_STATE_READY:
            if not message:
                return None
            kind, problem = "cloned", f"reports: {message}"
            advice = swarmctl("node inspect --pretty {}", node_reference(snapshot, node))
        case types.NODE_STATE_DOWN if has_left(node):
            kind, problem, advice, severity = "left", "left the swarm", swarmctl("node rm {}", node.id), NOTE
            if sole := data_existing_only_on(snapshot, node):
                problem += f", and only its host has {describe_data(sole)}"
                advice = f"let that host join again. Or give up that data: {swarmctl('node rm --force {}', node.id)}"
        case types.NODE_STATE_DOWN:
            kind, problem = "down", f"is down: {message}" if message else "is down"
            advice = advice_for_unreachable_node(node, now, silence) + advice_for_changed_address(snapshot, node)
            advice += f". If the host is lost: {advice_for_lost_host(snapshot, node.id)}"
            advice = advice_while_volumes_fail_over(snapshot, node.id, now, advice)
        case _:
            since = seconds_of(node.meta.created_at)
            kind, problem, advice = "unconnected", "has not connected yet", "check that swarmd runs there"
            severity = WARNING if now - since > CONNECT_GRACE_PERIOD else NOTE
    return finding("node", name, kind, problem, advice, severity=severity, since=since)


def _host_problem_findings(
    snapshot: Snapshot, node: types.Node, observed: Sequence[types.HostProblem]
) -> Iterator[Finding]:
    is_current = node.status.state == types.NODE_STATE_READY or has_only_lost_tunnels(node)
    reported = node.description.problems if is_current else ()
    known = {problem.kind for problem in observed}
    for problem in (*observed, *(each for each in reported if each.kind not in known)):
        full = problem.kind == DISK_FULL
        yield finding(
            "node",
            node_name(node),
            OpenKind(problem.kind),
            problem.problem + (", so it gets no new tasks" if full else ""),
            displayable_advice_from_node(snapshot, node, problem.advice),
            severity=CRITICAL if full else NOTE if problem.kind in (MEMORY_RAN_OUT, NO_MEMORY_RESERVE) else WARNING,
            since=seconds_of(problem.since),
        )


def _port_conflict_findings(node: types.Node) -> Iterator[Finding]:
    for conflict in node.description.port_conflicts:
        yield finding(
            "node",
            node_name(node),
            OpenKind(f"port-{conflict.port}"),
            f"does not forward the published port {conflict.port}: {conflict.program} uses it",
            "stop that program, or publish another port",
        )

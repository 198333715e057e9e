"""Reports managers that are unreachable, have no leader, have no Raft vote yet, or are too few."""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.rpc.silence import SilenceCause
from swarm.rules.task_causes import has_only_lost_tunnels, why_unfit
from swarm.text.advice import quotation, swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.queries.advice import format_node_names, node_reference
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.members import why_quorum_needs_volume
from orchestrator.core.volumes.node_data import data_lost_with_node
from orchestrator.features.findings.causes import cause, caused_by
from orchestrator.features.findings.cluster.addresses import (
    advice_for_changed_address,
    advice_for_lost_address,
    advice_for_moved_manager,
)
from orchestrator.features.findings.cluster.silence import advice_from_probe_result
from orchestrator.features.findings.finding import CRITICAL, NOTE, WARNING, Observed, finding
from orchestrator.features.findings.storage.volumes import advice_while_volumes_fail_over, copy_that_takes_over

JOIN_GRACE_PERIOD = 60.0  # seconds that a new manager may need to join the others and become a voter
_CUT_OFF_WARNING = "this manager may be the one that is cut off, so first look at the status on another manager"
_RECOVERY_ADVICE = (
    "one manager can continue alone. That loses all changes that it has not received, and splits the swarm if the others "
    f"still run. To accept that, on a manager that is left: {swarmctl('swarm recover')}"
)


def manager_findings(snapshot: Snapshot, observed: Observed, now: float) -> Iterator[Finding]:
    consensus = observed.consensus
    if observed.has_expired:  # it reaches no other manager, so it knows nothing about them
        problem = "The certificate of this manager has expired, so all nodes refuse it"
        advice = "if its clock is right: " + swarmctl("swarm rejoin")
        yield finding("manager", "", "certificate-expired", problem, advice, severity=CRITICAL)
        return
    if not consensus.members:
        return
    if not consensus.leader_id and not unreachable_voter_ids(consensus):
        problem = "The managers have no leader, so the swarm cannot be changed and replaces no tasks"
        advice = "if this lasts, read the log on their hosts: /var/lib/swarm/logs/manager.log"
        yield finding("manager", "", "no-leader", problem, advice, severity=CRITICAL)
    if consensus.leader_id and observed.has_just_started:
        problem = "The managers have just started, and do not know yet whether the nodes and services work"
        advice = "wait a few seconds for the nodes' reports, and look again"
        yield finding("swarm", "", "just-started", problem, advice)
    yield from _unreachable_manager_findings(snapshot, observed, now)
    yield from _non_voter_findings(snapshot, consensus, now)
    yield from _too_few_or_even_manager_findings(snapshot, consensus)


def voting_manager_ids(consensus: ConsensusStatus) -> list[str]:
    """The ids of the managers with a vote."""
    return [member.member.node_id for member in consensus.members if not member.learner]


def unreachable_voter_ids(consensus: ConsensusStatus) -> set[str]:
    """The ids of the managers that have a Raft vote, but are unreachable."""
    return {member.member.node_id for member in consensus.members if not member.learner and not member.reachable}


def has_expired_certificate(node: types.Node, now: float) -> bool:
    """Whether the last certificate that the node reported has expired."""
    return 0 < seconds_of(node.description.certificate_expires_at) <= now


def advice_for_unreachable_node(node: types.Node | None, now: float, silence: SilenceCause | None = None) -> str:
    """The advice for a node that does not answer."""
    if silence:
        return advice_from_probe_result(silence)
    if node is not None and has_expired_certificate(node, now):
        return f"its certificate has expired: start swarmd there, and run `{swarmctl('swarm rejoin')}`"
    if node is not None and why_unfit(node):
        return f"repair that host, and reboot it: {quotation(why_unfit(node))}"
    return "start swarmd there"


def advice_for_lost_host(snapshot: Snapshot, node_id: str) -> str:
    """The advice to replace or remove a node whose host is permanently lost.

    If services use volumes on that node, the advice is to recover these volumes first, or to wait for their failover."""
    node, lost = format_node_names(snapshot, [node_id]), snapshot.nodes.get(node_id)
    found = [each for each in data_lost_with_node(snapshot, lost) if each.must_leave] if lost is not None else []
    names = [each.name for each in found if each.services]
    idle = [each.name for each in found if not each.services and each.blocks_node_removal]
    replace, remove = swarmctl("node replace {} HOST", node), swarmctl("node rm --force {}", node)
    commands = remove if idle else f"{replace}; or: {remove}"  # a replacement refuses until no such data is left
    if need := next(
        filter(
            None, (why_quorum_needs_volume(snapshot, stored_volume_or_placeholder(snapshot, name)) for name in names)
        ),
        "",
    ):
        return f"{need}. To give up the data that only that host has in {some_of(names + idle)}: {remove}"
    data = "the data that only that host has"
    if idle:
        data += f" in {some_of(idle)}"
    last_step = f"{'remove' if idle else 'replace or remove'} the node, and give up {data}: {commands}"
    if names:
        fail_over = all(copy_that_takes_over(snapshot, stored_volume_or_placeholder(snapshot, name)) for name in names)
        first = "wait for the failover of {}" if fail_over else "recover {} on another node"
        return f"first {first.format(some_of(names))}. Then {last_step}"
    return last_step if idle else commands


def _unreachable_manager_findings(snapshot: Snapshot, observed: Observed, now: float) -> Iterator[Finding]:
    consensus = observed.consensus
    count, lost = len(voting_manager_ids(consensus)), unreachable_voter_ids(consensus)
    needed, left = count // 2 + 1, count - len(lost)
    remaining = f"{left} of {count} managers {'is' if left == 1 else 'are'} left, and {needed} are needed"
    if left < needed:
        remaining += "; until another one is back, the swarm cannot be changed"
    elif left == needed:
        remaining += "; if another manager fails, the swarm cannot be changed"
    for node_id in sorted(lost, key=snapshot.nodes.name_of):
        name, node = snapshot.nodes.name_of(node_id), snapshot.nodes.get(node_id)
        since, silence = observed.reached_at.get(node_id, 0.0), observed.silences.get(node_id)
        if consensus.leader_id and node is not None and (remedy := advice_for_lost_address(snapshot, node)):
            advice = f"its host has lost its address: {remedy}"
        # If its agent responds, its host is up. Only a leader checks this.
        elif consensus.leader_id and node is not None and node.status.state == types.NODE_STATE_READY and not silence:
            if snapshot.cluster is not None and snapshot.cluster.spec.autolock:
                advice = "the manager may be locked and waiting for the unlock key. Run there: " + swarmctl(
                    "swarm unlock"
                )
            else:
                advice = "its host is up, so read the manager's log there: /var/lib/swarm/logs/manager.log"
        else:
            final = advice_for_lost_host(snapshot, node_id) if left >= needed else _RECOVERY_ADVICE
            moved = advice_for_changed_address(snapshot, node) if node is not None and consensus.leader_id else ""
            advice = f"{advice_for_unreachable_node(node, now, silence)}{moved}. If the host is lost: {final}"
            if consensus.moved_to:
                advice = f"{advice_for_moved_manager(snapshot, consensus.moved_to)}. Otherwise {advice}"
            if left < needed:
                advice = f"{_CUT_OFF_WARNING}. If that manager has no leader either, {advice}"
            else:
                advice = advice_while_volumes_fail_over(snapshot, node_id, now, advice)
            if not since and node is not None and node.status.state == types.NODE_STATE_DOWN:
                since = seconds_of(node.status.since)
        found = finding(
            "manager",
            name,
            "unreachable",
            f"is not reachable: {remaining}",
            advice,
            severity=CRITICAL if left <= needed else WARNING,
            since=since,
        )
        has_bad_disk = node is not None and why_unfit(node) and not has_only_lost_tunnels(node)
        yield caused_by([cause("node", name, "unfit")] if has_bad_disk else (), found)


def _non_voter_findings(snapshot: Snapshot, consensus: ConsensusStatus, now: float) -> Iterator[Finding]:
    """Reports managers that have no Raft vote yet: as a note at first, and as a warning after JOIN_GRACE_PERIOD."""
    voting, members = set(voting_manager_ids(consensus)), {member.member.node_id for member in consensus.members}
    for node in sorted(snapshot.nodes, key=node_name):
        if (node.spec.desired_role or node.role) != types.NODE_ROLE_MANAGER or node.id in voting:
            continue
        since = seconds_of(node.meta.updated_at)  # the promotion, or a later change
        what = "has no vote yet" if node.id in members else "has not joined the other managers yet"
        demote = swarmctl("node demote {}", node_reference(snapshot, node))
        yield finding(
            "manager",
            node_name(node),
            "without-vote",
            f"{what}, so it does not yet help the swarm to survive a failure",
            f"read the log on that host: /var/lib/swarm/logs/manager.log. To cancel the promotion: {demote}",
            severity=WARNING if now - since > JOIN_GRACE_PERIOD else NOTE,
            since=since,
        )


def _too_few_or_even_manager_findings(snapshot: Snapshot, consensus: ConsensusStatus) -> Iterator[Finding]:
    count, cluster = len(voting_manager_ids(consensus)), snapshot.cluster
    left_behind = [] if cluster is None else [each for each in cluster.revoked_nodes if each.epoch == cluster.epoch]
    advice = _advice_to_add_managers(2 if count == 1 else 1, workers=sum(map(_can_be_promoted, snapshot.nodes)))
    severity, since = NOTE, 0.0
    if count == 1 and len(left_behind) > 1:
        problem = "has had a single manager since it was recovered: if that host is lost, so is the swarm"
        severity, since = WARNING, min(seconds_of(each.at) for each in left_behind)
    elif count == 1 and len(snapshot.nodes) == 1:
        problem = "has one host. Keep a copy of its settings elsewhere"
        advice = swarmctl("swarm snapshot save FILE")
    elif count == 1:
        problem = "has a single manager: if that host is lost, so is the swarm. With three, it survives the loss of one"
    elif count == 2:
        problem = "has two managers and needs both. With three, it survives the loss of one"
    elif count % 2 == 0:
        problem = f"has {count} managers, but survives no more manager failures than with {count - 1}"
    else:
        return
    yield finding("manager", "", "few-managers", f"The swarm {problem}", advice, severity=severity, since=since)


def _advice_to_add_managers(missing: int, *, workers: int) -> str:
    """The advice on how to add `missing` managers. `workers` is the number of workers that can be promoted.

    A single manager needs two more. With only one more, the failure of either would stop the swarm."""
    if workers >= missing:
        return swarmctl("node promote NODE") if missing == 1 else swarmctl("node promote NODE1 NODE2")
    hosts = "a host as a manager" if missing - workers == 1 else "two hosts as managers"
    add = f"add {hosts}: {swarmctl('swarm join-token manager')}"
    return f"{add}; then: {swarmctl('node promote NODE')}" if workers else add


def _can_be_promoted(node: types.Node) -> bool:
    is_worker = (node.spec.desired_role or node.role) != types.NODE_ROLE_MANAGER
    return is_worker and not node.behind_nat and node.status.state != types.NODE_STATE_DOWN

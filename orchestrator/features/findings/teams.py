"""Assigns each finding to a team, and selects the findings that a team member may see. Pure."""

from collections.abc import Iterator, Sequence

from swarm.basics.names import DISK_FULL
from swarm.identity.authorization import is_team_member
from swarm.identity.peers import Peer, Role
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.queries.advice import node_reference
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.teams.visibility import VisibilityFilter
from orchestrator.features.findings.causes import with_listed_causes
from orchestrator.features.findings.cluster.nodes import node_state_finding
from orchestrator.features.findings.finding import CRITICAL, NOTE, most_urgent_first

INCOMPLETE_STATUS_KINDS = (("swarm", "not-checked"), ("swarm", "just-started"))
_FREE_SPACE = "delete files that your services no longer need, or ask an administrator to free space on {node}"
# The problems of a node that harm its tasks, with advice for members. The texts of others may name the things of other teams.
_NODE_ADVICE = {
    DISK_FULL: _FREE_SPACE,
    "disk-filling": _FREE_SPACE,
    "memory-short": f"`{swarmctl('stats')}` shows what your tasks use. If that is as usual, tell an administrator",
    "clock-differs": "ask an administrator to synchronise the clock of {node}",
    "unstable": "ask an administrator to repair or drain {node}",
    "unfit": "ask an administrator to repair {node}",
    "too-old": "ask an administrator to upgrade {node}",
    "down": "ask an administrator to bring {node} back",
}
HARMFUL_NODE_KINDS = _NODE_ADVICE.keys()


def caller_in_team(team: str) -> Peer:
    """A caller who is an ordinary member of this team, for asking what the team may see."""
    return Peer(team, Role.USER, "", teams=frozenset({team}))


def assign_findings_to_teams(snapshot: Snapshot, findings: list[Finding]) -> list[Finding]:
    """Sets `team` in each finding to the team that may see the object of that finding, if any. Returns the same findings."""
    visibilities = {
        name: VisibilityFilter(snapshot, caller_in_team(name))
        for name in sorted(team.spec.name for team in snapshot.teams)
    }
    for each in findings:
        each.team = next(
            (name for name, visibility in visibilities.items() if visibility.sees(each.type, each.name)), ""
        )
    return findings


def visible_findings(snapshot: Snapshot, findings: Sequence[Finding], caller: Peer, now: float) -> list[Finding]:
    """The findings that the caller may see.

    A team member sees the findings of the member's teams, and some findings of the nodes that run their tasks. A member
    also sees the findings which say that the list may be incomplete, because problems of the team may then be missing. A
    finding that only hidden findings have caused is shown as an independent problem."""
    if not is_team_member(caller):
        return list(findings)
    visibility = VisibilityFilter(snapshot, caller)
    own = (
        each
        for each in findings
        if visibility.sees(each.type, each.name) or (each.type, each.kind) in INCOMPLETE_STATUS_KINDS
    )
    seen = [*_node_findings_for_member(snapshot, findings, visibility.view(), now), *own]
    return most_urgent_first(with_listed_causes(seen))


def _node_findings_for_member(
    snapshot: Snapshot, findings: Sequence[Finding], seen: Snapshot, now: float
) -> Iterator[Finding]:
    tasks = (task for service_id in seen.services.ids() for task in snapshot.tasks.of_service(service_id))
    holding = {task.node_id for task in tasks if is_wanted(task)}
    nodes = {node_name(node): node for node in snapshot.nodes if node.id in holding}
    for each in findings:
        if each.type not in ("node", "manager") or each.name not in nodes:
            continue
        # Administrators get only the manager's finding if its whole node is down.
        is_lost_manager = (each.type, each.kind) == ("manager", "unreachable")
        found = node_state_finding(snapshot, nodes[each.name], now) if is_lost_manager else each
        if found is not None and found.type == "node" and found.kind in _NODE_ADVICE:
            shown = Finding()
            shown.CopyFrom(found)
            shown.advice = _NODE_ADVICE[found.kind].format(node=node_reference(snapshot, nodes[each.name]))
            if shown.severity != CRITICAL:  # the member's tasks still work, so `status` must not fail their scripts
                shown.severity, shown.note = NOTE, True
            yield shown

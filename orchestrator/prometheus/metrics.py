"""The manager's metrics for Prometheus. docs/reference/metrics.md describes them.

Most are computed at each request from a snapshot of the store and the state of the log, so they cannot get out of sync
with the state. `counters` has the rest.
"""

import math
from collections import Counter
from collections.abc import Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.identity.keys import expiry
from swarm.monitoring import table
from swarm.monitoring.exposition import Page
from swarm.rules.task_causes import has_left
from swarm.specs.scheduling.modes import is_job
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.consensus import Consensus
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.store import Snapshot
from orchestrator.core.store.kinds import KINDS, VOLUME
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.backups.dates import last_backup_at
from orchestrator.core.volumes.backups.read_back import verification_progress_of
from orchestrator.core.volumes.primary_nodes import complete_copies_of
from orchestrator.features.https.state import certificate_states
from orchestrator.prometheus.counters import TaskCounters

MAX_TEXT = 500  # characters of a label
_NONE: Counter[types.TaskState.ValueType] = Counter()
_ENDS = (types.TASK_STATE_COMPLETE, types.TASK_STATE_FAILED, types.TASK_STATE_REJECTED)


def manager_page(
    snapshot: Snapshot,
    consensus: Consensus,
    sessions: int,
    counters: TaskCounters,
    findings: Sequence[Finding] = (),
    *,
    now: float = math.inf,
    with_reasons: bool = False,
) -> bytes:
    """The page with a manager's metrics.

    `sessions` is the number of agents with a session at this manager. Reasons may quote the output of containers."""
    page = Page()
    if consensus.leadership().ready:
        _add_objects(page, snapshot)
        _add_members(page, snapshot, consensus)
        _add_tasks(page, snapshot, counters)
        _add_services(page, snapshot, counters, consensus.leadership().term)
        _add_certificates(page, snapshot.cluster)
        for site in certificate_states(snapshot, now=0.0):  # the expiry does not depend on the time
            if site.expires_at:
                page.add(table.SITE_EXPIRY, site.expires_at, site.name, site.issuer)
        for volume in snapshot.table(VOLUME):
            if volume.spec.backups.target:
                page.add(table.VOLUME_BACKUP, last_backup_at(volume.backup, now), volume.spec.name)
                page.add(
                    table.VOLUME_READ_BACK, seconds_of(verification_progress_of(volume).intact_at), volume.spec.name
                )
            if not volume.home.node_id:
                continue
            for copy in complete_copies_of(snapshot, volume):
                labels = volume.spec.name, node_name(copy.node)
                page.add(table.VOLUME_COPY, seconds_of(copy.held.contents_at), *labels)
                page.add(table.VOLUME_COPY_COMPARED, seconds_of(copy.held.comparison.finished_at), *labels)
                page.add(table.VOLUME_COPY_DIFFERING, copy.held.comparison.differing, *labels)
        findings = [each for each in findings if not each.from_metrics]  # they would fire SwarmProblem
        _add_findings(page, findings)
        if with_reasons:
            _add_reasons(page, findings)
    status = consensus.status()
    page.add(table.RAFT_LEADER, consensus.leadership().is_leader)
    page.add(table.RAFT_HAS_LEADER, bool(status.leader_id))
    page.add(table.RAFT_TERM, status.term)
    page.add(table.RAFT_COMMITTED, status.commit_index)
    page.add(table.RAFT_APPLIED, status.applied_index)
    page.add(table.SESSIONS, sessions)
    return page.text()


def _add_findings(page: Page, findings: Sequence[Finding]) -> None:
    for labels in {(each.type, each.name, each.kind, each.severity, each.team) for each in findings}:
        page.add(table.FINDING, 1, *labels)


def _add_reasons(page: Page, findings: Sequence[Finding]) -> None:
    for key, each in {(each.type, each.name, each.kind): each for each in findings if not each.note}.items():
        page.add(table.FINDING_TEXTS, 1, *key, each.problem[:MAX_TEXT], each.advice[:MAX_TEXT])


def _add_objects(page: Page, snapshot: Snapshot) -> None:
    for kind in KINDS.values():
        page.add(table.OBJECTS, len(snapshot.table(kind)), kind.name)
    for state in (types.NODE_STATE_UNKNOWN, types.NODE_STATE_READY, types.NODE_STATE_DOWN):
        for role in (types.NODE_ROLE_WORKER, types.NODE_ROLE_MANAGER):
            page.add(
                table.NODES, 0, enum_word(types.NodeState.DESCRIPTOR, state), enum_word(types.NodeRole.DESCRIPTOR, role)
            )
    for node in snapshot.nodes:
        state = node.status.state or types.NODE_STATE_UNKNOWN
        availability = enum_word(types.Availability.DESCRIPTOR, node.spec.availability or types.AVAILABILITY_ACTIVE)
        page.add(
            table.NODES,
            1,
            enum_word(types.NodeState.DESCRIPTOR, state),
            enum_word(types.NodeRole.DESCRIPTOR, node.role),
        )
        if not has_left(node):
            page.add(table.NODE_READY, state == types.NODE_STATE_READY, node_name(node), availability)


def _add_members(page: Page, snapshot: Snapshot, consensus: Consensus) -> None:
    for member in consensus.status().members:
        page.add(table.MEMBER_REACHABLE, member.reachable, snapshot.nodes.name_of(member.member.node_id))


def _add_tasks(page: Page, snapshot: Snapshot, counters: TaskCounters) -> None:
    for state in types.TaskState.values():
        if state not in (types.TASK_STATE_UNSPECIFIED, types.TASK_STATE_REMOVE):
            page.add(table.TASKS, 0, enum_word(types.TaskState.DESCRIPTOR, state))
    for service_id in snapshot.tasks.service_ids():
        for (state, _, _), count in snapshot.tasks.count_by_state(service_id).items():
            page.add(table.TASKS, count, enum_word(types.TaskState.DESCRIPTOR, state))
    for step, histogram in counters.steps.items():
        page.put(table.TASK_SCHEDULING, histogram, step)
    for state, histogram in counters.states.items():
        page.put(table.TASK_STATE, histogram, enum_word(types.TaskState.DESCRIPTOR, state))


def _add_services(page: Page, snapshot: Snapshot, counters: TaskCounters, term: int) -> None:
    """A service that is being removed may have a successor of the same name. Their tasks are added up."""
    tasks_of = TaskCounter(snapshot)
    for service in snapshot.services:
        labels = service.spec.name, service.spec.labels.get(STACK_LABEL, "")
        counted = tasks_of.of(service)
        page.add(table.TASKS_DESIRED, 0 if is_job(service.spec) else counted.left, *labels)
        page.add(table.TASKS_EXPECTED, 0 if is_job(service.spec) else counted.expected, *labels)
        page.add(table.TASKS_RUNNING, counted.running, *labels)
        page.add(table.TASKS_HEALTHY, counted.healthy, *labels)
        page.add(table.TASKS_SERVING, snapshot.tasks.count_serving(service.id), *labels)
        if not service.removing and (team := snapshot.teams.owner_of(service.spec.name)) is not None:
            page.add(table.SERVICE_TEAM, 1, *labels, team.spec.name)
        if find_owning_clone(snapshot, service.spec.name) and not service.removing:
            page.add(table.SERVICE_CLONE, 1, *labels)
        ended = counters.ended_in(term).get(service.id, _NONE)
        for state in _ENDS:
            page.add(table.TASKS_ENDED, ended[state], *labels, enum_word(types.TaskState.DESCRIPTOR, state), str(term))
        if runs := [run for run in service.runs if run.HasField("ended_at") and not run.replaced]:
            page.add(table.JOB_FAILED, runs[-1].failed, *labels)
        status = service.update_status
        if not service.removing:
            page.add(table.UPDATE_START, seconds_of(status.started_at), *labels)
        if status.state and not service.removing:
            page.add(table.UPDATE_STATE, 1, *labels, enum_word(types.UpdateState.DESCRIPTOR, status.state))
            if status.HasField("completed_at"):
                took = seconds_of(status.completed_at) - seconds_of(status.started_at)
                page.add(table.UPDATE_SECONDS, max(0.0, took), *labels)


def _add_certificates(page: Page, cluster: types.Cluster | None) -> None:
    if cluster is None:
        return
    page.add(table.CA_EXPIRY, expiry(cluster.ca.certificate_pem))
    newest: dict[tuple[str, str], float] = {}
    for issued in cluster.certificates:
        if not issued.HasField("revoked_at"):
            key = issued.name, issued.role
            newest[key] = max(newest.get(key, 0.0), seconds_of(issued.expires_at))
    for (name, role), expires_at in newest.items():
        page.add(table.ISSUED_EXPIRY, expires_at, name, role)

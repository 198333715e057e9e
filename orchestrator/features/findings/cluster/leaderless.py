"""Reports the services that are down, lack tasks or are unreachable while the managers have no leader.

The store cannot change then, so it still shows tasks of dead hosts as running. So these findings also use the agents'
own lists of running tasks (`Answers`).
"""

from collections.abc import Iterator

from swarm.basics.names import some_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.causes import Causes, cause, caused_by
from orchestrator.features.findings.finding import CRITICAL, WARNING, Answers, finding
from orchestrator.features.findings.routes.proxies import unserved_route_findings


def tasks_not_confirmed_by_agents(snapshot: Snapshot, answers: Answers) -> Iterator[types.Task]:
    """The tasks that the store shows as running, but that have stopped or whose node does not answer."""
    for node_id, answer in answers.items():
        running = set(answer.task_ids) if answer is not None else set()
        for task in snapshot.tasks.on_node(node_id):
            if (
                is_live(task)
                and task.status.state == types.TASK_STATE_RUNNING
                and not task.canary
                and task.id not in running
            ):
                yield task


def leaderless_findings(snapshot: Snapshot, answers: Answers) -> Iterator[Finding]:
    if not answers:
        return
    missing: dict[str, list[types.Task]] = {}
    for task in tasks_not_confirmed_by_agents(snapshot, answers):
        missing.setdefault(task.service_id, []).append(task)
    counts, causes = TaskCounter(snapshot), _causes_of_missing_leader(snapshot)
    for service in sorted(snapshot.services, key=lambda service: service.spec.name):
        if service.id in missing and not is_job(service.spec):
            found = counts.of(service)
            left = found.running - len(missing[service.id])
            why = _describe_missing_tasks(snapshot, missing[service.id], answers)
            reported = finding(
                "service",
                service.spec.name,
                "lacks-tasks" if left else "down",
                f"{'lacks tasks' if left else 'is down'} ({left} of {found.desired} known to run): {why}",
                "bring back the managers: only a leader replaces tasks",
                severity=WARNING if left else CRITICAL,
            )
            yield caused_by(causes, reported)
    if _is_no_proxy_known_to_run(snapshot, answers):
        yield from unserved_route_findings(
            snapshot, "bring back the managers: after a reboot, a proxy needs a leader to start", causes
        )


def _causes_of_missing_leader(snapshot: Snapshot) -> Causes:
    managers = sorted(node_name(node) for node in snapshot.nodes if node.role == types.NODE_ROLE_MANAGER)
    return [cause("manager", "", "no-leader"), *(cause("manager", name, "unreachable") for name in managers)]


def _describe_missing_tasks(snapshot: Snapshot, missing: list[types.Task], answers: Answers) -> str:
    names = {task.node_id: snapshot.nodes.name_of(task.node_id) for task in missing}
    stopped = some_of(sorted(name for id_, name in names.items() if answers[id_] is not None))
    silent = some_of(sorted(name for id_, name in names.items() if answers[id_] is None))
    return "; ".join(filter(None, (stopped and f"stopped on {stopped}", silent and f"no answer from {silent}")))


def _is_no_proxy_known_to_run(snapshot: Snapshot, answers: Answers) -> bool:
    proxies = [node.id for node in proxy_nodes(snapshot) if node.status.state != types.NODE_STATE_DOWN]
    without = {node_id for node_id, answer in answers.items() if answer is None or not answer.proxy}
    return bool(proxies) and without.issuperset(proxies)

"""Explains where the tasks of a service run, and why not elsewhere."""

from swarm.specs.scheduling.modes import mode_name
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import ExplainServiceResponse, NodeVerdict, WaitingTask

from orchestrator.api.progress import summarize
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.queries.lookup import find_service, name_of_task
from orchestrator.core.scheduler.verdicts import placement_verdicts
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.storage.waits import status_message_with_advice

MAX_WAITING = 20  # tasks that are listed


def explain_service(snapshot: Snapshot, reference: str, now: float) -> ExplainServiceResponse:
    """Says for each node whether it can take a task of the service, and why tasks wait.

    Raises NotFound, InvalidArgument (ambiguous)."""
    service = find_service(snapshot, reference)
    response = ExplainServiceResponse(summary=summarize(TaskCounter(snapshot), service))
    revision = snapshot.revisions.get(service.revision_id)
    if revision is None:
        return response
    response.spread.extend(revision.spec.task.placement.spread)
    is_global = mode_name(service.spec).startswith("global")
    for found in placement_verdicts(snapshot, service, revision, now):
        response.nodes.append(
            NodeVerdict(
                node_name=node_name(found.node),
                tasks=found.tasks,
                all_tasks=found.all_tasks,
                refusal="has its task" if is_global and found.tasks and not found.refusal else found.refusal,
                next=found.next and not is_global,
            )
        )
    response.nodes.sort(key=lambda node: node.node_name)
    waiting = (
        task
        for task in snapshot.tasks.of_service(service.id)
        if is_live(task) and task.status.state in (types.TASK_STATE_NEW, types.TASK_STATE_PENDING)
    )
    for task in sorted(waiting, key=lambda task: (task.slot, task.node_id))[:MAX_WAITING]:
        response.waiting.append(
            WaitingTask(task_name=name_of_task(task), reason=status_message_with_advice(snapshot, task))
        )
    return response

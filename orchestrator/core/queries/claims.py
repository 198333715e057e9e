"""Says which resources and host ports a slot keeps on a node between two of its tasks. That is its *claim*. Pure.

A *slot* is one replica of a service, such as `web.1`. A *successor* is the task that replaces another one in its slot.

A task holds its reservations and host ports until it exits. Its slot then claims them for the next task, so that
another waiting task does not get them.

While the exited task awaits its restart, the node's count of free resources includes the claim (`tallies`). Once the
successor exists, the scheduler holds the claim (`scheduler.successors`). If the successor belongs to an update and
needs less, the slot claims the rest for a rollback (`scheduler.rollback_room`).

No claim is stored. It follows from the slot's tasks, so a new leader knows it too.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from swarm.specs.comparison import concerns_room
from swarm.specs.networking.ports import PortKey, port_keys
from swarm.v1.types_pb2 import (
    TASK_STATE_ASSIGNED,
    UPDATE_STATE_ROLLBACK_COMPLETED,
    UPDATE_STATE_ROLLBACK_STARTED,
    Resources,
    Service,
    Task,
)

from orchestrator.core.queries.pods import merged_pod_revision, revision_with_listed_sidecars, sidecar_revisions_of
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.restarts import restart_at
from orchestrator.core.queries.update_status import IN_PROGRESS
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import holds_node_resources
from orchestrator.core.store.task_table import slot_key


@dataclass(frozen=True)
class SlotResourceClaim:
    """The resources and host ports of an exited task and its sidecars, which their slot keeps for its next task."""

    task: Task
    resources: Resources
    ports: Sequence[PortKey]
    is_whole: bool  # False while a sidecar still holds its part


def resource_claim_of_exited_task(snapshot: Snapshot, exited: Task) -> SlotResourceClaim | None:
    """The resources and host ports of an exited task that its slot keeps on the node for the next task.

    None if the task had neither reservations nor host ports, or if it has low priority, as the tasks of a
    cloned stack have."""
    if (revision := snapshot.revisions.get(exited.revision_id)) is None:
        return None
    sidecars = sidecar_revisions_of(snapshot, exited).values()
    stopped = [each for each in sidecars if not _sidecar_still_runs(snapshot, each.service_id, exited)]
    resources = merged_pod_revision(revision, stopped).spec.task.reservations
    if not (resources.ByteSize() or exited.host_ports) or has_low_priority(snapshot, exited.service_name):
        return None
    return SlotResourceClaim(exited, resources, list(port_keys(exited.host_ports)), len(stopped) == len(sidecars))


def _sidecar_still_runs(snapshot: Snapshot, sidecar_id: str, partner: Task) -> bool:
    slot = snapshot.tasks.in_slot(sidecar_id, slot_key(partner))
    return any(task.partner_id == partner.id and holds_node_resources(task) for task in slot)


def resource_claim_for_successor(snapshot: Snapshot, successor: Task) -> SlotResourceClaim | None:
    """The resources and ports that the slot of an unplaced task keeps for it on the previous task's node.

    None if the slot keeps nothing, or if the previous task has not exited and so still holds them itself."""
    last = None if successor.opens_slot else last_placed_task(snapshot, successor)
    return None if last is None or holds_node_resources(last) else resource_claim_of_exited_task(snapshot, last)


def last_placed_task(snapshot: Snapshot, task: Task) -> Task | None:
    """The newest task of this task's slot that got a node."""
    slot = snapshot.tasks.in_slot(task.service_id, slot_key(task))
    return next(filter(_was_placed, reversed(slot)), None)


def _was_placed(task: Task) -> bool:
    return bool(task.node_id) and task.status.state >= TASK_STATE_ASSIGNED


def resource_claims_on_node(snapshot: Snapshot, node_id: str) -> Iterator[SlotResourceClaim]:
    """The resources and ports that the node keeps for exited tasks whose replacements do not exist yet."""
    for revision_id, needs_more in snapshot.tasks.groups_of_exited_tasks(node_id):
        revision = snapshot.revisions.get(revision_id)
        if revision is not None and (needs_more or revision.spec.task.reservations.ByteSize()):
            for task in snapshot.tasks.in_exited_group(node_id, revision_id, needs_more):
                if _gets_successor(snapshot, task) and (claim := resource_claim_of_exited_task(snapshot, task)):
                    yield claim


def _gets_successor(snapshot: Snapshot, exited: Task) -> bool:
    """Whether a new task will replace the exited one.

    An update or a rollback replaces a task whatever its restart policy says. A job's task is retried only during its run."""
    service = snapshot.services.get(exited.service_id)
    if service is None or service.stopped:
        return False
    if exited.run and not any(run.number == exited.run and not run.HasField("ended_at") for run in service.runs):
        return False
    slot = snapshot.tasks.in_slot(service.id, slot_key(exited))
    policy = snapshot.revisions[exited.revision_id].spec.task.restart
    return service.update_status.state in IN_PROGRESS or restart_at(exited, slot, policy) is not None


def resource_claims_for_rollback(snapshot: Snapshot, service: Service) -> Iterator[SlotResourceClaim]:
    """The resources and ports that the service's update has freed, and that a rollback would need again.

    The result has at most one claim for each slot."""
    is_rollback = service.update_status.state in (UPDATE_STATE_ROLLBACK_STARTED, UPDATE_STATE_ROLLBACK_COMPLETED)
    rollback_target = service.revision_id if is_rollback else service.previous_revision_id

    def was_replaced_by_update(old: Task, new: Task) -> bool:
        if old.revision_id == new.revision_id:  # other ports make no revision
            return old.revision_id in (rollback_target, service.revision_id) and old.host_ports != new.host_ports
        return old.revision_id == rollback_target

    if not any(concerns_room(name) for edit in service.edits for name in edit.settings):
        return
    for _, slot in snapshot.tasks.slots(service.id):
        placed = list(filter(_was_placed, slot))
        replaced = [old for old, new in pairwise(placed) if was_replaced_by_update(old, new)]
        claim = (
            resource_claim_of_exited_task(snapshot, replaced[-1])
            if replaced and not holds_node_resources(replaced[-1])
            else None
        )
        if claim and (rest := _claim_unneeded_by_successor(snapshot, placed[-1], claim)):
            yield rest if placed[-1].node_id == claim.task.node_id else claim


def _claim_unneeded_by_successor(
    snapshot: Snapshot, successor: Task, claim: SlotResourceClaim
) -> SlotResourceClaim | None:
    """The resources and ports that a slot has kept, but that its new task does not need. None if it needs them all."""
    pod = revision_with_listed_sidecars(snapshot, successor)
    old, new = claim.resources, pod.spec.task.reservations if pod else Resources()
    rest = Resources(
        nano_cpus=max(0, old.nano_cpus - new.nano_cpus), memory_bytes=max(0, old.memory_bytes - new.memory_bytes)
    )
    needed = Counter(each.kind for each in new.generic for _ in range(each.count))
    for each in old.generic:
        if each.count > needed[each.kind]:
            rest.generic.add(kind=each.kind, count=each.count - needed[each.kind])
        needed[each.kind] = max(0, needed[each.kind] - each.count)
    taken = set(port_keys(successor.host_ports))
    ports = [port for port in claim.ports if port not in taken]
    return replace(claim, resources=rest, ports=ports) if rest.ByteSize() or ports else None


def claim_sort_key(claim: SlotResourceClaim) -> tuple[int, str]:
    """Sorts claims that compete for the same resources. The newest task's claim comes first, as that task held them last."""
    return -claim.task.meta.created_index, claim.task.id

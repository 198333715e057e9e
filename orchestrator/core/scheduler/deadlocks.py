"""Resolves the deadlock of two updates that wait for each other's nodes because of `--avoid`.

`--avoid` keeps a service's tasks off the nodes that run another service. An old task keeps running until its successor has
a node. So if two services that avoid each other swap their nodes, or both get the rule while they share all nodes, neither
successor is ever placed. The scheduler then stops one service's old tasks on one node early, so the rule is never broken.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import permutations

from swarm.specs.scheduling.declarations import quorum_of
from swarm.v1.types_pb2 import TASK_STATE_SHUTDOWN, Node, Task, TaskSpec

from orchestrator.core.queries.node_filters import Refusals, all_node_requirements
from orchestrator.core.queries.quorums import members_of_quorum
from orchestrator.core.queries.tallies import tally_node
from orchestrator.core.scheduler.node_cache import NodeCache
from orchestrator.core.store import Change, SetDesiredState, Snapshot
from orchestrator.core.store.changes import key_of_change
from orchestrator.core.store.states import is_live, is_serving, is_unplaceable
from orchestrator.core.store.task_table import slot_key
from orchestrator.core.volumes.locations import locate_slot_data


@dataclass
class _BlockedUpdate:
    """An update of a service whose new tasks found no node."""

    new: Task  # one of them
    spec: TaskSpec
    old: list[Task] = field(default_factory=list)  # the tasks that they replace


def break_update_deadlock(
    snapshot: Snapshot, pending: Iterable[Task], decided: Iterable[Change], cache: NodeCache
) -> list[Change]:
    """Stops old tasks if two updates cannot place their new tasks, because each avoids the other's old tasks.

    It stops as few tasks as possible. `decided` is the scheduler's changes for the `pending` tasks in this step."""
    ways: list[list[Task]] = []
    for one, other in permutations(_blocked_updates(snapshot, pending, decided, cache), 2):
        if any(_blocking_tasks_by_node(snapshot, other, of=one)):
            ways += _blocking_tasks_by_node(snapshot, one, of=other)
    ways = [tasks for tasks in ways if not _endangers_quorum(snapshot, tasks)]
    return [SetDesiredState(task.id, TASK_STATE_SHUTDOWN) for task in min(ways, key=len, default=())]


def _endangers_quorum(snapshot: Snapshot, tasks: Sequence[Task]) -> bool:
    """Whether stopping these tasks could leave their cluster, such as etcd, without a majority.

    If any of them is serving, stopping is safe only for a single task, and only while all members are healthy."""
    service = snapshot.services.get(tasks[0].service_id)
    if service is None or (quorum := quorum_of(service.spec)) is None or not any(map(is_serving, tasks)):
        return False
    return len(tasks) > 1 or not all(member.is_healthy for member in members_of_quorum(snapshot, quorum))


def _blocked_updates(
    snapshot: Snapshot, pending: Iterable[Task], decided: Iterable[Change], cache: NodeCache
) -> list[_BlockedUpdate]:
    """The updates whose new tasks found no node, among the services that avoid others or are avoided (`--avoid`)."""
    waiting = [task for task in pending if is_unplaceable(task)]
    changed = {id_ for _, id_ in map(key_of_change, decided)} if waiting else set()
    updates: dict[str, _BlockedUpdate] = {}
    for task in waiting:
        revision = snapshot.revisions.get(task.revision_id)
        if revision is None or task.id in changed:
            continue
        if revision.spec.task.placement.avoid or task.service_name in cache.avoided:
            for old in snapshot.tasks.in_slot(task.service_id, slot_key(task)):
                if old.revision_id != revision.id and old.node_id in snapshot.nodes and is_live(old):
                    updates.setdefault(task.service_id, _BlockedUpdate(task, revision.spec.task)).old.append(old)
    return [update for _, update in sorted(updates.items())]


def _blocking_tasks_by_node(snapshot: Snapshot, update: _BlockedUpdate, *, of: _BlockedUpdate) -> Iterator[list[Task]]:
    """Yields, node by node, the old tasks of `update` that block the new task of the update `of` through `--avoid`.

    Nodes that this new task could not use for another reason are left out."""
    for old in update.old:
        node = snapshot.nodes[old.node_id]
        is_avoided = old.service_name in tally_node(snapshot, node).conflicting_services(
            of.new.service_name, of.spec.placement.avoid
        )
        if is_avoided and is_blocked_only_by_revision(snapshot, of.new, of.spec, node, old.revision_id):
            yield [
                each
                for each in snapshot.tasks.on_node(node.id)
                if each.revision_id == old.revision_id and is_live(each)
            ]


def is_blocked_only_by_revision(snapshot: Snapshot, task: Task, spec: TaskSpec, node: Node, revision_id: str) -> bool:
    """Whether `task` does not fit on the node now, but would if the tasks of this revision were gone."""
    demand, location = all_node_requirements(snapshot, task.service_id, spec), locate_slot_data(snapshot, task, spec)
    only_node = task.node_id or (location.node_id if location and location.is_required else "")
    if only_node not in ("", node.id) or demand.why_node_is_unsuitable(node, Refusals()):
        return False
    is_refused = demand.why_node_has_no_room(tally_node(snapshot, node), task, Refusals()) is not None
    return is_refused and not demand.why_node_has_no_room(
        tally_node(snapshot, node, without=revision_id), task, Refusals()
    )

"""Finds the object that a user refers to by its id, its name, or the beginning of its id.

An exact id takes precedence over a name, and a name over the beginning of an id. If several objects match, the error lists
them.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.basics.ids import SHORT_ID_LENGTH
from swarm.basics.names import STACK_LABEL, some_of, task_name
from swarm.v1 import types_pb2

from orchestrator.core.store import Kind, Snapshot, kinds
from orchestrator.core.store.objects import StoreObject
from orchestrator.core.store.states import is_live
from orchestrator.core.store.tables import Table

MAX_LISTED = 5  # objects that the error about an ambiguous reference lists
REJOIN_MARGIN = 300.0  # seconds; a host may have joined again before its old node is marked as down
# The command that lists a kind, if it is not `KIND ls`.
_LISTED_BY = {
    "task": "service ps SERVICE",
    "login": "registry ls",
    "trust-rule": "trust ls",
    "volume-pattern": "volume ls",
}
_KINDS_IN_STACKS = ("service", "secret", "config")


def find[ObjectT: StoreObject](snapshot: Snapshot, kind: Kind[ObjectT], reference: str) -> ObjectT:
    """The object of this kind that `reference` means. Raises NotFound, InvalidArgument (ambiguous)."""
    table = snapshot.table(kind)
    return _find_unique(kind.name, reference, table, table.named(reference))


def find_node(snapshot: Snapshot, reference: str, *, to_remove: bool = False) -> types_pb2.Node:
    """The node that `reference` means. Raises NotFound, InvalidArgument (ambiguous).

    A host that left and joined again has two nodes with its name, and the old one is down. The name then means the new
    node, or the old one if `to_remove` is set.

    A host chooses its own name, and two rules keep it from posing as another node. First, the name stays ambiguous
    if the old node was still up more than REJOIN_MARGIN seconds after the new one joined. Second, if `reference` is both
    a name and the beginning of an id, the id wins, provided that `reference` has at least SHORT_ID_LENGTH characters."""
    named = snapshot.nodes.named(reference)
    if named and len(reference) >= SHORT_ID_LENGTH and snapshot.nodes.with_id_prefix(reference):
        named = ()
    down = [node for node in named if node.status.state == types_pb2.NODE_STATE_DOWN]
    fitting = down if to_remove else [node for node in named if node not in down]
    if len(fitting) == 1 and (to_remove or all(_old_was_down_within_rejoin_margin(fitting[0], old) for old in down)):
        named = tuple(fitting)
    return _find_unique("node", reference, snapshot.nodes, named)


def _old_was_down_within_rejoin_margin(new: types_pb2.Node, old: types_pb2.Node) -> bool:
    return seconds_of(new.meta.created_at) + REJOIN_MARGIN >= seconds_of(old.status.since)


def find_service(snapshot: Snapshot, reference: str) -> types_pb2.Service:
    return find(snapshot, kinds.SERVICE, reference)


def find_network(snapshot: Snapshot, reference: str) -> types_pb2.Network:
    return find(snapshot, kinds.NETWORK, reference)


def find_task(snapshot: Snapshot, reference: str) -> types_pb2.Task:
    """Finds a task by id or name. `web.1` means the current task of this slot. Raises what `find` raises."""
    return _find_unique("task", reference, snapshot.tasks, _tasks_named(snapshot, reference))


def find_service_or_task(snapshot: Snapshot, reference: str) -> types_pb2.Service | types_pb2.Task:
    """Finds a service, or else a task. Raises what `find` raises."""
    with suppress(NotFound):
        return find_service(snapshot, reference)
    with suppress(NotFound):
        return find_task(snapshot, reference)
    advice = _suggest_full_name(snapshot.services, reference) or (
        "`swarmctl service ls` lists the services, and `swarmctl ps --node NODE` the standalone containers"
    )
    raise NotFound(f'there is no service and no task "{reference}"; {advice}')


def name_of_task(task: types_pb2.Task) -> str:
    """The name by which users know a task: `web.1`, or `web.NODE_ID` for a global service."""
    return task_name(task.service_name, task.slot, task.node_id)


def _tasks_named(snapshot: Snapshot, reference: str) -> Sequence[types_pb2.Task]:
    service_name, dot, place = reference.rpartition(".")
    service = snapshot.services.by_name(service_name) if dot else None
    if service is None:
        return ()
    key = int(place) if place.isdecimal() else place
    tasks = snapshot.tasks.in_slot(service.id, (service.runs[-1].number, key) if service.runs else key)
    return (newest_task_preferring_live(tasks),) if tasks else ()


def _find_unique[ObjectT: StoreObject](
    kind: str, reference: str, table: Table[ObjectT], named: Sequence[ObjectT]
) -> ObjectT:
    if not reference:
        raise InvalidArgument(f"no {kind} was named; give its name or id")
    exact = table.get(reference)
    if exact is not None:
        return exact
    found = named or table.with_id_prefix(reference)
    if len(found) == 1:
        return found[0]
    if not found:
        listed_by = _LISTED_BY.get(kind, f"{kind} ls")
        advice = (
            _suggest_full_name(table if kind in _KINDS_IN_STACKS else (), reference)
            or f"`swarmctl {listed_by}` lists what is there"
        )
        raise NotFound(f'{kind} "{reference}" was not found; {advice}')
    ids = some_of(sorted(obj.id for obj in found), MAX_LISTED)
    raise InvalidArgument(
        f'{kind} "{reference}" is ambiguous: it could be {ids}; give the full id of the one that you mean'
    )


def _suggest_full_name(objects: Iterable[Any], key: str) -> str:
    """Suggests full names, such as `shop_web`, to a user who typed only `web`. Empty if no stack has such an object."""
    names = {obj.spec.name for obj in objects if obj.spec.name == f"{obj.spec.labels.get(STACK_LABEL, '')}_{key}"}
    return f"did you mean {' or '.join(sorted(names)[:MAX_LISTED])}?" if names else ""


def newest_task_preferring_live(tasks: Sequence[types_pb2.Task]) -> types_pb2.Task:
    """The task that represents a slot: its newest live task, else its newest. `tasks` are sorted, oldest first."""
    return next((task for task in reversed(tasks) if is_live(task)), tasks[-1])

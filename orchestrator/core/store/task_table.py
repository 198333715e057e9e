"""The table of tasks.

Tasks far outnumber other objects, so no caller should have to scan them all. The table finds tasks by slot and by address.
Every other index is a *tally*: a map from keys to numbers of tasks, for example the number of a node's tasks for each revision.
`_tally_entries` lists the counters that a task adds one to. When a task changes, the editor adjusts those counters.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any

from swarm.specs.storage.roles import DATABASE_PORTS, seen_ports
from swarm.v1.types_pb2 import (
    TASK_STATE_ASSIGNED,
    TASK_STATE_COMPLETE,
    TASK_STATE_FAILED,
    TASK_STATE_REJECTED,
    TASK_STATE_RUNNING,
    TASK_STATE_SHUTDOWN,
    Task,
    TaskState,
)

from orchestrator.core.store.maps import (
    EMPTY,
    LARGEST_DICT,
    Draft,
    FilteredMapping,
    finish_draft,
    iterate_interruptibly,
    open_draft,
)
from orchestrator.core.store.states import is_confirmed_stopped, is_healthy, is_wanted
from orchestrator.core.store.tables import Editor, Table, bare_address

# A slot number, or a node id for global services; for jobs with the run's number.
SlotKey = int | str | tuple[int, int | str]
type _Nested = Mapping[Any, Mapping[Any, Any]]
type _Entry = tuple[str, str, Hashable]  # the name of a tally, its owner, and a member
_MINUTE = 60


def slot_key(task: Task) -> SlotKey:
    """Identifies the task's place in its service: its slot, or its node if the service is global.

    Each run of a job has its own slots."""
    place = task.slot or task.node_id
    return (task.run, place) if task.run else place


def _tally_entries(task: Task) -> list[_Entry]:
    """The counters that the task adds one to.

    Each is given as the name of a tally, its owner and a key, for example `("node", node_id, task_id)`.
    """
    status, id_, node_id, revision_id = task.status, task.id, task.node_id, task.revision_id
    state, wanted = status.state, is_wanted(task)
    entries: list[_Entry] = [("revision", revision_id, id_)]
    entries += _tally_entries_of_ports_and_volumes(task)
    if node_id:
        entries.append(("node", node_id, id_))
    healthy = state == TASK_STATE_RUNNING and is_healthy(task)
    entries.append(("states", task.service_id, (state, task.desired_state, healthy)))
    if wanted and state != TASK_STATE_RUNNING and _has_problem(task):
        entries.append(("troubled", task.service_id, id_))
    if state < TASK_STATE_ASSIGNED:  # a task of a global service has a node id already, but holds nothing there
        if wanted:
            entries.append(("unplaced", "", id_))
    elif state < TASK_STATE_COMPLETE:
        entries.append(("load", node_id, (revision_id, wanted)))
        if task.host_ports or task.resources:
            entries.append(("claims", node_id, id_))
    elif state in (TASK_STATE_FAILED, TASK_STATE_REJECTED):
        entries.append(("failed", f"{revision_id}/{status.recorded_at.seconds // _MINUTE}", node_id))
    if wanted and state >= TASK_STATE_COMPLETE and not (task.run and state == TASK_STATE_COMPLETE):
        needs_more = bool(task.host_ports or task.sidecars)
        entries.append(("exited groups", node_id, (revision_id, needs_more)))
        entries.append(("exited", f"{node_id}/{revision_id}/{needs_more}", id_))
        entries.append(("exited on", task.service_id, node_id))
    return entries


def _tally_entries_of_ports_and_volumes(task: Task) -> Iterator[_Entry]:
    """The counters for the ports and the anonymous volumes that the task's agent has reported."""
    if task.status.open_ports:
        yield "listening", "", task.revision_id
    if task.status.anonymous_volumes:
        yield "anonymous", "", task.service_id
    for port in seen_ports(task) & DATABASE_PORTS:
        yield "database ports", task.service_id, port


def _has_problem(task: Task) -> bool:
    """Whether the task has an error, replaces a task that failed, or has a reason why it cannot be placed."""
    status = task.status
    return bool(status.error or task.consecutive_failures or (status.state < TASK_STATE_ASSIGNED and status.message))


def _slots_sorted_unless_huge_or_mixed(
    slots: Mapping[SlotKey, tuple[str, ...]],
) -> Iterable[tuple[SlotKey, tuple[str, ...]]]:
    """The slots sorted by key, so that all managers see the same order.

    They stay unsorted if their keys have different types, or if there are more than LARGEST_DICT of them: callers often read
    only the first few."""
    if len(slots) > LARGEST_DICT or len(set(map(type, slots))) > 1:
        return slots.items()
    return sorted(slots.items())


class TaskTable(Table[Task]):
    """Tasks, by service and slot, by node, by network and address, and by state."""

    __slots__ = ("_by_network", "_by_service", "_tallies")

    def __init__(
        self,
        objects: Mapping[str, Task] = EMPTY,
        by_service: _Nested = EMPTY,
        by_network: _Nested = EMPTY,
        tallies: _Nested = EMPTY,
    ) -> None:
        super().__init__(objects)
        self._by_service: Mapping[str, Mapping[SlotKey, tuple[str, ...]]] = by_service
        self._by_network: Mapping[str, Mapping[str, str]] = by_network
        self._tallies: Mapping[tuple[str, str], Mapping[Any, int]] = tallies

    def _tally(self, name: str, owner: str = "") -> Mapping[Any, int]:
        """The counters of the index `name` for one owner, such as a node or a service."""
        return self._tallies.get((name, owner), EMPTY)

    def _with_ids(self, ids: Iterable[str]) -> Iterator[Task]:
        return iterate_interruptibly(filter(None, map(self._objects.get, ids)))

    def of_service(self, service_id: str) -> Iterator[Task]:
        objects = self._objects
        return (
            objects[id_]
            for _, ids in _slots_sorted_unless_huge_or_mixed(self._by_service.get(service_id, EMPTY))
            for id_ in ids
        )

    def slot_keys(self, service_id: str) -> Iterable[SlotKey]:
        """The slots in which the service has tasks. For a global service these are node ids."""
        # Slots are usually numbered with few gaps, and a trie finds a key three times as fast as it lists one.
        slots = self._by_service.get(service_id, EMPTY)
        numbers = list(islice(filter(slots.__contains__, range(1, 2 * len(slots) + 1)), len(slots)))
        return numbers if len(numbers) == len(slots) else iterate_interruptibly(slots)

    def slots(
        self, service_id: str, keys: Iterable[SlotKey] | None = None
    ) -> Iterator[tuple[SlotKey, tuple[Task, ...]]]:
        """Each slot of a service (or node, if it is global) with its tasks, oldest first. With `keys`, only these slots."""
        slots, find = self._by_service.get(service_id, EMPTY), self._objects.__getitem__
        for key, ids in (
            _slots_sorted_unless_huge_or_mixed(slots) if keys is None else ((key, slots.get(key)) for key in keys)
        ):
            if ids:
                yield key, tuple(map(find, ids))

    def in_slot(self, service_id: str, key: SlotKey) -> tuple[Task, ...]:
        """The tasks of one slot, oldest first."""
        return tuple(map(self._objects.__getitem__, self._by_service.get(service_id, EMPTY).get(key, ())))

    def service_ids(self) -> Iterable[str]:
        """The ids of the services that have tasks, including removed services."""
        return self._by_service.keys()

    def on_node(self, node_id: str) -> Iterator[Task]:
        return self._with_ids(self._tally("node", node_id))

    def node_ids(self) -> Iterable[str]:
        """The ids of the nodes that have tasks, including removed nodes."""
        return [owner for name, owner in self._tallies if name == "node"]

    def count_resource_holders_by_revision(self, node_id: str) -> Mapping[tuple[str, bool], int]:
        """How many tasks hold reservations on the node, by revision id and by whether they should keep running."""
        return self._tally("load", node_id)

    def with_ports_or_generic_resources(self, node_id: str) -> Iterator[Task]:
        """The tasks that hold host ports or generic resources of the node."""
        return self._with_ids(self._tally("claims", node_id))

    def groups_of_exited_tasks(self, node_id: str) -> Iterable[tuple[str, bool]]:
        """The distinct `(revision_id, needs_more)` pairs of the node's tasks that have exited and are not marked for shutdown.

        `needs_more` is True for tasks with host ports or sidecars, which need more than the revision's reservations.
        Completed tasks of jobs are left out."""
        return self._tally("exited groups", node_id)

    def in_exited_group(self, node_id: str, revision_id: str, needs_more: bool) -> Iterator[Task]:
        """The node's exited tasks in one of the groups that `groups_of_exited_tasks` returns."""
        return self._with_ids(self._tally("exited", f"{node_id}/{revision_id}/{needs_more}"))

    def node_ids_with_exited_tasks(self, service_id: str) -> Iterable[str]:
        """The ids of the nodes with tasks of the service that have exited and are not marked for shutdown.

        Completed tasks of jobs are left out."""
        return self._tally("exited on", service_id)

    def count_by_state(self, service_id: str) -> Mapping[tuple[TaskState.ValueType, TaskState.ValueType, bool], int]:
        """How many tasks a service has, by observed state, desired state, and whether they are healthy."""
        return self._tally("states", service_id)

    def count_of_service(self, service_id: str) -> int:
        return sum(self.count_by_state(service_id).values())

    def has_wanted_task(self, service_id: str) -> bool:
        """Whether the service has a task that is not marked for shutdown."""
        return any(desired < TASK_STATE_SHUTDOWN for _, desired, _ in self.count_by_state(service_id))

    def of_revision(self, revision_id: str) -> Iterator[Task]:
        return self._with_ids(self._tally("revision", revision_id))

    def has_task_of_revision(self, revision_id: str) -> bool:
        return bool(self._tally("revision", revision_id))

    def has_task_with_open_port(self, revision_id: str) -> bool:
        """Whether a task of the revision has reported an open port."""
        return revision_id in self._tally("listening")

    def has_task_with_anonymous_volume(self, service_id: str) -> bool:
        """Whether a task of the service has reported an anonymous volume."""
        return service_id in self._tally("anonymous")

    def database_ports(self, service_id: str) -> Iterable[int]:
        """The standard database ports that the service's tasks have opened, or that their image exposes."""
        return self._tally("database ports", service_id)

    def count_running_and_healthy(self, service_id: str) -> tuple[int, int]:
        """How many tasks of the service are running and not marked for shutdown, and how many of these are healthy."""
        running = all_healthy = 0
        for (state, desired, healthy), count in self.count_by_state(service_id).items():
            if state == TASK_STATE_RUNNING and desired < TASK_STATE_SHUTDOWN:
                running += count
                all_healthy += count * healthy
        return running, all_healthy

    def count_serving(self, service_id: str) -> int:
        """How many tasks of the service get traffic: they are running, healthy, and not marked for shutdown."""
        return self.count_by_state(service_id).get((TASK_STATE_RUNNING, TASK_STATE_RUNNING, True), 0)

    def has_completed_task(self, service_id: str) -> bool:
        return any(state == TASK_STATE_COMPLETE for state, _, _ in self.count_by_state(service_id))

    def not_running_with_problems(self, service_id: str) -> Iterator[Task]:
        """The service's tasks that are neither running nor marked for shutdown, and that have a problem.

        Each has an error, cannot be placed, or replaces a task that failed."""
        return self._with_ids(self._tally("troubled", service_id))

    def count_failures_by_node(self, revision_id: str, since: float, until: float) -> Counter[str]:
        """How many tasks of the revision became FAILED or REJECTED between two wall-clock times, by node id.

        The period is widened to whole minutes."""
        found = Counter[str]()
        for minute in range(int(since // _MINUTE), int(until // _MINUTE) + 1):
            found.update(dict(self._tally("failed", f"{revision_id}/{minute}")))
        return found

    def unplaced(self) -> Iterator[Task]:
        """The tasks that are neither ASSIGNED yet nor marked for shutdown: the work of allocator and scheduler."""
        return self._with_ids(self._tally("unplaced"))

    def unplaced_count(self) -> int:
        return len(self._tally("unplaced"))

    def on_network(self, network_id: str) -> Iterator[Task]:
        """The tasks that hold an address of the network."""
        return self._with_ids(self.addresses(network_id).values())

    def addresses(self, network_id: str) -> Mapping[str, str]:
        """Maps each address (without prefix length) to the task that holds it. Tasks hold theirs until confirmed stopped."""
        return self._by_network.get(network_id, EMPTY)

    def only(self, keep: Callable[[Task], object]) -> TaskTable:
        """A table for reading, with only the tasks that `keep` accepts.

        `keep` must return the same result for all tasks of a service. Counts and `addresses` still include the other tasks."""
        by_service = FilteredMapping(self._by_service, lambda slots: keep(self._objects[next(iter(slots.values()))[0]]))
        return TaskTable(FilteredMapping(self._objects, keep), by_service, self._by_network, self._tallies)

    def edit(self) -> TaskEditor:
        return TaskEditor(self)


class _NestedDraft(dict[Any, Draft[Any, Any]]):
    """A draft of a map of maps. An inner map is copied only when it is first used, because a log entry changes only a few."""

    def __init__(self, nested: _Nested) -> None:
        self._nested = nested

    def __missing__(self, key: Hashable) -> Draft[Any, Any]:
        inner = self[key] = open_draft(self._nested.get(key, EMPTY))
        return inner

    def finish(self) -> _Nested:
        if not self:
            return self._nested
        outer = open_draft(self._nested)
        for key, draft in self.items():
            if inner := finish_draft(draft):
                outer[key] = inner
            elif key in self._nested:
                del outer[key]
        return finish_draft(outer)


class TaskEditor(Editor[Task]):
    """Collects changes of the task table, and updates its indexes by slot and by address, and its tallies."""

    def __init__(self, table: TaskTable) -> None:
        super().__init__(table)
        self._by_service = _NestedDraft(table._by_service)
        self._by_network = _NestedDraft(table._by_network)
        self._tallies = _NestedDraft(table._tallies)
        self._steps: dict[_Entry, int] = {}  # by how much each count changes

    def address_holder(self, network_id: str, address: str) -> str:
        """The id of the task that holds an address of a network. Empty if the address is free."""
        return self._by_network[network_id].get(address) or ""

    def _reindex(self, old: Task | None, new: Task | None, id_: str) -> None:
        if old is None or new is None or (old.service_id, slot_key(old)) != (new.service_id, slot_key(new)):
            self._update_slot_index(old, new, id_)
        steps = self._steps
        for task, step in ((old, -1), (new, 1)):
            if task is not None:
                for entry in _tally_entries(task):
                    steps[entry] = steps.get(entry, 0) + step
        held, holds = _held_addresses(old), _held_addresses(new)
        if held != holds:
            for network_id, address in held - holds:
                if self.address_holder(network_id, address) == id_:
                    del self._by_network[network_id][address]
            for network_id, address in holds - held:
                self._by_network[network_id][address] = id_

    def _update_slot_index(self, old: Task | None, new: Task | None, id_: str) -> None:
        if old is not None:
            slots, key = self._by_service[old.service_id], slot_key(old)
            if remaining := tuple(other for other in slots.get(key) or () if other != id_):
                slots[key] = remaining
            else:
                del slots[key]
        if new is not None:
            slots, key = self._by_service[new.service_id], slot_key(new)
            slots[key] = (*(slots.get(key) or ()), id_)

    def finish(self) -> TaskTable:
        for (name, owner, member), step in self._steps.items():
            if step:
                tally = self._tallies[name, owner]
                if count := (tally.get(member) or 0) + step:
                    tally[member] = count
                else:
                    del tally[member]
        indexes = self._by_service.finish(), self._by_network.finish(), self._tallies.finish()
        return TaskTable(finish_draft(self._objects), *indexes)


def _held_addresses(task: Task | None) -> set[tuple[str, str]]:
    """The networks and addresses that the task holds. It holds them until it is confirmed stopped."""
    if task is None or not task.attachments or is_confirmed_stopped(task):
        return set()
    return {(attachment.network_id, bare_address(attachment.address)) for attachment in task.attachments}

"""Chooses the nodes that hold the copies of a volume.

A copy should survive the failure that takes its volume's primary node down. So the primary node and the nodes with
copies have different values of the label `zone` if possible. The nodes with copies should also be able to run the tasks that
use the volume. The volumes of a *copy set*, which are copied at one moment and fail over together, get their copies on the
same nodes. When a copy moves, the old node keeps it until enough other nodes have complete copies.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.names import DISK_FULL
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, NODE_STATE_READY, Node, Service, Volume

from orchestrator.core.queries.node_filters import NodeRequirements, Refusals, all_node_requirements
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import zone_of
from orchestrator.core.volumes.primary_nodes import (
    complete_copies_of,
    services_that_may_use,
    services_using_volume,
    volumes_needed_together,
)

DOWN_GRACE_PERIOD = 600.0  # seconds that a node with a copy may be down before another node gets one


class ChosenCopyNodes(NamedTuple):
    nodes: Sequence[str]
    wake_at: float | None = None  # when to choose again even if nothing changes


class RequirementsCache:
    """Caches what the tasks of each volume require of a node. Keep it for one round of the control loop.

    Choosing nodes for one volume needs the requirements of all volumes in its copy set, and there may be a thousand. So
    they are computed once, and then looked up by id."""

    def __init__(self) -> None:
        self._of_service: dict[str, NodeRequirements] = {}  # by id
        self._together: dict[str, list[set[str]]] = {}  # the `volumes_needed_together` by the id of the service
        self._unfit: dict[str, frozenset[str]] = {}  # by the volume's id
        self._sort_keys: dict[str, tuple[int, bool, str]] = {}  # likewise

    def of_services_using(self, snapshot: Snapshot, volume: Volume) -> Sequence[NodeRequirements]:
        """What each service that uses the volume requires of a node, such as its constraints and platform."""
        users, known = list(services_using_volume(snapshot, volume)), self._of_service
        known |= {each.id: requirements_for_copy_node(snapshot, each) for each in users if each.id not in known}
        return [known[each.id] for each in users]

    def nodes_unsuitable_for_rest_of_copy_set(self, snapshot: Snapshot, volume: Volume) -> set[str]:
        """The ids of the nodes that cannot run the tasks of some other volume that fails over together with this one."""
        others = _other_ids_in_copy_set(snapshot, volume)
        for id_ in others.difference(self._unfit):
            demands = self.of_services_using(snapshot, snapshot.volumes[id_])
            self._unfit[id_] = frozenset(
                node.id for node in snapshot.nodes if not meets_task_requirements(node, demands)
            )
        return set().union(*set(map(self._unfit.__getitem__, others)))

    def copy_nodes_of_leading_volume(self, snapshot: Snapshot, volume: Volume) -> set[str]:
        """The ids of the nodes that this volume's copies should prefer, so that its copy set stays together.

        These are the nodes with copies of the set's *leading* volume, the one with the most copies. The result is empty
        for that volume itself."""
        others = _other_ids_in_copy_set(snapshot, volume)
        self._sort_keys |= {
            id_: _leading_volume_sort_key(snapshot.volumes[id_]) for id_ in others.difference(self._sort_keys)
        }
        *_, first = min([_leading_volume_sort_key(volume), *map(self._sort_keys.__getitem__, others)])
        return set() if first == volume.id else {copy.node_id for copy in snapshot.volumes[first].copies}

    def ids_of_volumes_mounted_with(self, snapshot: Snapshot, volume: Volume) -> set[str]:
        """The ids of the other volumes that tasks need together with this one."""
        found: set[str] = set()
        for service in services_that_may_use(snapshot, volume.spec.name):
            if service.id not in self._together:
                self._together[service.id] = [
                    {one.id for one in each} for each in volumes_needed_together(snapshot, service)
                ]
            found.update(*(ids for ids in self._together[service.id] if volume.id in ids))
        return found - {volume.id}


def _other_ids_in_copy_set(snapshot: Snapshot, volume: Volume) -> set[str]:
    return set(snapshot.volumes.ids_in_copy_set(volume.copy_set)) - {volume.id}


def _leading_volume_sort_key(volume: Volume) -> tuple[int, bool, str]:
    return -volume.spec.copies.count, not volume.copies, volume.id


def choose_copy_nodes(
    snapshot: Snapshot, volume: Volume, now: float, known: RequirementsCache | None = None
) -> ChosenCopyNodes:
    """The nodes that should hold copies of the volume. `now` is the wall-clock time."""
    wanted, primary = volume.spec.copies.count, volume.home.node_id
    present = [copy.node_id for copy in volume.copies if copy.node_id in snapshot.nodes and copy.node_id != primary]
    copies = complete_copies_of(snapshot, volume)
    complete = {copy.node.id for copy in copies if copy.held.generation == volume.home.generation}
    choice = _CopyNodeChooser(snapshot, volume, present, known or RequirementsCache())
    chosen = choice.kept_and_new_nodes(choice.nodes_to_keep(complete, now))
    if len(complete.intersection(chosen)) < wanted:  # the old copies stay until the new ones are complete
        chosen += [copy.node.id for copy in copies if copy.node.id in present and copy.node.id not in chosen]
    returns = (copy_node_awaited_until(snapshot.nodes[node_id]) for node_id in present)
    return ChosenCopyNodes(sorted(chosen), min((at for at in returns if now < at < float("inf")), default=None))


class _CopyNodeChooser:
    """Chooses the nodes for the copies of one volume. `present` has the ids of the nodes that were chosen last time."""

    def __init__(self, snapshot: Snapshot, volume: Volume, present: Sequence[str], known: RequirementsCache) -> None:
        self._snapshot, self._volume, self._present, self._known = snapshot, volume, present, known
        self._wanted = volume.spec.copies.count
        self._demands = known.of_services_using(snapshot, volume) if self._wanted else ()
        self._followed = known.copy_nodes_of_leading_volume(snapshot, volume)

    def nodes_to_keep(self, complete: Collection[str], now: float) -> list[str]:
        """The ids of the nodes that keep their copies. If there are too many, `complete` copies are preferred."""
        nodes = (self._snapshot.nodes[node_id] for node_id in self._present)
        good = [
            node
            for node in nodes
            if node.spec.availability != AVAILABILITY_DRAIN and copy_node_awaited_until(node) > now
        ]
        good.sort(
            key=lambda node: (
                self._is_up_but_unable_to_run_tasks(node),
                node.id not in self._followed,
                node.id not in complete,
            )
        )
        good = good[: self._wanted]
        if good and self._should_copy_go_to_another_node(good[-1]):
            good.pop()
        return [node.id for node in good]

    def kept_and_new_nodes(self, kept: Sequence[str]) -> list[str]:
        """The `kept` nodes, and the best new ones until the volume has enough copies."""
        chosen = list(kept)
        ranked = self._ranked_new_nodes() if len(chosen) < self._wanted else []
        while len(chosen) < self._wanted and ranked:
            holders = map(self._snapshot.nodes.get, (self._volume.home.node_id, *chosen))
            taken = set(filter(None, map(zone_of, holders)))
            best = min(ranked, key=partial(self._drawbacks_of_node, taken))  # the first of the best
            ranked.remove(best)
            chosen.append(best.id)
        return chosen

    def _drawbacks_of_node(self, taken_zones: Collection[str], node: Node) -> tuple[bool, ...]:
        return (
            not meets_task_requirements(node, self._demands),
            node.id not in self._followed,
            zone_of(node) in taken_zones,
        )

    def _is_up_but_unable_to_run_tasks(self, node: Node) -> bool:
        """Whether the node is up, but cannot run the volume's tasks."""
        return copy_node_awaited_until(node) == float("inf") and not meets_task_requirements(node, self._demands)

    def _should_copy_go_to_another_node(self, node: Node) -> bool:
        """Whether another node should get this node's copy.

        It should if only the other node can run the volume's tasks, or if only the other node has a copy of the copy
        set's leading volume (`copy_nodes_of_leading_volume`) and can run the tasks too."""
        if self._is_up_but_unable_to_run_tasks(node):
            return any(meets_task_requirements(other, self._demands) for other in self._ranked_new_nodes())
        if self._followed and node.id not in self._followed:
            return any(
                other.id in self._followed and meets_task_requirements(other, self._demands)
                for other in self._ranked_new_nodes()
            )
        return False

    def _ranked_new_nodes(self) -> list[Node]:
        return rank_copy_nodes(self._snapshot, self._volume, {self._volume.home.node_id, *self._present}, self._known)


def rank_copy_nodes(
    snapshot: Snapshot, volume: Volume, without: Collection[str], known: RequirementsCache | None = None
) -> list[Node]:
    """The nodes that can receive the volume, best first.

    The best nodes can run its tasks and those of its copy set, hold copies of the tasks' other volumes, and have the
    fewest copies."""
    known = known or RequirementsCache()
    demands, unfit_for_set = (
        known.of_services_using(snapshot, volume),
        known.nodes_unsuitable_for_rest_of_copy_set(snapshot, volume),
    )
    together, copies_on = known.ids_of_volumes_mounted_with(snapshot, volume), snapshot.volumes.ids_with_copy_on
    nodes = [node for node in snapshot.nodes if node.id not in without and can_receive_volume(node)]
    nodes.sort(key=lambda node: (together.isdisjoint(copies_on(node.id)), len(copies_on(node.id)), node.id))
    return sorted(nodes, key=lambda node: (not meets_task_requirements(node, demands), node.id in unfit_for_set))


def volumes_mounted_with(snapshot: Snapshot, volume: Volume) -> Sequence[Volume]:
    """The other volumes of the services that use this one. A task needs them all on one node."""
    return [snapshot.volumes[id_] for id_ in sorted(RequirementsCache().ids_of_volumes_mounted_with(snapshot, volume))]


def can_receive_volume(node: Node | None) -> bool:
    """Whether the node can receive a copy or a moved volume: it is ready and not drained, and its disk is not full."""
    return (
        node is not None
        and node.status.state == NODE_STATE_READY
        and node.spec.availability != AVAILABILITY_DRAIN
        and not any(problem.kind == DISK_FULL for problem in node.description.problems)
    )


def requirements_of_services_using(snapshot: Snapshot, volume: Volume) -> Sequence[NodeRequirements]:
    return RequirementsCache().of_services_using(snapshot, volume)


def requirements_for_copy_node(snapshot: Snapshot, service: Service) -> NodeRequirements:
    """What the service's tasks need from a node that holds a copy.

    Network encryption keys and plugins are left out: a node lacks those for a moment after it starts, which must not move
    its copies."""
    return replace(all_node_requirements(snapshot, service.id, service.spec.task), key=None, plugins=())


def meets_task_requirements(node: Node, demands: Sequence[NodeRequirements]) -> bool:
    """Whether the constraints and the platform of the tasks allow the node."""
    return not any(demand.why_node_is_unsuitable(node, Refusals(), has_data=True) for demand in demands)


def copy_node_awaited_until(node: Node) -> float:
    """Until when a node that is down may come back and keep its copy. Infinite if it is up."""
    return float("inf") if node.status.state == NODE_STATE_READY else seconds_of(node.status.since) + DOWN_GRACE_PERIOD

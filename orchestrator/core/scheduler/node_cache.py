"""The scheduler's cache between steps, so that placing a task need not look at every node.

It holds each node's *tally*, the count of its tasks and free resources, and the most recently used rankings of nodes
(`SpreadTree`). If a node or one of its tasks changes, the next step counts this node again. A ranking is updated when it is
next used. With an empty cache, the scheduler makes the same decisions, only more slowly.

Services with few tasks and the same placement settings share a `SpreadTree`, because only the few nodes that have their
tasks rank differently.
"""

from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from swarm.v1.types_pb2 import GenericResource

from orchestrator.core.queries.claims import SlotResourceClaim
from orchestrator.core.queries.node_filters import NodeRequirements, Refusals
from orchestrator.core.queries.tallies import NodeTally, tally_node
from orchestrator.core.scheduler.spread import PlacementRequest, SpreadTree
from orchestrator.core.store import Change, Create, Snapshot, Update, kinds
from orchestrator.core.store.changes import key_of_change
from orchestrator.core.store.faults import STRICT, Faults

MAX_TREES = 32  # a tree of 3,000 nodes takes 1 MiB
SMALL = 1 / 8  # of all nodes; a service with tasks on more has a tree of its own
STEP = "the scheduler"


class HeldReservation(NamedTuple):
    """A reservation that is subtracted from a node's free resources at present, and the devices that it holds."""

    claim: SlotResourceClaim
    devices: list[GenericResource]


class NodeCache:
    """Caches each node's tasks and free resources, and the rankings of nodes, between steps of the scheduler."""

    def __init__(self, small: float = SMALL) -> None:
        self.small = small
        self.tallies: dict[str, NodeTally] = {}
        self.explanations: dict[Hashable, str] = {}  # why no node is suitable; valid until a tally changes
        self._touched: set[str] = set()
        self._nodes_of: dict[str, set[str]] = {}  # service → the nodes with its live tasks
        self.avoided: set[str] = set()  # the names of services that placed tasks avoid or avoided
        # Each with the nodes that have changed since. The tree that was used last comes last.
        self._trees: dict[Hashable, tuple[SpreadTree, set[str]]] = {}

    def touch(self, node_id: str) -> None:
        """Marks a node to be counted again, because it or one of its tasks has changed."""
        self._touched.add(node_id)

    def touch_nodes_with_exited_tasks(self, snapshot: Snapshot, service_id: str) -> None:
        """Marks the nodes with exited tasks of a changed service to be counted again.

        The service's spec decides whether an exited task's resources stay reserved for its successor."""
        self._touched.update(snapshot.tasks.node_ids_with_exited_tasks(service_id))

    def touch_nodes_affected_by_changes(self, snapshot: Snapshot, changes: Iterable[Change]) -> None:
        """Marks nodes to be counted again if these uncommitted changes affect them. `snapshot` does not contain the changes.

        Changes of type `Create` or `Update` to a task are ignored."""
        for change in changes:
            kind, id_ = key_of_change(change)
            if kind is kinds.SERVICE:
                self.touch_nodes_with_exited_tasks(snapshot, id_)
            elif kind is kinds.TASK and not isinstance(change, Create | Update) and id_ in snapshot.tasks:
                self.touch(snapshot.tasks[id_].node_id)  # a task that stops counts less

    def estimate_recount_size(self, snapshot: Snapshot) -> int:
        """Roughly how much work it is to count the changed nodes again. Similar tasks on one node are one unit of work."""
        return sum(
            len(snapshot.tasks.count_resource_holders_by_revision(node_id))
            for node_id in self._node_ids_to_recount(snapshot)
        )

    def _node_ids_to_recount(self, snapshot: Snapshot) -> Iterable[str]:
        return self._touched if self.tallies else snapshot.nodes.ids()

    def recount_changed_nodes(self, snapshot: Snapshot, faults: Faults = STRICT) -> None:
        """Counts the tasks and free resources of each changed node again. A node that cannot be counted gets no
        tasks."""
        for node_id in self._node_ids_to_recount(snapshot):
            node, old = snapshot.nodes.get(node_id), self.tallies.get(node_id)
            new = None
            with faults.guard(STEP, kinds.NODE, node_id):
                new = None if node is None else tally_node(snapshot, node)
            if new == old:
                continue
            if old is not None:
                for service_id in self.tallies.pop(node_id).by_service:
                    self._nodes_of[service_id].remove(node_id)
                    if not self._nodes_of[service_id]:
                        del self._nodes_of[service_id]
            if new is not None:
                self.tallies[node_id] = new
            self.record_tally_change(node_id, *(new.by_service if new is not None else ()))
        self._touched = set()

    @contextmanager
    def recount_on_error(self) -> Iterator[None]:
        """Makes the next step count all nodes again if the block raises an exception.

        The tallies may otherwise include tasks whose assignment the exception has discarded."""
        try:
            yield
        except Exception:
            self._trees.clear()
            self._touched.update(self.tallies)
            raise

    def record_tally_change(self, node_id: str, *service_ids: str) -> None:
        """Records that the node's tasks or free resources have changed, and that it now has tasks of these services."""
        self.explanations.clear()
        if node_id in self.tallies:
            self.avoided.update(self.tallies[node_id].avoided)
        for service_id in service_ids:
            self._nodes_of.setdefault(service_id, set()).add(node_id)
        for _, outdated in self._trees.values():
            outdated.add(node_id)

    def try_reserve_claim(self, claim: SlotResourceClaim) -> HeldReservation | None:
        """Subtracts a reservation from its node's free resources. Returns None if the node is gone or lacks them."""
        found = self.tallies.get(claim.task.node_id)
        if found is None or (devices := found.reserve_claim(claim)) is None:
            return None
        self.record_tally_change(found.node.id)
        return HeldReservation(claim, devices)

    def release_reservation(self, hold: HeldReservation) -> None:
        node_id = hold.claim.task.node_id
        self.tallies[node_id].release_claim(hold.claim, hold.devices)
        self.record_tally_change(node_id)

    @contextmanager
    def claims_reserved_temporarily(self, claims: Iterable[SlotResourceClaim]) -> Iterator[None]:
        """Subtracts these reservations from their nodes' free resources for the duration of the `with` block."""
        held = list(filter(None, map(self.try_reserve_claim, claims)))
        try:
            yield
        finally:
            for hold in held:
                self.release_reservation(hold)

    def rerank_node(self, found: NodeTally) -> None:
        """Updates a changed node's position in the ranking of nodes that was used last."""
        tree, outdated = next(reversed(self._trees.values()))
        tree.rank_node(found)
        outdated.discard(found.node.id)

    def nodes_with_service(self, service_id: str) -> list[NodeTally]:
        """The nodes with live tasks of the service."""
        return [self.tallies[node_id] for node_id in self._nodes_of.get(service_id, ())]

    def ranked_nodes(self, request: PlacementRequest, demand: NodeRequirements) -> SpreadTree:
        """The nodes that meet `demand`, ranked for the tasks of `request`. The result is valid until the next call."""
        revision = request.revision
        is_small = len(self._nodes_of.get(revision.service_id, ())) <= self.small * len(self.tallies)
        shares = is_small and revision.spec.name not in self.avoided
        owner = revision.spec.task.placement.SerializeToString(), "" if shares else revision.id
        key = owner, request.companions, demand.suitability_cache_key
        known = self._trees.pop(key, None)
        tree, outdated = self._trees[key] = known or (SpreadTree(request), set(self.tallies))
        if len(self._trees) > MAX_TREES:
            del self._trees[next(iter(self._trees))]
        before, tree.request = tree.request, request
        outdated.update(node_id for node_id, _ in before.avoided.items() ^ request.avoided.items())
        if (before.revision, before.ports) != (revision, request.ports):  # sidecars may change what a revision needs
            outdated.update(
                tree.refused, *(self._nodes_of.get(each.revision.service_id, ()) for each in (before, request))
            )
        unread = Refusals()
        for node_id in outdated:
            found = self.tallies.get(node_id)
            if found is None or demand.why_node_is_unsuitable(found.node, unread):
                tree.remove(node_id)
            else:
                tree.rank_node(found)
        outdated.clear()
        return tree

"""Chooses nodes for tasks that are not tied to a node by their data.

Tasks spread over the suitable nodes (`spread`). The *members* of a *quorum*, tasks that need a majority to work as in etcd,
prefer nodes and zones without other members (`members`). A *sidecar* runs beside a task of another service. Usually the two
are placed together, as a *pod*. A sidecar that is in no pod goes to a node that already has a task of the other service.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from sys import maxsize

from swarm.specs.networking.ports import PortKey, port_keys
from swarm.v1.types_pb2 import (
    TASK_CAUSE_NO_SUITABLE_NODE,
    Service,
    Task,
)

from orchestrator.core.queries.node_filters import Refusals, explain_no_suitable_node
from orchestrator.core.queries.quorums import member_id
from orchestrator.core.queries.tallies import NodeTally
from orchestrator.core.scheduler.assignment import Assigner
from orchestrator.core.scheduler.members import QuorumMemberCounts
from orchestrator.core.scheduler.preemption import tasks_to_preempt
from orchestrator.core.scheduler.spread import (
    PlacementRequest,
    SpreadTree,
    node_where_slot_keeps_failing,
    nodes_with_repeated_failures,
)
from orchestrator.core.store import Change
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.volumes.companions import Companions


@dataclass
class Placement:
    """Chooses among all nodes for the tasks of one revision."""

    assigner: Assigner
    sharing: Companions
    closed: Collection[str]  # the ids of the isolated nodes on which its tasks would wait

    def __post_init__(self) -> None:
        self.snapshot, self.revision, self.cache = self.assigner.snapshot, self.assigner.revision, self.assigner.cache
        self.tallies, self.demand = self.assigner.tallies, self.assigner.demand

    def place_anywhere(self, tasks: Iterable[Task]) -> Iterable[Change]:
        """Assigns each task to the best node that can run it, or lets it wait."""
        for ports, alike in groupby(tasks, key=lambda task: tuple(port_keys(task.host_ports))):
            yield from self._place_with_same_ports(list(alike), ports)

    def place_sidecar_beside(self, task: Task, partner: Service) -> Iterable[Change]:
        """Assigns a sidecar that is not part of a pod to a node that runs the service `partner`.

        It prefers the node where the most tasks of `partner` lack this sidecar."""

        def rank(found: NodeTally) -> tuple[int, str]:
            return found.by_revision.get(self.revision.id, 0) - found.by_service[partner.id], found.node.id

        refusals = Refusals()
        for found in sorted(self.cache.nodes_with_service(partner.id), key=rank):
            if (assigned := self.assigner.try_assign_to_node(task, found, refusals)) is not None:
                return [assigned]
        why = (
            explain_no_suitable_node(refusals, self.demand)
            if refusals.counts
            else "that service has no task on any node"
        )
        return self.assigner.leave_pending(task, Waiting(f"must run beside a task of {partner.spec.name}; {why}"))

    def _place_with_same_ports(self, tasks: Sequence[Task], ports: tuple[PortKey, ...]) -> Iterable[Change]:
        """Assigns each task to the best node, or lets it wait. The tasks need the same host ports, and no particular node."""
        demand, unread, why_not = self.demand, Refusals(), self.cache.explanations
        retries = any(task.consecutive_failures for task in tasks)
        avoided = nodes_with_repeated_failures(self.snapshot, self.revision, self.assigner.now) if retries else {}
        avoided |= dict.fromkeys(self.closed, maxsize)  # a worker of the original is better than a wait
        tree = self.cache.ranked_nodes(PlacementRequest(self.revision, avoided, self.sharing, ports), demand)
        for task in tasks:
            if self.assigner.places and (assigned := self._place_quorum_member(task, tree.request)) is not None:
                yield assigned
                continue
            found = tree.best_node(
                lambda each: demand.why_node_has_no_room(each, tasks[0], unread) is not None,
                last_resort=node_where_slot_keeps_failing(self.snapshot, task),
            )
            if found is not None:
                yield self.assigner.assign(task, found)
                self.cache.rerank_node(found)
                continue
            assigned = self.assigner.assign_as_successor(
                task, lambda each: not demand.why_node_is_unsuitable(each.node, unread)
            )
            if assigned is not None:
                yield assigned
            else:
                if task is tasks[-1]:  # once for the group; later steps make room for the others
                    self.assigner.displaced.update(tasks_to_preempt(self.snapshot, task, demand, self.tallies.values()))
                key = self.revision.id, tuple(task.sidecars), ports, demand.version, demand.key
                if key not in why_not:
                    why_not[key] = self._why_no_node_fits(task)
                yield from self.assigner.leave_pending(task, Waiting(why_not[key], TASK_CAUSE_NO_SUITABLE_NODE))

    def _place_quorum_member(self, task: Task, request: PlacementRequest) -> Change | None:
        """Assigns a quorum's member to the best of the nodes with the fewest other members. None if it fits nowhere."""
        crowds, unread = QuorumMemberCounts(self.snapshot, self.assigner.places, [member_id(task)]), Refusals()
        tree, last_resort = SpreadTree(request), node_where_slot_keeps_failing(self.snapshot, task)
        suitable = [each for each in self.tallies.values() if not self.demand.why_node_is_unsuitable(each.node, unread)]
        ranks = {
            each.node.id: (each.node.id == last_resort, crowds.count_on_node_and_in_zone(each.node))
            for each in suitable
        }
        for rank in sorted(set(ranks.values())):
            alike = {node_id for node_id, each in ranks.items() if each == rank}
            for each in suitable:
                tree.rank_node(each)
            if found := tree.best_node(partial(self._is_node_excluded_or_full, task, alike)):
                return self.assigner.assign(task, found)
            if assigned := self.assigner.assign_as_successor(task, partial(_is_node_among, alike)):
                return assigned
        return None

    def _is_node_excluded_or_full(self, task: Task, allowed: Collection[str], found: NodeTally) -> bool:
        return (
            not _is_node_among(allowed, found) or self.demand.why_node_has_no_room(found, task, Refusals()) is not None
        )

    def _why_no_node_fits(self, task: Task) -> str:
        """Why no node can run the task."""
        refusals = Refusals()
        for _, found in sorted(self.tallies.items()):
            if reason := self.demand.why_node_is_unsuitable(found.node, refusals) or self.demand.why_node_has_no_room(
                found, task, refusals
            ):
                refusals.add(reason)
        return explain_no_suitable_node(refusals, self.demand)


def _is_node_among(node_ids: Collection[str], found: NodeTally) -> bool:
    return found.node.id in node_ids

"""Chooses the best of the suitable nodes, so that tasks spread evenly.

The nodes form a tree with one level for each placement preference, and a heap of nodes at each leaf. At each level, a task
goes to the branch with the fewest tasks of its service. In the leaf, it goes to the node with the fewest tasks of its
revision, then of its service, then of all services. The revision comes first because a rolling update soon stops the tasks of
the old revision.

Nodes that run other services with the same volumes come first, because the data is there.

Nodes on which the revision keeps failing come last. Otherwise a broken node would attract all tasks: they end there at once,
so the node always looks empty.

Choosing a node costs O(branches + log nodes), and so does a change of one node.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.clock import seconds_of
from swarm.specs.constraints import attribute
from swarm.specs.ports import PortKey
from swarm.v1.types_pb2 import ServiceRevision

from orchestrator.scheduler.companions import Companions
from orchestrator.scheduler.nodes import NodeTally
from orchestrator.store import Snapshot

Refuses = Callable[[NodeTally], bool]
Rank = tuple[int, bool, int, int, int, str]

AVOIDED_FROM = 3  # recent failures of a revision on a node before the node is avoided
FAILURES_FOR = 300.0  # seconds for which a failure counts against its node


def avoided_nodes(snapshot: Snapshot, revision: ServiceRevision, now: float) -> dict[str, int]:
    """The nodes on which the revision keeps failing, each with the number of its recent failures."""
    failed = snapshot.tasks.failed(revision.id)
    counts = Counter(task.node_id for task in failed if seconds_of(task.status.recorded_at) > now - FAILURES_FOR)
    return {node_id: count for node_id, count in counts.items() if count >= AVOIDED_FROM}


class Seeker(NamedTuple):
    """The tasks that look for nodes."""

    revision: ServiceRevision
    avoided: Mapping[str, int]  # see `avoided_nodes`
    companions: Companions
    ports: tuple[PortKey, ...] = ()  # of the host


@dataclass
class _Branch:
    tasks: int = 0  # of the service
    branches: dict[str, _Branch] = field(default_factory=dict)
    heap: list[Rank] = field(default_factory=list)  # of a leaf; it may also contain ranks that are outdated
    ranks: dict[str, Rank] = field(default_factory=dict)  # of a leaf's nodes, unless they were refused


class SpreadTree:
    """The nodes that can run the tasks of one revision. `put` a node again after its tally has changed."""

    def __init__(self, seeker: Seeker) -> None:
        self.seeker = seeker
        self.refused: set[str] = set()
        self._preferences = list(seeker.revision.spec.task.placement.spread)
        self._root = _Branch()
        self._nodes: dict[str, tuple[NodeTally, int, list[_Branch]]] = {}  # with the tasks that it adds to its branches

    def put(self, tally: NodeTally) -> None:
        revision, avoided, companions, _ = self.seeker
        node_id, tasks = tally.node.id, tally.by_service.get(revision.service_id, 0)
        self.remove(node_id)
        leaf = self._root
        path = [leaf]
        for key in self._preferences:
            leaf = leaf.branches.setdefault(attribute(tally.node, key), _Branch())
            path.append(leaf)
        for branch in path:
            branch.tasks += tasks
        self._nodes[node_id] = tally, tasks, path
        rank = leaf.ranks[node_id] = (
            avoided.get(node_id, 0),
            not (companions.services and companions.are_on(tally)),
            tally.by_revision.get(revision.id, 0),
            tasks,
            tally.tasks,
            node_id,
        )
        heapq.heappush(leaf.heap, rank)
        if len(leaf.heap) > 3 * len(leaf.ranks):
            leaf.heap = sorted(leaf.ranks.values())

    def remove(self, node_id: str) -> None:
        if node_id in self._nodes:
            _, tasks, path = self._nodes.pop(node_id)
            self.refused.discard(node_id)
            path[-1].ranks.pop(node_id, None)
            for branch in path:
                branch.tasks -= tasks

    def best(self, refuses: Refuses) -> NodeTally | None:
        """The best node that is not refused, or None. A refused node is not offered again until it is `put` again."""
        return self._best_in(self._root, refuses)

    def _best_in(self, branch: _Branch, refuses: Refuses) -> NodeTally | None:
        while branch.heap:
            node_id = branch.heap[0][-1]
            if branch.ranks.get(node_id) == branch.heap[0]:
                tally = self._nodes[node_id][0]
                if not refuses(tally):
                    return tally
                del branch.ranks[node_id]
                self.refused.add(node_id)
            heapq.heappop(branch.heap)
        for _, value in sorted((each.tasks, value) for value, each in branch.branches.items()):
            if (found := self._best_in(branch.branches[value], refuses)) is not None:
                return found
        return None

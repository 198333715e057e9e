"""Chooses the best of the suitable nodes, so that tasks spread evenly.

The nodes form a tree with one level for each placement preference, and a heap of nodes at each leaf. At each level, a task
goes to the branch with the fewest tasks of its service. In the leaf, it goes to the node with the fewest tasks of its
revision, then of its service, then of all services. The revision comes first because a rolling update soon stops the tasks of
the old revision.

Among the nodes with equally few tasks of the revision, those with free memory come first. So a shortage of memory never puts
all replicas on one node.

Nodes that run other services with the same volumes come first, because the data is there. Nodes with services that
should stay apart from this one come last.

If the revision keeps failing on a node, each failure there counts like a task. Otherwise a broken node would attract all tasks:
they exit there at once, so the node always looks empty. But failures count for no more than that. If a service fails
everywhere, for example while its database is down, its tasks must not gather on the node with the fewest failures. A slot
that keeps failing on one node tries another.

Choosing a node costs O(branches + log nodes), and so does a change of one node.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.specs.networking.ports import PortKey
from swarm.specs.scheduling.constraints import attribute
from swarm.v1.types_pb2 import ServiceRevision, Task

from orchestrator.scheduler.nodes import NodeTally
from orchestrator.scheduler.volumes.companions import Companions
from orchestrator.store import Snapshot
from orchestrator.store.task_table import slot_key

Refuses = Callable[[NodeTally], bool]
Rank = tuple[bool, int, int, int, int, int, int, int, str]

AVOIDED_FROM = 3  # recent failures of a revision on a node before the node is avoided
FAILURE_WINDOW = 300.0  # seconds for which a failure counts against its node


def avoided_nodes(snapshot: Snapshot, revision: ServiceRevision, now: float) -> dict[str, int]:
    """The nodes on which the revision keeps failing, each with the number of its recent failures."""
    counts = snapshot.tasks.failures(revision.id, now - FAILURE_WINDOW, now)
    return {node_id: count for node_id, count in counts.items() if count >= AVOIDED_FROM}


def failing_node(snapshot: Snapshot, task: Task) -> str:
    """The node on which the last tasks of the slot have all failed. Empty if there is none."""
    if task.consecutive_failures < AVOIDED_FROM:
        return ""
    earlier = [each for each in snapshot.tasks.in_slot(task.service_id, slot_key(task)) if each.id != task.id]
    nodes = {each.node_id for each in earlier[-AVOIDED_FROM:]}
    return nodes.pop() if len(nodes) == 1 else ""


class PlacementRequest(NamedTuple):
    """The tasks to place, and what affects their ranking of nodes."""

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

    def __init__(self, request: PlacementRequest) -> None:
        self.request = request
        self.refused: set[str] = set()
        self._preferences = list(request.revision.spec.task.placement.spread)
        self._avoid = list(request.revision.spec.task.placement.avoid)
        self._root = _Branch()
        self._nodes: dict[str, tuple[NodeTally, int, list[_Branch]]] = {}  # with the tasks that it adds to its branches

    def put(self, tally: NodeTally) -> None:
        revision, avoided, companions, _ = self.request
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
        failures = avoided.get(node_id, 0)
        rank = leaf.ranks[node_id] = (
            bool(failures and companions.direct.ids),
            0 if failures else companions.distance(tally),
            len(tally.conflicts(revision.spec.name, self._avoid, preferred=True))
            if self._avoid or tally.avoided
            else 0,
            tally.by_revision.get(revision.id, 0) + failures,
            failures,
            tally.node.description.memory_shortage,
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

    def best(self, refuses: Refuses, *, last_resort: str = "") -> NodeTally | None:
        """The best node that is not refused, or None. A refused node is not offered again until it is `put` again.

        The node `last_resort` comes last."""
        found = self._best_in(self._root, refuses)
        if found is None or found.node.id != last_resort:
            return found
        self.remove(last_resort)
        other = self._best_in(self._root, refuses)
        self.put(found)
        return other or found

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

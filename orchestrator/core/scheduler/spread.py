"""Chooses the best of the suitable nodes, so that tasks spread evenly.

The nodes form a tree with one level for each placement preference, and a heap of nodes at each leaf. At each level, a task
goes to the branch with the fewest tasks of its service. In the leaf, it goes to the node with the fewest tasks of its
revision, then of its service, then of all services. The revision comes first because a rolling update soon stops the tasks of
the old revision.

Among the nodes with equally few tasks of the revision, those that are not short of memory come first. The number of tasks
matters more than memory, so that a shortage never puts all replicas on one node.

Nodes that run other services with the same volumes come first, because the data is there. Nodes with services that
should stay apart from this one come last. After that, a task whose volumes have copies prefers the node with its stack's
other such volumes, so that they fail over together.

If the revision keeps failing on a node, each failure adds one to that node's number of tasks. Otherwise a broken node
would attract all tasks: they exit there at once, so the node always looks empty. But such a node is not excluded.
If a service fails everywhere, for example while its database is down, its tasks must not gather on the node with the
fewest failures. A slot that keeps failing on one node tries another.

Choosing a node costs O(branches + log nodes), and so does a change of one node.

Scaling down and moves of volumes count a service's tasks in the same tree (`TaskSpread`), so they keep the tasks spread.
"""

import heapq
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.specs.networking.ports import PortKey
from swarm.specs.scheduling.constraints import attribute
from swarm.v1.types_pb2 import Node, ServiceRevision, Task

from orchestrator.core.queries.tallies import NodeTally
from orchestrator.core.store import Snapshot
from orchestrator.core.store.task_table import slot_key
from orchestrator.core.volumes.companions import Companions

type Refuses = Callable[[NodeTally], bool]
type Rank = tuple[bool, int, int, int, int, int, int, int, int, str]
type BranchKey = tuple[str, ...]  # the values of the placement preferences, from the root down to a branch

AVOIDED_FROM = 3  # recent failures of a revision on a node before the node is avoided
FAILURE_WINDOW = 300.0  # seconds for which a failure counts against its node


def nodes_with_repeated_failures(snapshot: Snapshot, revision: ServiceRevision, now: float) -> dict[str, int]:
    """The nodes on which the revision keeps failing, each with the number of its recent failures."""
    counts = snapshot.tasks.count_failures_by_node(revision.id, now - FAILURE_WINDOW, now)
    return {node_id: count for node_id, count in counts.items() if count >= AVOIDED_FROM}


def node_where_slot_keeps_failing(snapshot: Snapshot, task: Task) -> str:
    """The id of the node on which the slot's last AVOIDED_FROM tasks have all failed. Empty if there is none."""
    if task.consecutive_failures < AVOIDED_FROM:
        return ""
    earlier = [each for each in snapshot.tasks.in_slot(task.service_id, slot_key(task)) if each.id != task.id]
    nodes = {each.node_id for each in earlier[-AVOIDED_FROM:]}
    return nodes.pop() if len(nodes) == 1 else ""


def spread_branches_of_node(node: Node, preferences: Sequence[str]) -> list[BranchKey]:
    """The groups that the node is in by these placement preferences, widest first: for example its zone, then its
    rack."""
    values = tuple(attribute(node, key) for key in preferences)
    return [values[: depth + 1] for depth in range(len(values))]


class TaskSpread:
    """Counts one service's tasks on each node and in each branch of its placement preferences, such as a zone.

    `node_ids` has the node of each task."""

    def __init__(self, snapshot: Snapshot, preferences: Sequence[str], node_ids: Iterable[str]) -> None:
        self._preferences = list(preferences)
        self._node_ids = list(node_ids)
        self._paths = {
            id_: self._branches_down_to_node(snapshot.nodes.get(id_) or Node(id=id_)) for id_ in set(self._node_ids)
        }
        self._tasks = Counter(branch for id_ in self._node_ids for branch in self._paths[id_])

    def _branches_down_to_node(self, node: Node) -> list[BranchKey]:
        branches = spread_branches_of_node(node, self._preferences)
        return [*branches, (*(branches[-1] if branches else ()), node.id)]

    def task_counts_in_branches_and_node(self, node: Node) -> list[int]:
        """The numbers of tasks in the node's branches, and last on the node. The next task belongs where this is lowest."""
        return [self._tasks[branch] for branch in self._branches_down_to_node(node)]

    def task_indexes_in_removal_order(self) -> list[int]:
        """The indexes of the tasks, in the order in which removing them keeps the rest most evenly spread.

        If removing either of two tasks is equally good, the higher index comes first.
        This costs one sort for each level of the tree."""
        order = list(range(len(self._node_ids)))
        for level in reversed(range(len(self._preferences) + 1)):
            counted: Counter[BranchKey] = Counter()
            places = {}
            for index in order:
                branch = self._paths[self._node_ids[index]][level]
                counted[branch] = places[index] = counted[branch] + 1
            order.sort(key=places.__getitem__)
        return order[::-1]


class PlacementRequest(NamedTuple):
    """The inputs for ranking nodes: the tasks' revision, the nodes to avoid, the services that share volumes, and the ports."""

    revision: ServiceRevision
    avoided: Mapping[str, int]  # see `nodes_with_repeated_failures`
    companions: Companions
    ports: tuple[PortKey, ...] = ()  # of the host


@dataclass
class _Branch:
    tasks: int = 0  # of the service
    branches: dict[BranchKey, _Branch] = field(default_factory=dict)
    heap: list[Rank] = field(default_factory=list)  # of a leaf; it may also contain ranks that are outdated
    ranks: dict[str, Rank] = field(default_factory=dict)  # of a leaf's nodes, unless they were refused


class SpreadTree:
    """Ranks the nodes that can run the tasks of one revision. Rank a node again after its tasks or resources change."""

    def __init__(self, request: PlacementRequest) -> None:
        self.request = request
        self.refused: set[str] = set()
        self._preferences = list(request.revision.spec.task.placement.spread)
        self._avoid = list(request.revision.spec.task.placement.avoid)
        self._root = _Branch()
        self._nodes: dict[str, tuple[NodeTally, int, list[_Branch]]] = {}  # with the tasks that it adds to its branches

    def rank_node(self, tally: NodeTally) -> None:
        revision, avoided, companions, _ = self.request
        node_id, tasks = tally.node.id, tally.by_service.get(revision.service_id, 0)
        self.remove(node_id)
        leaf = self._root
        path = [leaf]
        for key in spread_branches_of_node(tally.node, self._preferences):
            leaf = leaf.branches.setdefault(key, _Branch())
            path.append(leaf)
        for branch in path:
            branch.tasks += tasks
        self._nodes[node_id] = tally, tasks, path
        failures = avoided.get(node_id, 0)
        rank = leaf.ranks[node_id] = (
            bool(failures and companions.direct.ids),
            0 if failures else companions.sharing_penalty(tally),
            len(tally.conflicting_services(revision.spec.name, self._avoid, preferred=True))
            if self._avoid or tally.avoided
            else 0,
            0 if failures else companions.failover_penalty(tally),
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

    def best_node(self, refuses: Refuses, *, last_resort: str = "") -> NodeTally | None:
        """The best node that `refuses` does not reject, or None. A rejected node stays out until it is ranked again.

        The node `last_resort` is chosen only if no other is left."""
        found = self._best_node_in(self._root, refuses)
        if found is None or found.node.id != last_resort:
            return found
        self.remove(last_resort)
        other = self._best_node_in(self._root, refuses)
        self.rank_node(found)
        return other or found

    def _best_node_in(self, branch: _Branch, refuses: Refuses) -> NodeTally | None:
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
            if (found := self._best_node_in(branch.branches[value], refuses)) is not None:
                return found
        return None

"""What the scheduler remembers between its steps, so that placing a task need not look at every node.

The census has the tally of each node, and the spread trees of the revisions that were placed last. If a node or one of its
tasks changes, the next step counts this node again. A tree hears of it when it is used again. A new census decides the same,
only more slowly.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping

from orchestrator.scheduler.filters import Demand, Refusals
from orchestrator.scheduler.nodes import NodeTally, tally
from orchestrator.scheduler.spread import SpreadTree
from orchestrator.store import Snapshot

MAX_TREES = 16  # a tree of 3,000 nodes takes 1 MiB


class Census:
    def __init__(self) -> None:
        self.tallies: dict[str, NodeTally] = {}
        self._touched: set[str] = set()
        self._trees: dict[
            Hashable, tuple[SpreadTree, set[str]]
        ] = {}  # with the nodes that changed since; oldest use first

    def touch(self, node_id: str) -> None:
        """The node or one of its tasks has changed."""
        self._touched.add(node_id)

    def count(self, snapshot: Snapshot) -> None:
        """Brings the tallies up to date."""
        for node_id in self._touched if self.tallies else snapshot.nodes.ids():
            node = snapshot.nodes.get(node_id)
            if node is None:
                self.tallies.pop(node_id, None)
            elif (counted := tally(snapshot, node)) != self.tallies.get(node_id):
                self.tallies[node_id] = counted
            else:
                continue
            self.changed(node_id)
        self._touched = set()

    def changed(self, node_id: str) -> None:
        """The tally of the node has changed."""
        for _, outdated in self._trees.values():
            outdated.add(node_id)

    def tree(
        self, key: Hashable, make: Callable[[], SpreadTree], demand: Demand, avoided: Mapping[str, int]
    ) -> SpreadTree:
        """The up-to-date tree for all tasks with the same `key`. `make` returns an empty one."""
        known = self._trees.pop(key, None)
        tree, outdated = self._trees[key] = known or (make(), set(self.tallies))
        if len(self._trees) > MAX_TREES:
            del self._trees[next(iter(self._trees))]
        if avoided is not tree.avoided:
            outdated.update(node_id for node_id, _ in avoided.items() ^ tree.avoided.items())
            tree.avoided = avoided
        unread = Refusals()
        for node_id in outdated:
            found = self.tallies.get(node_id)
            if found is None or demand.static_refusal(found.node, unread):
                tree.remove(node_id)
            else:
                tree.put(found)
        outdated.clear()
        return tree

"""Computes the watermark: the store index up to which all live nodes have programmed the endpoint table.

If a task's endpoint was withdrawn at index i, the task gets no new connections once the watermark reaches i. A node
only acknowledges changes that affect it, and the leader finds these nodes from its own mirrors. A node that has
acknowledged its last change counts as up to date with the current index.

Pure: the leader passes in changes, acknowledgements and live nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field


@dataclass
class _NodeAcks:
    acknowledged: int
    concerned: int  # the last index that changed something for this node


@dataclass
class AcknowledgementTable:
    """The progress of each live node that has a session."""

    _nodes: dict[str, _NodeAcks] = field(default_factory=dict)
    _pending: set[str] = field(default_factory=set)
    _held: Counter[int] = field(default_factory=Counter)  # acknowledged index → number of pending nodes
    _announced: int = 0

    def expect(self, node_id: str, index: int) -> None:
        """Adds a live node, which must acknowledge everything up to `index`."""
        if node_id not in self._nodes:
            self._nodes[node_id] = _NodeAcks(0, index)
            self._hold(node_id)

    def drop(self, node_id: str) -> None:
        """Stops waiting for a node that is down, removed or has no session. It no longer holds the watermark back."""
        self._release(node_id)
        self._nodes.pop(node_id, None)

    def changed(self, node_ids: Iterable[str], index: int, entries: int = 1) -> None:
        """Records that these nodes must program a change made in one of the last `entries` up to `index`."""
        for node_id in node_ids:
            progress = self._nodes.get(node_id)
            if progress is None or progress.acknowledged >= index:  # a follower may be ahead of these mirrors
                continue
            if node_id not in self._pending:
                progress.acknowledged = max(progress.acknowledged, index - entries)
                self._hold(node_id)
            progress.concerned = index

    def acknowledged(self, node_id: str, index: int) -> None:
        """Records that the node has programmed everything up to `index`."""
        progress = self._nodes.get(node_id)
        if progress is None:
            return
        self._release(node_id)
        progress.acknowledged = max(progress.acknowledged, index)
        if progress.acknowledged < progress.concerned:
            self._hold(node_id)

    def _hold(self, node_id: str) -> None:
        self._pending.add(node_id)
        self._held[self._nodes[node_id].acknowledged] += 1

    def _release(self, node_id: str) -> None:
        if node_id in self._pending:
            self._pending.remove(node_id)
            index = self._nodes[node_id].acknowledged
            self._held[index] -= 1
            if not self._held[index]:
                del self._held[index]

    def watermark(self, index: int) -> int:
        """The highest index that every live node has programmed. `index` is the store's current index. Never decreases."""
        held = min(self._held, default=index)
        self._announced = max(self._announced, min(held, index))
        return self._announced

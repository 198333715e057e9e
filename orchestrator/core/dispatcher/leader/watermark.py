"""Computes the watermark: the store index up to which all live nodes have applied the changes of endpoints.

If a task's endpoint was withdrawn at index i, the task gets no new connections once the watermark reaches i. A node
only acknowledges changes that affect it, and the leader finds these nodes from its own copy of the assignments. A node
that has acknowledged its last change does not hold the watermark back.

Stopping tasks wait for the watermark, so it must wait for a busy node, but not for a dead one. It ignores a node that
is behind and has shown no sign of life for 2 s. It also ignores a node that is behind and has acknowledged nothing
new for 20 s, because such a node probably cannot set up its networks. These times are counted in ticks (the leader's
periodic checks), so they do not advance while the leader is paused.

Pure: the leader passes in changes, acknowledgements, signs of life and ticks.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from orchestrator.core.dispatcher.liveness import TICK

SILENT_TICKS = round(2.0 / TICK)
STUCK_TICKS = round(20.0 / TICK)


@dataclass
class _NodeAcks:
    acknowledged: int
    last_change: int  # the last index that changed something for this node
    silent: int = 0  # ticks in which it was behind, since its last sign of life
    stuck: int = 0  # the same since its last progress

    @property
    def is_awaited(self) -> bool:
        """Whether the watermark still waits for the node: it has been neither silent nor stuck for too long."""
        return self.silent < SILENT_TICKS and self.stuck < STUCK_TICKS


@dataclass
class AcknowledgementTable:
    """Tracks up to which store index each live node with a session has applied the changes of endpoints."""

    _nodes: dict[str, _NodeAcks] = field(default_factory=dict)
    _pending: set[str] = field(default_factory=set)
    _nodes_behind_at: Counter[int] = field(
        default_factory=Counter
    )  # acknowledged index → number of awaited pending nodes
    _announced: int = 0

    @property
    def is_all_acknowledged(self) -> bool:
        """Whether each node has acknowledged all changes that affect it."""
        return not self._pending

    def add_node(self, node_id: str, index: int) -> None:
        """Starts to wait for a live node, which must acknowledge all changes up to `index`."""
        if node_id not in self._nodes:
            self._nodes[node_id] = _NodeAcks(0, index)
            self._mark_pending(node_id)

    def remove_node(self, node_id: str) -> None:
        """Stops waiting for a node that is down, removed or has no session. It no longer holds the watermark back."""
        self._clear_pending(node_id)
        self._nodes.pop(node_id, None)

    def require_acknowledgement(self, node_ids: Iterable[str], index: int, entries: int = 1) -> None:
        """Records that these nodes must acknowledge `index`, because a change of endpoints affects them.

        `entries` is the number of log entries, ending at `index`, that may contain the change.
        """
        for node_id in node_ids:
            progress = self._nodes.get(node_id)
            if progress is None or progress.acknowledged >= index:  # a follower may be ahead of the leader
                continue
            if node_id not in self._pending:
                progress.acknowledged = max(progress.acknowledged, index - entries)
                self._mark_pending(node_id)
            progress.last_change = index

    def record_acknowledgement(self, node_id: str, index: int) -> None:
        """Records that the node has applied all changes of endpoints up to `index`."""
        progress = self._nodes.get(node_id)
        if progress is None:
            return
        self._clear_pending(node_id)
        if index > progress.acknowledged:
            progress.acknowledged, progress.silent, progress.stuck = index, 0, 0
        if progress.acknowledged < progress.last_change:
            self._mark_pending(node_id)

    def record_heartbeat(self, node_id: str) -> None:
        """Records a sign of life from the node, so that the watermark keeps waiting for it."""
        if node_id in self._pending:
            self._clear_pending(node_id)
            self._nodes[node_id].silent = 0
            self._mark_pending(node_id)

    def count_tick(self, alive: Iterable[str] = ()) -> None:
        """Counts another tick of waiting for each node with pending acknowledgements.

        Call it once in each TICK, unless `is_all_acknowledged`. `alive` are silent nodes that are known to be only slow."""
        for node_id in list(self._pending):
            self._clear_pending(node_id)
            self._nodes[node_id].silent += 1
            self._nodes[node_id].stuck += 1
            self._mark_pending(node_id)
        for node_id in alive:
            self.record_heartbeat(node_id)

    def _mark_pending(self, node_id: str) -> None:
        self._pending.add(node_id)
        if (progress := self._nodes[node_id]).is_awaited:
            self._nodes_behind_at[progress.acknowledged] += 1

    def _clear_pending(self, node_id: str) -> None:
        if node_id in self._pending and (progress := self._nodes[node_id]).is_awaited:
            self._nodes_behind_at[progress.acknowledged] -= 1
            if not self._nodes_behind_at[progress.acknowledged]:
                del self._nodes_behind_at[progress.acknowledged]
        self._pending.discard(node_id)

    def watermark(self, index: int) -> int:
        """The highest index up to which every live node has applied the changes of endpoints. It never decreases.

        `index` is the store's current index.
        """
        held = min(self._nodes_behind_at, default=index)
        self._announced = max(self._announced, min(held, index))
        return self._announced

"""Counts references to stored objects for each node, such as the tasks on the node that use a secret.

A node holds an object as long as it has at least one reference, which this module calls a *reason*. Pure.
"""

from collections.abc import Collection, Iterable, Iterator

from orchestrator.core.store import Key

STEP = "the dispatcher"  # for faults


class Needs:
    """Reference counts of the stored objects that each node needs."""

    def __init__(self) -> None:
        self._reasons: dict[str, dict[Key, int]] = {}  # node → object → number of reasons
        self._holders: dict[Key, set[str]] = {}
        self._before: dict[
            Key, dict[str, bool]
        ] = {}  # object → node → whether it needed the object at the last `take_changes`

    def needed_by(self, node_id: str) -> Collection[Key]:
        """The objects that the node needs."""
        return self._reasons.get(node_id, ())

    def nodes_needing(self, key: Key) -> Collection[str]:
        """The nodes that need the object."""
        return self._holders.get(key, ())

    def add_references(self, node_id: str, keys: Iterable[Key]) -> None:
        """Adds one reference from the node to each object."""
        for key in keys:
            reasons = self._reasons.setdefault(node_id, {})
            count = reasons[key] = reasons.get(key, 0) + 1
            if count == 1:
                self._holders.setdefault(key, set()).add(node_id)
                self._before.setdefault(key, {}).setdefault(node_id, False)

    def remove_references(self, node_id: str, keys: Iterable[Key]) -> None:
        """Removes one reference from the node to each object. The reference must exist."""
        for key in keys:
            reasons = self._reasons[node_id]
            reasons[key] -= 1
            if reasons[key]:
                continue
            del reasons[key]
            if not reasons:
                del self._reasons[node_id]
            self._holders[key].remove(node_id)
            if not self._holders[key]:
                del self._holders[key]
            self._before.setdefault(key, {}).setdefault(node_id, True)

    def take_changes(self) -> Iterator[tuple[Key, list[str], list[str]]]:
        """Returns the changes since the last call, as (object, nodes that now need it, nodes that no longer do)."""
        before, self._before = self._before, {}
        return (self._compare(key, nodes) for key, nodes in before.items())

    def _compare(self, key: Key, before: dict[str, bool]) -> tuple[Key, list[str], list[str]]:
        holders = self.nodes_needing(key)
        began = [node_id for node_id, needed in before.items() if not needed and node_id in holders]
        ceased = [node_id for node_id, needed in before.items() if needed and node_id not in holders]
        return key, began, ceased

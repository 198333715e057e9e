"""Counts references to stored objects for each node, such as the tasks on the node that use a secret.

A node *needs* an object, and gets it in its assignments, as long as it has at least one reference to it. Pure.
"""

from collections.abc import Collection, Iterable, Iterator

from orchestrator.core.store import Key

STEP = "the dispatcher"  # how an error in this package names the part of the manager that raised it


class ObjectsNeededByNodes:
    """Reference counts of the stored objects that each node needs."""

    def __init__(self) -> None:
        self._references: dict[str, dict[Key, int]] = {}  # node → object → number of references
        self._needing_nodes: dict[Key, set[str]] = {}
        self._before: dict[
            Key, dict[str, bool]
        ] = {}  # object → node → whether it needed the object at the last `take_changes`

    def needed_by(self, node_id: str) -> Collection[Key]:
        """The objects that the node needs."""
        return self._references.get(node_id, ())

    def nodes_needing(self, key: Key) -> Collection[str]:
        """The nodes that need the object."""
        return self._needing_nodes.get(key, ())

    def add_references(self, node_id: str, keys: Iterable[Key]) -> None:
        """Adds one reference from the node to each object."""
        for key in keys:
            references = self._references.setdefault(node_id, {})
            count = references[key] = references.get(key, 0) + 1
            if count == 1:
                self._needing_nodes.setdefault(key, set()).add(node_id)
                self._before.setdefault(key, {}).setdefault(node_id, False)

    def remove_references(self, node_id: str, keys: Iterable[Key]) -> None:
        """Removes one reference from the node to each object. The reference must exist."""
        for key in keys:
            references = self._references[node_id]
            references[key] -= 1
            if references[key]:
                continue
            del references[key]
            if not references:
                del self._references[node_id]
            self._needing_nodes[key].remove(node_id)
            if not self._needing_nodes[key]:
                del self._needing_nodes[key]
            self._before.setdefault(key, {}).setdefault(node_id, True)

    def take_changes(self) -> Iterator[tuple[Key, list[str], list[str]]]:
        """Returns the changes since the last call, as (object, nodes that now need it, nodes that no longer do)."""
        before, self._before = self._before, {}
        return (self._nodes_that_gained_and_lost_need(key, nodes) for key, nodes in before.items())

    def _nodes_that_gained_and_lost_need(self, key: Key, before: dict[str, bool]) -> tuple[Key, list[str], list[str]]:
        needing = self.nodes_needing(key)
        began = [node_id for node_id, needed in before.items() if not needed and node_id in needing]
        ceased = [node_id for node_id, needed in before.items() if needed and node_id not in needing]
        return key, began, ceased

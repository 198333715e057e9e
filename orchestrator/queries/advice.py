"""What `swarm.advice` needs to know from the store."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from swarm.advice import Origin, node_word
from swarm.names import STACK_LABEL, some_of
from swarm.v1.types_pb2 import Node

from orchestrator.store import Snapshot, kinds


def origin_of(snapshot: Snapshot, labels: Mapping[str, str]) -> Origin:
    """For the object with these labels."""
    stack = labels.get(STACK_LABEL, "")
    source = snapshot.table(kinds.SOURCE).by_name(stack)
    if source is None or not source.spec.url:
        return Origin(stack)
    return Origin(stack, is_followed=True, is_paused=source.spec.paused)


def reference(snapshot: Snapshot, node: Node) -> str:
    """As `node_word`, but also the id if the name could mean another node. A host that has joined again has two."""
    name = node_word(node)
    return name if len(snapshot.nodes.named(name)) == 1 else node.id


def references(snapshot: Snapshot, nodes: Iterable[Node]) -> str:
    """The nodes as a list, for a sentence of advice."""
    return some_of(sorted(reference(snapshot, node) for node in nodes))

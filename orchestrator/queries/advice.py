"""What `swarm.advice` needs to know from the store."""

from __future__ import annotations

from collections.abc import Mapping

from swarm.advice import Origin
from swarm.names import STACK_LABEL
from swarm.v1.types_pb2 import Node

from orchestrator.store import Snapshot, kinds
from orchestrator.store.tables import node_name


def origin_of(snapshot: Snapshot, labels: Mapping[str, str]) -> Origin:
    """For the object with these labels."""
    stack = labels.get(STACK_LABEL, "")
    source = snapshot.table(kinds.SOURCE).by_name(stack)
    if source is None or not source.spec.url:
        return Origin(stack)
    return Origin(stack, is_followed=True, is_paused=source.spec.paused)


def reference(snapshot: Snapshot, node: Node) -> str:
    """How a command names the node. A host that has joined again has the name of its earlier node, and a host can choose a
    name that looks like a flag."""
    name = node_name(node)
    return name if len(snapshot.nodes.named(name)) == 1 and name and not name.startswith("-") else node.id

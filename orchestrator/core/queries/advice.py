"""Helps to write the advice in messages to users: finds the stack that defines an object, and names and quotes nodes."""

from collections.abc import Iterable, Mapping

from swarm.basics.names import STACK_LABEL, some_of
from swarm.rules.reports import FREE_SPACE, SHORTEN
from swarm.text.advice import Origin, node_word, quotation
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, Node

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import node_name


def origin_of_settings(snapshot: Snapshot, labels: Mapping[str, str]) -> Origin:
    """The stack of the object with these labels, and whether that stack is deployed from a Git repository."""
    stack = labels.get(STACK_LABEL, "")
    source = snapshot.table(kinds.SOURCE).by_name(stack)
    if source is None or not source.spec.url:
        return Origin(stack)
    return Origin(stack, is_followed=True, is_paused=source.spec.paused)


def node_reference(snapshot: Snapshot, node: Node) -> str:
    """How a suggested command refers to the node: by its name if that is unambiguous, else by its id."""
    name = node_name(node)
    return node.id if name in snapshot.nodes else node_word(node, snapshot.nodes.named(name))


def format_node_names(snapshot: Snapshot, node_ids: Iterable[str]) -> str:
    """The names of the nodes as a list for a sentence of advice. A removed node appears with its id."""
    return some_of(sorted(node_reference(snapshot, snapshot.nodes.get(id_) or Node(id=id_)) for id_ in node_ids))


def displayable_advice_from_node(snapshot: Snapshot, node: Node, advice: str) -> str:
    """The remedy that a node has reported with one of its problems, in the form in which users may see it.

    Workers are not trusted, so their text is shown as a quotation, unless it is one of the known standard texts.
    """
    if node.role == NODE_ROLE_MANAGER or advice in ("", FREE_SPACE, SHORTEN):
        return advice
    return f"node {node_reference(snapshot, node)} advises: {quotation(advice)}"

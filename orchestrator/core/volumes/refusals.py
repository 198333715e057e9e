"""Says why a node must not leave the swarm: volumes or host directories with data exist only there.

Each function returns the refusal, or "" if the node may go.
"""

from collections.abc import Collection, Sequence

from swarm.basics.names import FRESH_LABEL
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node

from orchestrator.core.queries.advice import node_reference
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.dependents import describe_dependents_at_risk
from orchestrator.core.volumes.node_data import NodeData, data_existing_only_on, describe_data

_NEVER_MOVES = (
    control.STAY_CAUSE_DIRECTORY,
    control.STAY_CAUSE_IN_CONTAINER,
    control.STAY_CAUSE_PLACEHOLDER,
    control.STAY_CAUSE_SHARED_NAME,
)


def why_node_cannot_leave(snapshot: Snapshot, node: Node, empty: Collection[str] = ()) -> str:
    """Why the node must not leave: it has data that no other node has.

    The volumes named in `empty` are ignored, because they have no files now, although tasks use them."""
    return _describe_data_at_risk_with_remedies(
        snapshot, node, [each for each in data_existing_only_on(snapshot, node) if each.name not in empty]
    )


def why_node_cannot_be_removed(snapshot: Snapshot, node: Node) -> str:
    refusal = why_node_cannot_leave(snapshot, node)
    return refusal and f"{refusal}. To remove it without this data, use --force"


def why_node_cannot_be_replaced(snapshot: Snapshot, node: Node) -> str:
    """Why the node cannot be replaced without losing data, or "".

    A node that is up is drained before it is replaced, so then only data that a drain can never move is an obstacle."""
    if node.status.state != NODE_STATE_DOWN:
        return _describe_data_at_risk_with_remedies(
            snapshot, node, [each for each in data_existing_only_on(snapshot, node) if each.cause in _NEVER_MOVES]
        )
    refusal = why_node_cannot_leave(snapshot, node)
    return refusal and f"{refusal}. If its host is lost, `{swarmctl('status')}` says how to continue without this data"


def _describe_data_at_risk_with_remedies(snapshot: Snapshot, node: Node, found: Sequence[NodeData]) -> str:
    if not found:
        return ""
    ways = []
    if remnant := next((each for each in found if each.is_remnant), None):
        ways.append(
            f"`{swarmctl('status')}` says how to continue with this node's older copy of the lost volume {remnant.name}"
        )
    is_down, drain = node.status.state == NODE_STATE_DOWN, swarmctl("node drain {}", node_reference(snapshot, node))
    if not all(each.is_directory for each in found):
        move = f"move its volumes with `{drain}`"
        ways.append(f"bring it back, and {move}" if is_down else move)
    if directory := next((each for each in found if each.is_directory), None):
        release = swarmctl("volume promote --empty {}", directory.name)
        label = swarmctl("service update --label-add {} {}", f"{FRESH_LABEL}=true", directory.services[0])
        stop = swarmctl("service stop {}", directory.services[0])
        first = (
            ""
            if is_down
            else f"run `{drain}` and `{stop}`, copy the directory to another node yourself, "
            "and before you start the service again, "
        )
        ways.append(
            f"the swarm never moves a bind-mounted directory: {first}unpin the service from this node with `{release}`, "
            f"or let the service start anywhere with `{label}`"
        )
        if others := describe_dependents_at_risk(
            snapshot, filter(None, map(snapshot.services.by_name, directory.services))
        ):
            ways.append(others.removesuffix(". "))
    return f'only node "{node_name(node)}" has {describe_data(found)}; {"; ".join(ways)}'

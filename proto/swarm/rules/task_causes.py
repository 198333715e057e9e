"""The causes in the statuses of tasks and nodes, and in the problems of hosts. Decisions read them, and never a sentence."""

from swarm.v1 import types_pb2 as types

# Only managers write these, and only into the one state. An agent cannot report that state.
_STATES_OF_MANAGERS = {
    types.TASK_CAUSE_TAKES_OLD_ADDRESS: types.TASK_STATE_NEW,
    types.TASK_CAUSE_NO_SUITABLE_NODE: types.TASK_STATE_PENDING,
    types.TASK_CAUSE_AWAITS_DATA: types.TASK_STATE_PENDING,
}
_FAULTS = {
    types.HostFault.KIND_DISK_HANGS: "its disk hangs ({})",
    types.HostFault.KIND_DISK_FAILS: "its disk refuses writes ({})",
    types.HostFault.KIND_TUNNELS: "its tunnels to other nodes carry no TCP",
}


def cause_of(status: types.TaskStatus) -> types.TaskCause.ValueType:
    """The cause of a task's status.

    UNSPECIFIED if none applies, or if a node has reported a cause that is for managers to write; never NONE."""
    state = status.state
    if status.cause == types.TASK_CAUSE_NONE or state == types.TASK_STATE_ORPHANED:
        return types.TASK_CAUSE_UNSPECIFIED  # an orphan has the cause that its node reported last
    return status.cause if _STATES_OF_MANAGERS.get(status.cause, state) == state else types.TASK_CAUSE_UNSPECIFIED


def started_with_closed_port(status: types.TaskStatus) -> bool:
    """Whether the task counts as running, although a port was closed when it started."""
    return cause_of(status) in (types.TASK_CAUSE_PORT_CLOSED, types.TASK_CAUSE_ROUTE_CLOSED)


def has_left(node: types.Node) -> bool:
    """Whether the node is down because it left the swarm."""
    return node.status.cause == types.NODE_CAUSE_LEFT


def is_silent(node: types.Node) -> bool:
    """Whether the node is down only because the managers do not hear it. Its tasks may still run."""
    return node.status.state == types.NODE_STATE_DOWN and not node.status.cause


def is_out_of_service(node: types.Node) -> bool:
    """Whether the node sends heartbeats, and is down only because it is unfit."""
    return node.status.cause == types.NODE_CAUSE_UNFIT


def has_only_lost_tunnels(node: types.Node) -> bool:
    """Whether the node counts as down, although its agent works as usual."""
    return is_out_of_service(node) and node.status.unfit.fault.kind == types.HostFault.KIND_TUNNELS


def takes_calls(node: types.Node) -> bool:
    """Whether calls to its agent are worth a try."""
    return node.status.state != types.NODE_STATE_DOWN or has_only_lost_tunnels(node)


def why_unfit(node: types.Node) -> str:
    """The fault that makes the node unfit, in words. Empty if it is fit."""
    fault = node.status.unfit.fault
    return _FAULTS.get(fault.kind, "").format(fault.detail)


def cannot_run_proxy(node: types.Node) -> bool:
    """Whether the node reports that its proxy does not run."""
    return any(each.cause == types.HostProblem.CAUSE_NO_PROXY for each in node.description.problems)

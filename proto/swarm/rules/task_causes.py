"""The causes in the statuses of tasks and nodes, and in the problems of hosts. Decisions read them, and never a sentence.

Agents always write a cause. Managers write one from feature level 7, because an older leader would keep it when it replaces
the sentence. A status without a cause is translated, by the sentences of the releases before that level. These are stored
formats, so the patterns never change, and those releases still read that wording in the statuses of this one.
"""

from __future__ import annotations

import re

from swarm.basics.names import NO_PROXY
from swarm.v1 import types_pb2 as types

_STEP_STATES = (types.TASK_STATE_PREPARING, types.TASK_STATE_READY)
_UP_STATES = (types.TASK_STATE_STARTING, types.TASK_STATE_RUNNING)
_REMEDY = "; (to continue elsewhere|to start|choose its contents|to bring them together)"

# The states, how the sentence begins, and the cause. The sentence is the error of a task that has ended, else the message.
_OLD_SENTENCES = (
    ((types.TASK_STATE_NEW,), ".*; it gets that of the old task$", types.TASK_CAUSE_TAKES_OLD_ADDRESS),
    ((types.TASK_STATE_PENDING,), f".*{_REMEDY}", types.TASK_CAUSE_AWAITS_DATA),
    ((types.TASK_STATE_PENDING,), "no suitable node", types.TASK_CAUSE_NO_SUITABLE_NODE),
    (_STEP_STATES, "running pre-start step", types.TASK_CAUSE_RUNS_STEP),
    (_STEP_STATES, "waiting for its client$", types.TASK_CAUSE_AWAITS_CLIENT),
    ((types.TASK_STATE_READY,), "(ready)?$", types.TASK_CAUSE_PREPARED),
    (_UP_STATES, "not ready$", types.TASK_CAUSE_JUST_STARTED),
    (_UP_STATES, "not ready: ", types.TASK_CAUSE_NOT_READY),
    (_UP_STATES, ".*; when it started: ", types.TASK_CAUSE_PORT_CLOSED),
    ((types.TASK_STATE_REJECTED,), "pre-start step ", types.TASK_CAUSE_STEP_FAILED),
    ((types.TASK_STATE_REJECTED,), "the command is not in the image:", types.TASK_CAUSE_COMMAND_NOT_FOUND),
    ((types.TASK_STATE_REJECTED,), "the command cannot be executed:", types.TASK_CAUSE_COMMAND_NOT_EXECUTABLE),
    ((types.TASK_STATE_REJECTED,), ".* is only on nodes of this swarm, and no ", types.TASK_CAUSE_IMAGE_UNDELIVERED),
    ((types.TASK_STATE_REJECTED,), ".*the registry refused access", types.TASK_CAUSE_IMAGE_DENIED),
    ((types.TASK_STATE_REJECTED,), ".*image .*was not found", types.TASK_CAUSE_IMAGE_NOT_FOUND),
    ((types.TASK_STATE_SHUTDOWN,), ".*the host restart", types.TASK_CAUSE_HOST_RESTARTED),
    ((types.TASK_STATE_FAILED,), r"(exit code \S+ \([^:]*)?the host restarted", types.TASK_CAUSE_HOST_RESTARTED),
)
_OLD_SENTENCES_BY_STATE = {
    state: [(words, cause) for states, words, cause in _OLD_SENTENCES if state in states]
    for state in types.TaskState.values()
}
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
_OLD_NODE_SENTENCES = {
    "the node left the swarm": types.NODE_CAUSE_LEFT,
    "its host was shut down": types.NODE_CAUSE_SHUT_DOWN,
}


def cause_of(status: types.TaskStatus) -> types.TaskCause.ValueType:
    """UNSPECIFIED if none applies, or if a node has reported a cause that is for managers to write; never NONE."""
    state = status.state
    if status.cause == types.TASK_CAUSE_NONE or state == types.TASK_STATE_ORPHANED:
        return types.TASK_CAUSE_UNSPECIFIED  # an orphan has the cause that its node reported last
    if status.cause:
        return status.cause if _STATES_OF_MANAGERS.get(status.cause, state) == state else types.TASK_CAUSE_UNSPECIFIED
    sentence = status.error if state >= types.TASK_STATE_COMPLETE else status.message
    for words, cause in _OLD_SENTENCES_BY_STATE.get(state, ()):
        if re.match(words, sentence):
            return cause
    return types.TASK_CAUSE_UNSPECIFIED


def node_cause_of(status: types.NodeStatus) -> types.NodeCause.ValueType:
    return status.cause or _OLD_NODE_SENTENCES.get(status.message, types.NODE_CAUSE_UNSPECIFIED)


def problem_cause_of(problem: types.HostProblem) -> types.HostProblem.Cause.ValueType:
    """Translates the sentence of an agent before level 10."""
    if not problem.cause and problem.problem.startswith(NO_PROXY):
        return types.HostProblem.CAUSE_NO_PROXY
    return problem.cause


def has_left(node: types.Node) -> bool:
    """Whether the node is down because it left the swarm."""
    return node_cause_of(node.status) == types.NODE_CAUSE_LEFT


def is_silent(node: types.Node) -> bool:
    """Whether the node is down only because the managers do not hear it. Its tasks may still run."""
    return node.status.state == types.NODE_STATE_DOWN and not node_cause_of(node.status)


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
    """Empty if the node is fit."""
    fault = node.status.unfit.fault
    return _FAULTS.get(fault.kind, "").format(fault.detail)


def cannot_run_proxy(node: types.Node) -> bool:
    """Whether the node reports that its proxy does not run."""
    return types.HostProblem.CAUSE_NO_PROXY in map(problem_cause_of, node.description.problems)

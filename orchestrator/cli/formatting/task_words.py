"""The label and the problem of a task, as all commands show them."""

from __future__ import annotations

from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import words


def task_label(task: types.Task) -> str:
    return f"{task.service_name}.{task.slot or task.node_id[:12]}"


def problem_of(task: types.Task) -> str:
    """Why a task failed, or why it gets no address or no node; empty where all is well."""
    status = task.status
    if status.error:
        output_line = status.container.last_output
        if output_line and output_line not in status.error:
            return f"{status.error} (last output: {words.shorten(output_line, 120)})"
        return status.error
    if status.state == types.TASK_STATE_NEW:
        return status.message  # the allocator sets a message only if something is missing
    if status.state == types.TASK_STATE_PENDING and status.message.startswith("no suitable node"):
        return status.message
    if status.state == types.TASK_STATE_RUNNING:  # what its host could not give it as asked for
        return status.message.removeprefix("running").removeprefix("; ")
    return ""

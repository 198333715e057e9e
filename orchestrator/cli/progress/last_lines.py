"""Shows the last output of the task that made an update or a release fail.

The lines go to stderr, before the command's error. That error matters more, so a log that cannot be read is only noted.
They often end up in the log of a CI job, so the node masks the task's secrets.
"""

import contextlib
from collections.abc import Iterator

from swarm.basics.errors import NotFound, SwarmError
from swarm.rules.log_lines import lines_of
from swarm.text.escaping import visible_output
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output
from orchestrator.client.calls import task_pages
from orchestrator.wording import words
lazy from orchestrator.cli.invocation import Managers

LINES = 20
MAX_LENGTH = 500  # characters of a line


def of_failure(managers: Managers, service_name: str, since_index: int) -> None:
    """Shows the last log lines of the service's newest failed task.

    The task must have been created at this Raft index or later. For a service that was removed, it shows those of its last
    task."""
    with _noting_errors():
        pages = task_pages(managers, [control.Filter(key="service", value=service_name)])
        tasks = [task for page in pages for task in page.tasks]
        if failed := [task for task in tasks if task.meta.created_index >= since_index and _has_failed(task)]:
            _show(managers, max(failed, key=lambda task: task.meta.created_index).id)
        elif not tasks:
            _show(managers, service_name)


def of_task(managers: Managers, task_id: str) -> None:
    """Shows the last log lines of a task, which may have been removed."""
    with _noting_errors():
        _show(managers, task_id)


def _has_failed(task: types.Task) -> bool:
    """Whether the task has failed or exited unexpectedly. Only the tasks of jobs are meant to complete."""
    state = task.status.state
    has_quit = state == types.TASK_STATE_COMPLETE and not task.run
    return state == types.TASK_STATE_FAILED or has_quit or bool(task.verdict.failure)


@contextlib.contextmanager
def _noting_errors() -> Iterator[None]:
    try:
        with contextlib.suppress(NotFound):
            yield
    except SwarmError as error:
        output.note(f"Note: the log of the failed task cannot be read: {error}")


def _show(managers: Managers, reference: str) -> None:
    request = control.ServiceLogsRequest(
        reference=reference, tail=LINES, ended=True, archived=True, in_runs=True, masked=True
    )
    records = managers.stream(lambda stub: stub.ServiceLogs, lambda: request)
    received = [line for record in records for line in lines_of(record)]
    for line in received:
        if line.source.missing:
            output.note(f"Note: {line.source.notice}")
    lines = sorted((line for line in received if not line.source.notice), key=lambda line: line.at)
    if not lines:
        return
    source = lines[-1].source
    output.note(f"Last lines of {source.task_name} on {source.node_name}:")
    for line in [each for each in lines if each.source.task_id == source.task_id][-LINES:]:
        text = visible_output(line.text.decode(errors="replace").rstrip(), colours=False).expandtabs()
        output.note(f"  | {text[:MAX_LENGTH]}{'…' if len(text) > MAX_LENGTH else ''}")
    output.note(f"Whole log: swarmctl service logs --all {words.short_id(source.task_id)}")

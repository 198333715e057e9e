"""Runs a one-off command on the user's terminal: creates its job, attaches to the task, and removes the job."""

import threading
import time
from contextlib import nullcontext, suppress

from swarm.basics.errors import CommandNotExecutable, CommandNotFound, FailedPrecondition, NotFound, SwarmError
from swarm.rules.task_causes import cause_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output
from orchestrator.cli.interactive import terminal
from orchestrator.cli.interactive.exec_client import Client
from orchestrator.cli.invocation import Managers
from orchestrator.client.session import Session

POLL_PERIOD = 0.1  # seconds, before the start and after the exit
SLOW_POLL_PERIOD = 5.0  # while the command runs
PLACEMENT_TIMEOUT = 15.0
EXIT_TIMEOUT = 60.0  # seconds from the end of the output to the task's last status
_START_FAILURES = {
    types.TASK_CAUSE_COMMAND_NOT_FOUND: CommandNotFound.shell_code,
    types.TASK_CAUSE_COMMAND_NOT_EXECUTABLE: CommandNotExecutable.shell_code,
}


def run_one_off(connection: Session, request: control.CreateOneOffRequest) -> int:
    """Returns the command's exit code. Raises SwarmError."""
    managers = connection.control()
    job = managers.call(lambda stub: stub.CreateOneOff, request).service
    try:
        task = _prepared_task(managers, job)
        if _is_ended(task):
            return _exit_code(task.status)
        opening = inside.Opening(reference=task.id, stdin=request.one_off.stdin, attach=inside.AttachTask(start=True))
        if request.tty:
            opening.terminal.rows, opening.terminal.columns = terminal.size()
        watcher = _ExitWatcher(managers, task)
        with terminal.raw(0) if request.tty and opening.stdin else nullcontext():
            Client(connection.inside(), opening).run()
        return _exit_code(watcher.status())
    finally:
        with suppress(SwarmError):  # the leader then removes it
            managers.call(lambda stub: stub.RemoveService, control.RemoveRequest(reference=job.id))


def _is_ended(task: types.Task) -> bool:
    return task.status.state >= types.TASK_STATE_COMPLETE


def _prepared_task(managers: Managers, job: types.Service) -> types.Task:
    """Waits until the task can start or has failed, and says what delays it. The node limits the time of its steps."""
    request = control.ListTasksRequest(filters=[control.Filter(key="service", value=job.id)])
    deadline, shown = time.monotonic() + PLACEMENT_TIMEOUT, ""
    while True:
        found = managers.call(lambda stub: stub.ListTasks, request)
        task, names = (found.tasks[0], found.names[0]) if found.tasks else (types.Task(), control.TaskNames())
        if _is_ended(task) or cause_of(task.status) == types.TASK_CAUSE_AWAITS_CLIENT:
            return task
        reason = names.node_problem or names.held_up
        if (not task.node_id or names.node_problem) and time.monotonic() > deadline:
            raise FailedPrecondition(f"the command did not start: {reason or 'it has no task'}")
        if reason and reason != shown:
            output.note(f"Waiting: {reason}")
            shown = reason
        time.sleep(POLL_PERIOD)


def _exit_code(status: types.TaskStatus) -> int:
    if status.state == types.TASK_STATE_REJECTED:
        if code := _START_FAILURES.get(cause_of(status)):
            output.note(f"Error: {status.error}")
            return code
        raise FailedPrecondition(f"the command did not start: {status.error}")
    if status.state not in (types.TASK_STATE_COMPLETE, types.TASK_STATE_FAILED):
        raise FailedPrecondition(f"the command was stopped: {status.error or 'its task had to leave the node'}")
    if status.container.out_of_memory:
        output.note("Error: the command reached the memory limit of the service")
    return status.container.exit_code & 0xFF or int(status.state == types.TASK_STATE_FAILED)


class _ExitWatcher:
    """Gets the last status of a task. It starts early, because the task may be gone before a pager has read all output."""

    def __init__(self, managers: Managers, task: types.Task) -> None:
        self._managers, self._task = managers, task
        self._is_due = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self._thread.start()

    def _watch(self) -> None:
        request = control.GetRequest(reference=self._task.id)
        while not _is_ended(self._task):
            self._is_due.wait(SLOW_POLL_PERIOD)
            time.sleep(POLL_PERIOD)
            try:
                self._task = self._managers.call(lambda stub: stub.GetTask, request).task
            except NotFound:
                self._task.status.state, self._task.status.error = types.TASK_STATE_SHUTDOWN, "its job was removed"
            except SwarmError:
                continue  # `status` gives up

    def status(self) -> types.TaskStatus:
        """Waits for the task's final status. Call it after the end of the output. Raises FailedPrecondition."""
        self._is_due.set()
        self._thread.join(EXIT_TIMEOUT)
        if self._thread.is_alive():
            raise FailedPrecondition(
                "the command has exited, but the managers lack its exit code; see `swarmctl status`"
            )
        return self._task.status

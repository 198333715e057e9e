"""The table of tasks in `service ps` and `node ps`. The tasks that a slot's current task replaced are indented below it."""

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from operator import itemgetter
from typing import Annotated, Any

import typer
from swarm.basics.clock import seconds_of
from swarm.basics.errors import NotFound
from swarm.basics.names import some_of
from swarm.rules.desired_states import desired_state
from swarm.specs.networking import ports
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import docker_objects, docker_rows, output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import SwarmListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import Managers
from orchestrator.client.calls import read_ahead, task_pages
from orchestrator.wording import words
from orchestrator.wording.objects import problem_of, wait_of

COLUMNS = ("ID", "NAME", "IMAGE", "NODE", "DESIRED STATE", "CURRENT STATE", "ERROR", "PORTS")
MAX_ERROR = 240  # characters of an error in a table; --no-trunc shows the whole error
_BAD = (types.TASK_STATE_FAILED, types.TASK_STATE_REJECTED, types.TASK_STATE_ORPHANED)
_ANY_MODE = types.ServiceMode(replicated=types.ReplicatedMode())  # no field of a task depends on it


@dataclass
class TaskListOptions(SwarmListOptions):
    """The flags of commands that list tasks."""

    no_resolve: Annotated[bool, typer.Option("--no-resolve", help="Show ids of services and nodes, not names")] = False


@dataclass(slots=True)
class TaskLine:
    """A task, the names of its service and node, and whether it was replaced."""

    task: types.Task
    names: control.TaskNames
    history: bool


def print_tasks(managers: Managers, wanted: Sequence[control.Filter], options: TaskListOptions) -> None:
    """Fetches the matching tasks and prints them."""
    found: list[tuple[types.Task, control.TaskNames]] = []
    rows: dict[str, list[str | Cell]] = {}  # built while the next page loads; a task that should run is never history
    now = time.time()
    for page in read_ahead(task_pages(managers, wanted)):
        for task, given in zip(page.tasks, page.names, strict=True):
            names = _ids(task, given) if options.no_resolve else given
            found.append((task, names))
            if not options.quiet and _rank(task) != _GONE:
                rows[task.id] = task_row(TaskLine(task, names, history=False), options.no_trunc, now)
    spec_of, lines = _specs(managers, options), in_order(found)
    output.print_list(
        options,
        COLUMNS,
        lines,
        row=lambda line: rows.get(line.task.id) or task_row(line, options.no_trunc, now),
        identity=lambda line: words.short_id(line.task.id, options.no_trunc),
        document=_document,
        fields=lambda line: _fields(line, spec_of(line), options),
    )
    if options.format == "table" and not options.quiet:
        _note_waits(lines)


def _note_waits(lines: Iterable[TaskLine]) -> None:
    """Says below the table what tasks wait for. In the column ERROR, a normal start would look like a failure."""
    waiting: dict[str, list[str]] = defaultdict(list)
    for line in lines:
        if (wait := wait_of(line.task, line.names)) and not _error_of(line):
            waiting[wait].append(" on ".join(filter(None, (_name_of(line), line.names.node))))
    for wait, tasks in waiting.items():
        output.long_note(f"{some_of(tasks)}: {wait}")


def _error_of(line: TaskLine) -> str:
    """What is wrong with the task or its node. For a task that restarts, that is the error of the task before it."""
    task, names = line.task, line.names
    return problem_of(task) or names.node_problem or (names.held_up if task.consecutive_failures else "")


def _name_of(line: TaskLine) -> str:
    task = line.task
    name = line.names.task or f"{task.service_name}.{task.slot or task.node_id}"
    return f"{name} (canary)" if task.canary else name


def _specs(managers: Managers, options: TaskListOptions) -> Callable[[TaskLine], types.ServiceSpec]:
    """A function that returns a task's spec. That takes a call for each service, so it does so only if the format needs
    it. Otherwise, or if the revision is gone, the spec has only the name of the image."""
    is_needed = output.shows(options.format, "Image", "Spec")

    @cache
    def revisions(service_id: str) -> dict[str, types.ServiceSpec]:
        try:
            found = managers.call(lambda stub: stub.ListRevisions, control.GetRequest(reference=service_id))
        except NotFound:
            return {}
        return {each.id: each.spec for each in found.revisions}

    def spec_of(line: TaskLine) -> types.ServiceSpec:
        known = revisions(line.task.service_id) if is_needed else {}
        least = types.TaskSpec(container=types.ContainerSpec(image=line.names.image))
        return known.get(line.task.revision_id) or types.ServiceSpec(task=least, mode=_ANY_MODE)

    return spec_of


def _fields(line: TaskLine, spec: types.ServiceSpec, options: TaskListOptions) -> Mapping[str, Any]:
    """Docker's fields for the row of a task. As in Docker, only tables indent the tasks that were replaced."""
    task = line.task
    name = f"{task.service_id if options.no_resolve else task.service_name}.{task.slot or task.node_id}"
    indent = " \\_ " if line.history and options.format.startswith("table ") else ""
    return docker_rows.task(
        docker_objects.task(task, line.names, spec, {}), indent + name, task.host_ports, whole=options.no_trunc
    )


def _ids(task: types.Task, names: control.TaskNames) -> control.TaskNames:
    """The names without those of the service and the node."""
    name = f"{task.service_id}.{task.slot or task.node_id}"
    return control.TaskNames(task=name, image=names.image, node_problem=names.node_problem, held_up=names.held_up)


def in_order(found: Iterable[tuple[types.Task, control.TaskNames]]) -> list[TaskLine]:
    """Sorts by service and slot (or node). Within a slot, tasks that should run come first, then prepared replacements,
    then stopped tasks; newer tasks come before older ones. All but the first task of a slot are history."""
    keyed = [(_place(task), _rank(task), _age(task), task, names) for task, names in found]
    lines = []
    before: tuple[Any, ...] | None = None
    for place, rank, _, task, names in sorted(keyed, key=itemgetter(0, 1, 2)):
        lines.append(TaskLine(task, names, history=place == before and rank == _GONE))
        before = place
    return lines


_SERVING, _NEXT, _GONE = range(3)


def _rank(task: types.Task) -> int:
    """The rank of a task in its slot. The newest task may not be the current one: a cancelled update leaves a newer
    task behind."""
    if task.desired_state >= types.TASK_STATE_SHUTDOWN:
        return _GONE
    return _SERVING if task.desired_state == types.TASK_STATE_RUNNING else _NEXT


def _place(task: types.Task) -> tuple[str, int, str]:
    return task.service_name or task.service_id, task.slot, "" if task.slot else task.node_id


def _age(task: types.Task) -> tuple[int, float]:
    meta = task.meta
    return -meta.created_index, -seconds_of(meta.created_at)


def task_row(line: TaskLine, whole: bool, now: float) -> list[str | Cell]:
    """One row of the table."""
    task, names, status = line.task, line.names, line.task.status
    name, error = _name_of(line), words.shorten(_error_of(line), MAX_ERROR, whole)
    state = words.enum_word(types.TaskState.DESCRIPTOR, status.state)
    age = f" {words.ago(output.since(status.at, now))}" if status.HasField("at") else ""
    only_notice = status.state == types.TASK_STATE_RUNNING and not status.error and not names.node_problem
    colour = "yellow" if only_notice else "red"
    return [
        words.short_id(task.id, whole),
        Cell(f" \\_ {name}" if line.history else name, "dim" if line.history else "bold"),
        Cell(names.image, short=words.short_image(names.image)),
        names.node or words.short_id(task.node_id, whole),
        _desired(task).capitalize(),
        Cell(f"{state.capitalize()}{age}{_health(task)}", _style(line)),
        Cell(error, colour, value=None if error else words.shorten(wait_of(task, names), MAX_ERROR, whole)),
        ports.describe(task.host_ports) if task.host_ports and _has_ports(task) else "",
    ]


def _desired(task: types.Task) -> str:
    """The desired state. A job's task should complete."""
    state = desired_state(task)
    return "complete" if task.run and state == "running" else state


def _has_ports(task: types.Task) -> bool:
    """Whether the task's host has opened its ports: only while the task is placed there and has not exited."""
    return types.TASK_STATE_ASSIGNED <= task.status.state <= types.TASK_STATE_RUNNING


def _health(task: types.Task) -> str:
    if task.status.state != types.TASK_STATE_RUNNING or task.status.health in (0, types.HEALTH_STATE_HEALTHY):
        return ""
    return f" ({words.enum_word(types.HealthState.DESCRIPTOR, task.status.health)})"


def _style(line: TaskLine) -> str:
    state = line.task.status.state
    if state in _BAD:
        return "red"
    if line.history:
        return "dim"
    return "green" if state == types.TASK_STATE_RUNNING else "yellow"


def _document(line: TaskLine) -> dict[str, Any]:
    return {**as_json(line.task), "names": as_json(line.names)}

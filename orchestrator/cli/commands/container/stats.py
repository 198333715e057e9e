"""`swarmctl top` and `swarmctl stats`: show the processes and the resource usage of tasks and standalone containers."""

import time
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import NotFound, SwarmError
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import inside_pb2 as inside

from orchestrator.cli import completion
from orchestrator.cli.container_host import ContainerHost, check_running, container_named, nothing_named
from orchestrator.cli.formatting import docker_rows, output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.records import TemplateRecord
from orchestrator.cli.invocation import OnNode, StackOrContainer, session
from orchestrator.cli.progress.all_nodes import answers
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.calls import ALL_NODES_TIMEOUT
from orchestrator.client.target import THIS_HOST
from orchestrator.docker.containers import is_up
from orchestrator.wording import words
lazy from orchestrator.client.session import Session

PERIOD = 1.0  # seconds between two measurements
_CLEAR = "\033[H\033[J"
COLUMNS = ("TASK", "NODE", "CPU %", "MEM USAGE / LIMIT", "MEM %", "NET I/O", "BLOCK I/O", "PIDS")
FIELDS = ("Name", "Node", "CPUPerc", "MemUsage", "MemPerc", "NetIO", "BlockIO", "PIDs")  # Docker's names of the columns
_HEADINGS = {**dict(zip(FIELDS, COLUMNS, strict=True)), "ID": "CONTAINER ID", "Name": "NAME"}


def top(context: typer.Context, target: StackOrContainer, *, node: OnNode = "") -> None:
    """Show the processes of a running container or task, or of all tasks of a service or stack."""
    client = session(context)
    if found := container_named(client, node, target):
        check_running(found[1])
    response = UsageReader(client, node, [target]).sample(processes=True)
    for notice in response.notices:
        output.note(notice)
    rows = [
        (
            task.task_name, str(process.pid), str(process.parent), str(process.uid), words.about(process.age),
            _clock(process.cpu_seconds), words.size(process.memory_bytes), process.command,
        )
        for task in response.tasks
        for process in task.processes
    ]  # fmt: skip
    output.table(("TASK", "PID", "PPID", "UID", "AGE", "CPU TIME", "MEMORY", "COMMAND"), rows)


@dataclass
class StatsFlags:
    no_stream: Annotated[bool, typer.Option("--no-stream", help="Show one result and exit")] = False
    format: Annotated[str, typer.Option("--format", metavar=output.LIST_FORMATS, help="Output format")] = "table"
    node: OnNode = ""

    def __post_init__(self) -> None:
        output.check_format(self.format, ("table", "json", "full"), templates=True)


@takes(StatsFlags)
def stats(
    context: typer.Context,
    targets: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[STACK|SERVICE|TASK|CONTAINER]…",
            help="Names or ids; default: all tasks, and this host's containers",
            autocompletion=completion.containers_services_and_stacks,
        ),
    ] = None,
    *,
    options: StatsFlags,
) -> None:
    """Show the resource usage of stacks, services, tasks or containers: CPU, memory, network, disk and processes."""
    usage = UsageReader(session(context), options.node, targets or [])
    if options.format == "table" and output.is_terminal():
        before = _first_table(usage, clear=not options.no_stream)
        if options.no_stream:
            return
    else:
        before = usage.sample()
    while True:
        time.sleep(PERIOD)
        now = usage.sample()
        if options.format == "full":
            output.print_json([as_json(task) for task in now.tasks])
        else:
            if not options.no_stream and output.is_terminal():
                output.finished_line(_CLEAR)
            if options.format == "table":
                output.table(COLUMNS, rows(before.tasks, now.tasks))
            else:
                output.print_records(options.format, records(before.tasks, now.tasks, usage.as_typed), _HEADINGS)
        for notice in now.notices:  # after the table, because each table clears the terminal
            output.note(notice)
        if options.no_stream:
            return
        before = now


def _first_table(usage: UsageReader, *, clear: bool) -> inside.LookResponse:
    """Prints the rows of each node as soon as it has sent both samples. Returns the second sample."""
    now = inside.LookResponse()
    with closing(usage.parts()) as earlier:
        before = {task.task_id: task for task in next(earlier).tasks}
        time.sleep(PERIOD)

        def parts() -> Iterator[list[tuple[str, ...]]]:
            for part in usage.parts():
                now.MergeFrom(part)
                while (
                    any(task.task_id not in before for task in part.tasks) and (more := next(earlier, None)) is not None
                ):
                    before.update((task.task_id, task) for task in more.tasks)
                yield rows(before.values(), part.tasks)

        if clear:
            output.finished_line(_CLEAR)
        if not output.table_in_parts(COLUMNS, parts()):
            output.table(COLUMNS, [])
    for notice in now.notices:
        output.note(notice)
    return now


class UsageReader:
    """The resource usage of the targets: containers of one host, and tasks. Without targets: all tasks, and all
    containers of the host."""

    def __init__(self, client: Session, node: str, targets: list[str]) -> None:
        self._session = client
        self._host = ContainerHost(client, node)
        self._every = not targets
        found = {target: container_named(client, node, target) for target in targets}
        self._tasks = [target for target, one in found.items() if one is None]
        self._names = {one[1].id: one[1].name for one in found.values() if one is not None}
        self.as_typed = {one[1].id: target for target, one in found.items() if one is not None}  # by container id
        self._has_tasks = bool(self._tasks) or (self._every and not node and client.has_managers)

    def sample(self, *, processes: bool = False) -> inside.LookResponse:
        response = self._containers(processes)
        if self._has_tasks:
            request = inside.LookRequest(references=self._tasks, processes=processes)
            with self._naming_misses():
                response.MergeFrom(self._look(request))
        return response

    def parts(self) -> Generator[inside.LookResponse]:
        """A sample in one or more parts, as the nodes answer."""
        of_host = self._containers(processes=False)
        if not self._has_tasks:
            yield of_host
            return
        managers, request = self._session.inside(), inside.LookRequest(references=self._tasks)
        parts = answers(managers, lambda stub: stub.Look, lambda stub: stub.StreamLook, request, ALL_NODES_TIMEOUT)
        with self._naming_misses():
            for part in parts:
                part.MergeFrom(of_host)
                of_host.Clear()
                yield part

    def _look(self, request: inside.LookRequest) -> inside.LookResponse:
        return self._session.inside().call(lambda stub: stub.Look, request, timeout=ALL_NODES_TIMEOUT)

    @contextmanager
    def _naming_misses(self) -> Iterator[None]:
        """Replaces the managers' NotFound, which mentions neither containers nor stacks."""
        try:
            yield
        except NotFound:
            for target in self._tasks:
                try:
                    self._look(inside.LookRequest(references=[target]))
                except NotFound as error:
                    raise nothing_named(target) from error
            raise

    def _containers(self, processes: bool) -> inside.LookResponse:
        if self._every:
            self._names = self._running()
        if not self._names:
            return inside.LookResponse()
        request = inside.LookRequest(references=list(self._names), processes=processes)
        response = self._host.inside.call(lambda stub: stub.Look, request)
        for usage in response.tasks:
            usage.task_name, usage.node_name = self._names[usage.task_id], self._host.node or THIS_HOST
        return response

    def _running(self) -> dict[str, str]:
        """All containers of the host, by id. Raises SwarmError if there is nothing else to show."""
        if self._has_tasks and not self._session.has_daemon:
            return {}
        request = containers.ListContainersRequest()
        try:
            found = self._host.containers.call(lambda stub: stub.List, request).containers
        except SwarmError:  # swarmd does not run
            if not self._has_tasks:
                raise
            return {}
        return {each.id: each.name for each in found if is_up(each)}


def rows(before: Iterable[inside.TaskUsage], now: Iterable[inside.TaskUsage]) -> list[tuple[str, ...]]:
    """The table's row for each task, sorted by name. CPU usage is measured between the two samples; 100 % is one CPU."""
    earlier = {task.task_id: task for task in before}
    found: list[tuple[str, ...]] = []
    for task in sorted(now, key=lambda task: task.task_name):
        last = earlier.get(task.task_id)
        passed = task.at - last.at if last is not None else 0
        cpu = (
            f"{100 * (task.cpu_seconds - last.cpu_seconds) / passed:.2f}%" if last is not None and passed > 0 else "--"
        )
        share = 100 * task.memory_bytes / task.memory_limit if task.memory_limit else 0
        found.append(
            (
                task.task_name,
                task.node_name,
                cpu,
                f"{words.size(task.memory_bytes)} / {words.size(task.memory_limit)}",
                f"{share:.2f}%",
                f"{words.size(task.received_bytes)} / {words.size(task.sent_bytes)}",
                f"{words.size(task.read_bytes)} / {words.size(task.written_bytes)}",
                str(task.process_count),
            )
        )
    return found


def records(
    before: Iterable[inside.TaskUsage], now: Iterable[inside.TaskUsage], as_typed: Mapping[str, str]
) -> list[TemplateRecord]:
    """The rows with Docker's field names, for templates and JSON."""
    tasks = sorted(now, key=lambda task: task.task_name)
    found = []
    for task, row in zip(tasks, rows(before, tasks), strict=True):
        identity = words.short_id(task.task_id)
        fields = {
            "ID": identity,
            "Container": as_typed.get(task.task_id, identity),
            **dict(zip(FIELDS, row, strict=True)),
        }
        found.append(
            TemplateRecord({**fields, "MemUsage": docker_rows.memory_usage(task.memory_bytes, task.memory_limit)})
        )
    return found


def _clock(seconds: float) -> str:
    whole = int(seconds)
    return f"{whole // 3600:02}:{whole // 60 % 60:02}:{whole % 60:02}"

"""`swarmctl service logs` and `swarmctl logs`: prints the output of all tasks of services, which the managers merge, or
of a standalone container. `swarmctl route logs` does the same for the proxies' access logs."""

import sys
import time
from dataclasses import asdict, dataclass, replace
from typing import Annotated

import typer
from swarm.basics.clock import rfc3339_fixed
from swarm.basics.errors import NotFound, Unavailable
from swarm.rules.log_lines import Line, LineSource, grep_filter
from swarm.rules.long_lines import whole_lines
from swarm.specs.syntax.quantities import count
from swarm.text.escaping import visible, visible_output
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2

from orchestrator.cli import completion
from orchestrator.cli.container_host import container_named, is_stack, nothing_named
from orchestrator.cli.flags.times import moment
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import OnNode, StackOrContainer, session
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import resumed_logs
from orchestrator.client.session import Session
lazy from orchestrator.client.stacks.current import of_stack

_COLOURS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)  # ANSI colours; each task gets the next one


@dataclass
class RangeFlags:
    """The flags that choose lines."""

    follow: Annotated[bool, typer.Option("--follow", "-f", help="Follow new output")] = False
    tail: Annotated[str, typer.Option("--tail", "-n", metavar="N|all", help="Lines of each log from the end")] = "all"
    since: Annotated[
        str | None, typer.Option("--since", metavar="TIME", help="From a time (2026-01-31T12:00:00) or age (10m) on")
    ] = None
    until: Annotated[str | None, typer.Option("--until", metavar="TIME", help="Up to a time or age")] = None
    grep: Annotated[
        str,
        typer.Option("--grep", metavar="REGEX", help="Only lines that match; --tail counts those. (?i) ignores case"),
    ] = ""
    sort: Annotated[
        bool | None,
        typer.Option("--sort/--no-sort", help="Wait for slow nodes, to sort all lines; default: unless on a terminal"),
    ] = None

    def __post_init__(self) -> None:
        """Refuses malformed times and expressions before anything connects to a manager."""
        moment(self.since, "--since", 0.0)
        moment(self.until, "--until", 0.0)
        grep_filter(self.grep)


@dataclass
class LogFlags(RangeFlags):
    """The flags of `service logs`."""

    timestamps: Annotated[bool, typer.Option("--timestamps", "-t", help="Show when each line was printed")] = False
    ended: Annotated[
        bool, typer.Option("--all", "-a", help="Include replaced and removed tasks, as --since and --until do")
    ] = False
    no_task_ids: Annotated[bool, typer.Option("--no-task-ids", help="Label without task ids")] = False
    no_resolve: Annotated[bool, typer.Option("--no-resolve", help="Label with ids instead of names")] = False
    no_trunc: Annotated[bool, typer.Option("--no-trunc", help="Show whole ids")] = False
    raw: Annotated[bool, typer.Option("--raw", help="Show the lines as they are, without labels")] = False


@takes(LogFlags)
def logs(
    context: typer.Context,
    service: Annotated[
        str, typer.Argument(metavar="SERVICE|TASK", help="Name or id", autocompletion=completion.names_of("service"))
    ],
    *,
    options: LogFlags,
) -> None:
    """Show the output of a service, or of one task."""
    show_logs(session(context), control.ServiceLogsRequest(reference=service), options)


@dataclass
class TargetLogFlags(LogFlags):
    """The flags of `logs`."""

    node: OnNode = ""


@takes(TargetLogFlags)
def target_logs(context: typer.Context, target: StackOrContainer, *, options: TargetLogFlags) -> None:
    """Show the output of a stack, a service, a task or a standalone container."""
    client = session(context)
    found = container_named(client, options.node, target)
    if found is None:
        _show_logs_in_swarm(client, target, options)
        return
    host, container = found
    wanted = _request(options)
    request = node_pb2.TaskLogsRequest(
        task_ids=[container.id], follow=wanted.follow, tail=wanted.tail, grep=wanted.grep
    )
    for name in ("since", "until"):
        if wanted.HasField(name):
            getattr(request, name).CopyFrom(getattr(wanted, name))
    printer = Printer(replace(options, raw=True), colour=False)
    caller, method = host.logs
    for line in whole_lines(resumed_logs(caller, request, method)):
        printer.show(line)


def _show_logs_in_swarm(client: Session, target: str, options: LogFlags) -> None:
    if is_stack(client, target):  # first, because a stack's name may also be the beginning of an id
        subject = control.ServiceLogsRequest(filters=[of_stack(target)])
    else:
        subject = control.ServiceLogsRequest(reference=target)
    try:
        show_logs(client, subject, options)
    except NotFound as error:
        raise nothing_named(target) from error


@takes(RangeFlags)
def access_logs(
    context: typer.Context,
    subject: Annotated[
        str,
        typer.Argument(
            metavar="[DOMAIN|SERVICE]",
            help="Only its requests",
            show_default=False,
            autocompletion=completion.names_of("service"),
        ),
    ] = "",
    *,
    options: RangeFlags,
) -> None:
    """Show the requests that the proxies got. `swarm update --proxy-access-log` turns the log on."""
    flags = LogFlags(**asdict(options), timestamps=True, no_task_ids=True)
    show_logs(session(context), control.ServiceLogsRequest(reference=subject, access=True), flags)


def show_logs(client: Session, subject: control.ServiceLogsRequest, options: LogFlags) -> None:
    """Prints logs. `subject` selects the services or the task."""
    request = _request(options)
    request.MergeFrom(subject)
    printer = Printer(options, colour=output.is_terminal())
    is_missing = False
    for line in whole_lines(resumed_logs(client.control(), request)):
        printer.show(line)
        is_missing |= line.source.missing
    if is_missing:
        raise typer.Exit(Unavailable.exit_code)  # the notices say why


def _request(options: LogFlags) -> control.ServiceLogsRequest:
    now = time.time()
    of_all_tasks = options.ended or options.since is not None or options.until is not None
    return control.ServiceLogsRequest(
        follow=options.follow,
        tail=-1 if options.tail == "all" else count(options.tail, "--tail"),
        grep=options.grep,
        ended=of_all_tasks,
        archived=of_all_tasks,
        unsorted=output.is_terminal() if options.sort is None else not options.sort,
        since=moment(options.since, "--since", now),
        until=moment(options.until, "--until", now),
    )


class Printer:
    """Labels lines and writes them: what a task wrote to stderr goes to stderr."""

    def __init__(self, options: LogFlags, *, colour: bool) -> None:
        self._options = options
        self._colour = colour
        self._colours: dict[str, int] = {}
        self._width = 0
        self._prefixes: dict[LineSource, str] = {}

    def show(self, line: Line) -> None:
        stdout, stderr = sys.stdout, sys.stderr
        if line.source.notice:
            stdout.flush()
            stderr.write(f"Note: {visible(line.source.notice)}\n")
            stderr.flush()
            return
        text = line.text.decode("utf-8", "replace")
        stream = stderr if line.source.stream == control.LOG_STREAM_STDERR else stdout
        if stream.isatty():  # files and pipes get what the program wrote
            text = visible_output(text, colours=output.is_terminal(stream))
        stamp = f"{rfc3339_fixed(*divmod(line.at, 10**9))} " if self._options.timestamps else ""
        stream.write(f"{stamp}{self._prefix(line.source)}{text}\n")
        if self._options.follow or self._options.sort is False or stream is stderr:
            stream.flush()

    def _prefix(self, source: LineSource) -> str:
        if self._options.raw:
            return ""
        if source not in self._prefixes:
            label = visible(self._label(source))
            if len(label) > self._width:
                self._width = len(label)
                self._prefixes.clear()
            padded = label.ljust(self._width)
            if self._colour:
                colour = self._colours.setdefault(source.task_id, _COLOURS[len(self._colours) % len(_COLOURS)])
                padded = f"\033[{colour}m{padded}\033[0m"
            self._prefixes[source] = f"{padded} | "
        return self._prefixes[source]

    def _label(self, source: LineSource) -> str:
        options = self._options
        identity = source.task_id if options.no_trunc else source.task_id[:12]
        if options.no_resolve:
            return f"{identity}@{source.node_id if options.no_trunc else source.node_id[:12]}"
        name = source.task_name if options.no_task_ids else f"{source.task_name}.{identity}"
        return f"{name}@{source.node_name or source.node_id[:12]}"

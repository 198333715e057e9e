"""`swarmctl status` and `swarmctl service explain`."""

import shutil
import textwrap
from collections.abc import Iterator, Sequence
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument, Unavailable
from swarm.v1 import overview_pb2 as overview
from swarm.v1.overview_pb2_grpc import OverviewStub

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import EXIT_PROBLEMS, effect_lines, finding_lines, text_width
from orchestrator.cli.formatting.forecasts import note_forecast, print_forecast
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import Service, session
from orchestrator.client.caller import Caller
from orchestrator.client.forecasts import get_forecast
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.wording.encryption import coverage
from orchestrator.wording.findings import count_problems, group_by_cause, sum_up_similar
from orchestrator.wording.words import ago, plural

LEADER_TIMEOUT = 1.0  # seconds to find a leader after a manager said that there is none
MAX_BACKUPS = 3  # stacks whose backups the summary names
Format = Annotated[str, typer.Option("--format", "-f", metavar="text|json|TEMPLATE", help="Output format")]
Reference = Annotated[
    str, typer.Argument(metavar="[STACK|SERVICE]", help="Show only what concerns this one", show_default=False)
]
Without = Annotated[
    list[str] | None,
    typer.Option("--without", metavar="NODE|KEY=VALUE|each", help="Forecast what the loss of nodes would break"),
]


def status(
    context: typer.Context, reference: Reference = "", output_format: Format = "text", without: Without = None
) -> None:
    """Show the problems of the swarm, a stack or a service, and what to do. Exits with code 1 if there is a problem."""
    output.check_format(output_format, ("text", "json"), templates=True)
    if without:
        _forecast(session(context).overview(), without, reference, output_format)
        return
    target: Target = context.find_root().obj
    client = Session(target.find(), failover_timeout=LEADER_TIMEOUT)
    context.call_on_close(client.close)
    managers = client.overview()
    response = _status(managers, reference)
    problems = count_problems(response.findings)
    if output_format == "text":
        rows = shutil.get_terminal_size().lines if output.is_terminal() else 0
        for line in status_lines(response, text_width(), rows):
            output.line(line)
        if response.leader and response.services and not response.service and not problems:
            note_forecast(managers, response.stack)
    else:
        output.print_document(output_format, as_json(response))
    if problems:
        raise typer.Exit(EXIT_PROBLEMS)


def _forecast(managers: Caller[OverviewStub], without: Sequence[str], reference: str, output_format: str) -> None:
    if reference and (service := _status(managers, reference).service):
        raise InvalidArgument(
            f'"{service}" is a service, but a forecast covers a stack or the swarm; leave that name out'
        )
    request = overview.ForecastRequest(without=without, stack=reference)
    if output_format == "text":
        print_forecast(managers, request)
    else:
        output.print_document(output_format, as_json(get_forecast(managers, request)))


def _status(managers: Caller[OverviewStub], reference: str) -> overview.GetStatusResponse:
    """The leader's response. Without a leader, that of any manager, which still knows what is missing."""
    try:
        return managers.call(lambda stub: stub.GetStatus, overview.GetStatusRequest(reference=reference))
    except Unavailable:
        return managers.call(lambda stub: stub.GetStatus, overview.GetStatusRequest(reference=reference, stale=True))


def _summary(response: overview.GetStatusResponse) -> str:
    problems = count_problems(response.findings)
    leader = f"leader {response.leader}" if response.leader else "no leader, so this may be outdated"
    running = plural(response.running_tasks, "running task")
    if not response.service:
        running = f"{plural(response.services, 'service')}, {running}"
    where, healthy = _describe_subject(response)
    heading = f"{plural(problems, 'problem')} in {where}" if problems else healthy
    if response.only_teams or response.stack or response.service:
        return f"{heading}: {running}" if response.leader else f"{heading}: {running} ({leader})"
    size = f"{plural(response.nodes, 'node')}, {plural(response.managers, 'manager')} ({leader}), {running}"
    if encrypted := coverage(response.encryption):
        size += f", {encrypted}"
    return f"{heading}: {size}"


def _describe_subject(response: overview.GetStatusResponse) -> tuple[str, str]:
    """What the response covers, and the sentence that calls it healthy."""
    if name := response.stack or response.service:
        type_ = "stack" if response.stack else "service"
        return f"{type_} {name}", f"{type_.capitalize()} {name} is healthy"
    if response.only_teams:  # members get only some findings, so "healthy" must not seem to cover the swarm
        return "your teams", "Your services are healthy"
    return "the swarm", "The swarm is healthy"


def _backups(ages: Sequence[overview.BackupAge]) -> str:
    def shown(age: overview.BackupAge) -> str:
        return f"{age.name or 'swarm state'} {ago(output.since(age.at)) if age.HasField('at') else 'never'}"

    named, state = ([shown(each) for each in ages if bool(each.name) == has_name] for has_name in (True, False))
    parts = [*named[:MAX_BACKUPS], *(["the other stacks later"] if named[MAX_BACKUPS:] else []), *state]
    return f"Last complete backups: {', '.join(parts)}" if parts else ""


def status_lines(response: overview.GetStatusResponse, columns: int, rows: int = 0) -> Iterator[str]:
    """The text for one screen. With `rows`, leaves out the last findings if there are too many."""
    first = textwrap.wrap(_summary(response), columns) + textwrap.wrap(_backups(response.backups), columns)
    yield from first
    blocks = []
    for cause, effects in sum_up_similar(group_by_cause(response.findings)):
        blocks.append(list(finding_lines(cause, columns)))
        blocks += (list(effect_lines(each, columns)) for each in effects)
    # Beside the findings, there are an empty line, the last line and the prompt.
    left = rows - len(first) - 3 if rows else sum(map(len, blocks))
    if blocks:
        yield ""
    for number, block in enumerate(blocks):
        left -= len(block)
        if left < 0 and number:
            yield f"… and {len(blocks) - number} more: swarmctl status | less"
            return
        yield from block


def explain(context: typer.Context, service: Service, output_format: Format = "text") -> None:
    """Show for each node whether it can take another task of the service, and why not."""
    output.check_format(output_format, ("text", "json"), templates=True)
    request = overview.ExplainServiceRequest(reference=service)
    response = session(context).overview().call(lambda stub: stub.ExplainService, request)
    if output_format != "text":
        output.print_document(output_format, as_json(response))
        return
    summary = response.summary
    wanted = max(summary.desired, summary.expected)
    output.line(f"Service {summary.service.spec.name}: {summary.running} of {wanted} tasks running")
    if summary.service.stopped:
        output.line(f"It is stopped; `swarmctl service start {summary.service.spec.name}` starts it.")
    elif summary.service.waiting:
        output.line("It waits for other services (--depends-on).")
    for task in response.waiting:
        for line in textwrap.wrap(f"Task {task.task_name} waits: {task.reason}", text_width(), subsequent_indent="  "):
            output.line(line)
    output.line()
    output.table(
        ("NODE", "TASKS", "ALL TASKS", "ANOTHER TASK", "WHY NOT"), [_verdict_row(node) for node in response.nodes]
    )
    if any(node.next for node in response.nodes):
        output.line()
        output.line(rule(response.spread))


def _verdict_row(node: overview.NodeVerdict) -> Sequence[str | Cell]:
    verdict = Cell("no", "yellow") if node.refusal else Cell("yes, the next" if node.next else "yes", "green")
    return [Cell(node.node_name, "bold"), str(node.tasks), str(node.all_tasks), verdict, node.refusal]


def rule(spread: Sequence[str]) -> str:
    """How the scheduler chooses among the nodes that can take a task."""
    choice = "to the node with the fewest tasks of this service, then of all services."
    if not spread:
        return f"The next task goes {choice}"
    return (
        f"Tasks are spread over the values of {', then '.join(spread)}. Among equal ones, the next task goes {choice}"
    )

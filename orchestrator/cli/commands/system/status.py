"""`swarmctl status` and `swarmctl service explain`."""

import shutil
import textwrap
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Annotated

import typer
from swarm.basics.errors import Unavailable
from swarm.basics.names import some_of
from swarm.v1 import overview_pb2 as overview
from swarm.v1.overview_pb2_grpc import OverviewStub

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import EXIT_PROBLEMS, finding_lines, text_width
from orchestrator.cli.formatting.forecasts import note_forecast, print_forecast
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import Service, session
from orchestrator.client.caller import Caller
from orchestrator.client.forecasts import get_forecast
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.wording.encryption import coverage
from orchestrator.wording.words import ago, plural

LEADER_TIMEOUT = 1.0  # seconds to find a leader after a manager said that there is none
MAX_EXPLAINED = 3  # volumes with findings of one kind
MAX_BACKUPS = 3  # stacks whose backups the summary names
Format = Annotated[str, typer.Option("--format", "-f", metavar="text|json|TEMPLATE", help="Output format")]
Without = Annotated[
    list[str] | None,
    typer.Option("--without", metavar="NODE|KEY=VALUE|each", help="Forecast what the loss of nodes would break"),
]


def status(context: typer.Context, output_format: Format = "text", without: Without = None) -> None:
    """Show all problems of the swarm, and what to do. Exits with code 1 if there is a problem."""
    output.check_format(output_format, ("text", "json"), templates=True)
    if without:
        request = overview.ForecastRequest(without=without)
        if output_format == "text":
            print_forecast(session(context).overview(), request)
        else:
            output.print_document(output_format, as_json(get_forecast(session(context).overview(), request)))
        return
    target: Target = context.find_root().obj
    client = Session(target.find(), failover_timeout=LEADER_TIMEOUT)
    context.call_on_close(client.close)
    managers = client.overview()
    response = _status(managers)
    problems = sum(not finding.note for finding in response.findings)
    if output_format == "text":
        rows = shutil.get_terminal_size().lines if output.is_terminal() else 0
        for line in status_lines(response, text_width(), rows):
            output.line(line)
        if response.leader and response.services and not problems:
            note_forecast(managers)
    else:
        output.print_document(output_format, as_json(response))
    if problems:
        raise typer.Exit(EXIT_PROBLEMS)


def _status(managers: Caller[OverviewStub]) -> overview.GetStatusResponse:
    """The leader's response. Without a leader, that of any manager, which still knows what is missing."""
    try:
        return managers.call(lambda stub: stub.GetStatus, overview.GetStatusRequest())
    except Unavailable:
        return managers.call(lambda stub: stub.GetStatus, overview.GetStatusRequest(stale=True))


def _summary(response: overview.GetStatusResponse) -> str:
    problems = sum(not finding.note for finding in response.findings)
    leader = f"leader {response.leader}" if response.leader else "no leader, so this may be outdated"
    running = f"{plural(response.services, 'service')}, {plural(response.running_tasks, 'running task')}"
    if response.only_teams:  # members get only some findings, so "healthy" must not seem to cover the swarm
        heading = f"{plural(problems, 'problem')} in your teams" if problems else "Your services are healthy"
        return f"{heading}: {running}" if response.leader else f"{heading}: {running} ({leader})"
    heading = f"{plural(problems, 'problem')} in the swarm" if problems else "The swarm is healthy"
    size = f"{plural(response.nodes, 'node')}, {plural(response.managers, 'manager')} ({leader}), {running}"
    if encrypted := coverage(response.encryption):
        size += f", {encrypted}"
    return f"{heading}: {size}"


def _backups(ages: Sequence[overview.BackupAge]) -> str:
    def shown(age: overview.BackupAge) -> str:
        return f"{age.name or 'swarm state'} {ago(output.since(age.at)) if age.HasField('at') else 'never'}"

    named, state = ([shown(each) for each in ages if bool(each.name) == has_name] for has_name in (True, False))
    parts = [*named[:MAX_BACKUPS], *(["the other stacks later"] if named[MAX_BACKUPS:] else []), *state]
    return f"Last complete backups: {', '.join(parts)}" if parts else ""


def _shortened(findings: Sequence[overview.Finding]) -> Iterator[overview.Finding]:
    """The findings, with one summary for the rest if many volumes have a finding of one kind. One node may have hundreds."""
    alike = defaultdict[tuple[str, str], list[overview.Finding]](list)
    for each in findings:
        if each.type == "volume":
            alike[each.severity, each.kind].append(each)
    for each in findings:
        group = alike[each.severity, each.kind] if each.type == "volume" else []
        if len(group) <= MAX_EXPLAINED + 1 or any(each is one for one in group[:MAX_EXPLAINED]):
            yield each
        elif each is group[MAX_EXPLAINED]:
            names = [one.name for one in group[MAX_EXPLAINED:]]
            what = "note" if each.note else "problem"
            yield overview.Finding(
                problem=f"{len(names)} more volumes have the {what} {each.kind}: {some_of(names)}",
                advice="`swarmctl status --format json` explains each" if each.advice else "",
                note=each.note,
            )


def status_lines(response: overview.GetStatusResponse, columns: int, rows: int = 0) -> Iterator[str]:
    """The text for one screen. With `rows`, leaves out the last findings if there are too many."""
    first = textwrap.wrap(_summary(response), columns) + textwrap.wrap(_backups(response.backups), columns)
    yield from first
    blocks = [list(finding_lines(finding, columns)) for finding in _shortened(response.findings)]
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

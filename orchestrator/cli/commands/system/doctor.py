"""`swarmctl doctor`: looks for defects of the hosts and of the network between them."""

import asyncio
import os
import textwrap
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import some_of
from swarm.v1 import system_pb2 as system
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import BackupPlan
lazy from swarm.specs.images.references import parse_image_reference
lazy from swarm.specs.networking.domains import parse_domain
lazy from swarm.specs.storage.backups import check_plan
lazy from swarm.specs.syntax.quantities import duration

from orchestrator.cli.commands.system.acceptance.results import CheckOutcome, explanations, rows, totals
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import EXIT_PROBLEMS, finding_lines, text_width
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import LIST_FORMATS, ListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import NodesOrAll, session
from orchestrator.cli.progress.all_nodes import answers
from orchestrator.cli.startup.lazy import OPTIONAL_FILE, takes
from orchestrator.client import labs
from orchestrator.wording import words
lazy from orchestrator.cli.commands.system.acceptance.plan import Options
lazy from orchestrator.cli.commands.system.acceptance.run import make_plan, run_checks
lazy from orchestrator.cli.report.archive import write_report
lazy from orchestrator.lab import lab

TIMEOUT = 90.0  # seconds
STEP_TIMEOUTS = (5, 3600)  # seconds; the least and the most
COLUMNS = ("NODE", "CHECK", "PROBLEM", "ADVICE")
_STYLES = {CheckOutcome.PASSED: "green", CheckOutcome.FAILED: "red", CheckOutcome.NOT_CHECKED: "yellow"}


def _option(flag: str, metavar: str, text: str, **limits: Any) -> Any:
    return typer.Option(flag, metavar=metavar, help=text, **limits)


@dataclass
class FullFlags:
    full: Annotated[bool, typer.Option("--full", help="Also run test containers")] = False
    port: Annotated[int | None, _option("--port", "PORT", "Port that --full publishes", min=1, max=65535)] = None
    pull: Annotated[str | None, _option("--pull", "IMAGE", "With --full: try a pull")] = None
    certificate: Annotated[str | None, _option("--certificate", "DOMAIN", "With --full: try a staging order")] = None
    backup_to: Annotated[str | None, _option("--backup-to", "TARGET", "With --full: back up and restore")] = None
    backup_secret: Annotated[str | None, _option("--backup-secret", "SECRET", "Keys for --backup-to")] = None
    timeout: Annotated[str | None, _option("--timeout", "DURATION", "For each step of --full; default 30s")] = None

    def parsed(self) -> Options | None:
        """The options of the full check, or None without --full. Raises InvalidArgument."""
        if not self.full:
            for name, value in asdict(self).items():
                if name != "full" and value is not None:
                    raise InvalidArgument(f"--{name.replace('_', '-')} works only with --full; add that")
            return None
        seconds = duration(self.timeout or "30s", "--timeout").ToSeconds()
        if not STEP_TIMEOUTS[0] <= seconds <= STEP_TIMEOUTS[1]:
            raise InvalidArgument(f"--timeout {self.timeout} is out of range; write 5s to 1h")
        if self.pull is not None:
            parse_image_reference(self.pull)
        backups = None
        if (self.backup_to, self.backup_secret) != (None, None):
            if not (self.backup_to and self.backup_secret):
                raise InvalidArgument("a backup needs both --backup-to and --backup-secret")
            check_plan(backups := BackupPlan(target=self.backup_to, secret=self.backup_secret))
        domain = "" if self.certificate is None else parse_domain(self.certificate)
        return Options(seconds, self.port or 0, self.pull or "", domain, backups)


@takes(FullFlags)
def doctor(
    context: typer.Context,
    nodes: NodesOrAll = None,
    *,
    fix: Annotated[bool, typer.Option("--fix", help="Repair networks that differ from their desired state")] = False,
    report: Annotated[
        str | None,
        typer.Option("--report", metavar=OPTIONAL_FILE, help="Write an archive without secrets for a bug report"),
    ] = None,
    form: Annotated[str, typer.Option("--format", metavar=LIST_FORMATS, help="Output format")] = "table",
    options: FullFlags,
) -> None:
    """Check the hosts and the network between them.

    Exits with code 1 if problems are left. With --report it prints only the name of the archive, and exits with 0.
    """
    how, full = ListOptions(format=form), options.parsed()
    request = system.DiagnoseRequest(nodes=nodes, fix=fix)
    if report is not None:
        if not how.is_table:
            raise typer.BadParameter("the archive has its own format; leave --format out", param_hint="'--report'")
        _write_report(context, request, full, Path(report or time.strftime("swarm-report-%Y%m%d-%H%M%S.tar.gz")))
    elif full:
        _run_full(context, request, full, how)
    else:
        diagnose(context, request, how)


def diagnose(context: typer.Context, request: system.DiagnoseRequest, how: ListOptions) -> None:
    """Prints the findings. Raises typer.Exit if there are problems."""
    in_parts = (lambda stub: stub.StreamDiagnosis) if how.is_live else None
    parts = answers(session(context).system(), lambda stub: stub.Diagnose, in_parts, request, TIMEOUT)
    parts = _with_lab_findings(parts)
    if how.is_table:
        response = _print_findings(parts)
    else:
        (response,) = parts
        output.print_list(
            how, COLUMNS, response.findings,
            row=lambda finding: (finding.name, finding.type, finding.problem, finding.advice),
            identity=lambda finding: finding.type, document=as_json,
        )  # fmt: skip
    if _problems(response):
        raise typer.Exit(EXIT_PROBLEMS)


def _with_lab_findings(parts: Iterable[system.DiagnoseResponse]) -> Iterator[system.DiagnoseResponse]:
    for part in parts:
        if not part.waiting_for:
            part.findings.extend(_lab_findings())
        yield part


def _lab_findings() -> list[Finding]:
    """Findings about a lab's broken ways to the outside. Its hosts cannot see those."""
    if not labs.in_use.get():
        return []
    if os.geteuid() != 0:
        output.note(f"To check the lab's way to the outside too, run this as root{labs.sudo_advice()}")
        return []
    return asyncio.run(lab.diagnose(labs.in_use.get()))


def _run_full(context: typer.Context, request: system.DiagnoseRequest, options: Options, how: ListOptions) -> None:
    client = session(context)
    plan = make_plan(client, request.nodes, options, context.find_root().obj.context_name)
    with output.live_line() as say:
        say("Checking the hosts…")
        diagnosis = client.system().call(lambda stub: stub.Diagnose, request, timeout=TIMEOUT)
        diagnosis.findings.extend(_lab_findings())
        results, notes = run_checks(client, plan, diagnosis, say)
    if how.is_table:
        cells = [(check, Cell(outcome, _STYLES[outcome]), nodes) for check, outcome, nodes in rows(results)]
        output.table(("CHECK", "RESULT", "NODES"), cells)
        lines = [line for finding in explanations(results) for line in finding_lines(finding, text_width())]
        for line in ["", *lines, *([""] if lines else []), totals(results)]:
            output.line(line)
    else:
        output.print_list(
            how, (*COLUMNS, "OUTCOME"), results,
            row=lambda each: (each.node, each.check, each.problem, each.advice, each.outcome),
            identity=lambda each: each.check, document=asdict,
        )  # fmt: skip
    for line in textwrap.wrap(" ".join(notes), text_width(), break_on_hyphens=False):
        output.note(line)
    if any(each.outcome != CheckOutcome.PASSED for each in results):
        raise typer.Exit(EXIT_PROBLEMS)


def _print_findings(parts: Iterable[system.DiagnoseResponse]) -> system.DiagnoseResponse:
    """Prints the findings as they arrive, and a summary.

    The summary comes first, unless findings were printed before it was known. Returns all parts as one."""
    total, has_printed = system.DiagnoseResponse(), False
    for part in parts:
        total.MergeFrom(part)
        lines = [line for finding in part.findings for line in finding_lines(_shown(finding), text_width())]
        if not part.waiting_for:
            summary = _summary(total)
            lines = [*lines, "", summary] if has_printed else [summary, *([""] if lines else []), *lines]
        for line in lines:
            output.line(line)
            has_printed = True
    return total


def _summary(response: system.DiagnoseResponse) -> str:
    problems, nodes = _problems(response), sorted(response.nodes)
    where = some_of(nodes) if output.is_terminal() else ", ".join(nodes)
    return f"{words.plural(problems, 'problem') if problems else 'No problems'} on {where}"


def _problems(response: system.DiagnoseResponse) -> int:
    return sum(not finding.note for finding in response.findings)


def _write_report(context: typer.Context, request: system.DiagnoseRequest, full: Options | None, path: Path) -> None:
    client = session(context)

    def checks(options: Options, diagnosis: system.DiagnoseResponse) -> dict[str, Any]:
        plan = make_plan(client, request.nodes, options, context.find_root().obj.context_name)
        with output.live_line() as say:
            results, notes = run_checks(client, plan, diagnosis, say)
        for line in (totals(results), *notes):
            output.note(line)
        return {"results": list(map(asdict, results)), "notes": notes}

    for line in write_report(client, request, path, partial(checks, full) if full else None):
        output.note(f"Left out: {line}")
    output.line(str(path))


def _shown(finding: Finding) -> Finding:
    advice = "repaired" if finding.note else finding.advice
    return Finding(problem=f"{finding.name}: {finding.problem}", advice=advice, note=finding.note)

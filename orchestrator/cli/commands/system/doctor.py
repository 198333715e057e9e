"""`swarmctl doctor`: looks for defects of the hosts and of the network between them."""

from __future__ import annotations

import time
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import typer
from swarm.names import some_of
from swarm.v1 import system_pb2 as system
from swarm.v1.overview_pb2 import Finding

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import EXIT_PROBLEMS, finding_lines, text_width
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import LIST_FORMATS, ListOptions
from orchestrator.cli.invocation import NodesOrAll, session
from orchestrator.cli.progress.all_nodes import answers
from orchestrator.cli.startup.lazy import OPTIONAL_FILE
from orchestrator.wording import words

TIMEOUT = 90.0  # seconds
COLUMNS = ("NODE", "CHECK", "PROBLEM", "ADVICE")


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
) -> None:
    """Check the hosts for problems: kernel, binaries, cgroups, disk, clock, firewall, the ports and packets between
    hosts, and networks that were changed externally.

    Exits with code 1 if problems are left. With --report it prints only the name of the archive, and exits with 0.
    """
    how = ListOptions(format=form)
    request = system.DiagnoseRequest(nodes=nodes, fix=fix)
    if report is not None:
        if not how.is_table:
            raise typer.BadParameter("the archive has its own format; leave --format out", param_hint="'--report'")
        _write_report(context, request, Path(report or time.strftime("swarm-report-%Y%m%d-%H%M%S.tar.gz")))
        return
    in_parts = (lambda stub: stub.StreamDiagnosis) if how.is_live else None
    parts = answers(session(context).system(), lambda stub: stub.Diagnose, in_parts, request, TIMEOUT)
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


def _print_findings(parts: Iterable[system.DiagnoseResponse]) -> system.DiagnoseResponse:
    """The summary comes first, unless findings were printed before it was known. Returns all parts as one."""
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


def _write_report(context: typer.Context, request: system.DiagnoseRequest, path: Path) -> None:
    from orchestrator.cli.report.archive import write_report

    for line in write_report(session(context), request, path):
        output.note(f"Left out: {line}")
    output.line(str(path))


def _shown(finding: Finding) -> Finding:
    advice = "repaired" if finding.note else finding.advice
    return Finding(problem=f"{finding.name}: {finding.problem}", advice=advice, note=finding.note)

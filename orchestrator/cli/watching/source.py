"""What the live view shows: queries the managers and converts their responses to rows. Knows nothing of the screen."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarm.v1 import control_pb2 as control
from swarm.v1 import overview_pb2 as overview

from orchestrator.cli.formatting.rows import node_row, service_row
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.objects.task_table import in_order, task_row
from orchestrator.client.session import Session
from orchestrator.wording import words
from orchestrator.wording.findings import EFFECT_MARK, group_by_cause
from orchestrator.wording.health import service_problems
from orchestrator.wording.objects import manager_statuses, name_of

MAX_ROWS = 1000  # one page of the managers' lists
TIMEOUT = 5.0  # seconds for a response


@dataclass(frozen=True)
class WatchRow:
    """One object in the table. `reference` is what commands call the object. It is empty if it has neither tasks nor logs."""

    id: str
    cells: tuple[Cell, ...]
    reference: str = ""
    detail: str = ""  # the full text of its problem


@dataclass(frozen=True)
class Query:
    """What to show. The tasks may be those of one service or one node."""

    view: str
    service: str = ""
    node: str = ""


@dataclass(frozen=True)
class ViewData:
    """The response to a `Query`."""

    status: overview.GetStatusResponse
    rows: Sequence[WatchRow]


class SwarmReader:
    """Asks the managers. One thread at a time may use it."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._control = session.control()
        self._overview = session.overview()

    def fetch(self, query: Query) -> ViewData:
        """Reads the data of a view. Raises SwarmError."""
        status = self._overview.call(lambda stub: stub.GetStatus, overview.GetStatusRequest(), timeout=TIMEOUT)
        if query.view == "problems":
            return ViewData(status, self._problems(status))
        if query.view == "tasks":
            return ViewData(status, self._tasks(query))
        return ViewData(status, self._nodes() if query.view == "nodes" else self._services(status))

    def close(self) -> None:
        """Closes the connections, which also cancels a running call."""
        self._session.close()

    def _services(self, status: overview.GetStatusResponse) -> list[WatchRow]:
        request = control.ListRequest(page_size=MAX_ROWS)
        response = self._control.call(lambda stub: stub.ListServices, request, timeout=TIMEOUT)
        return service_lines(response.services, status.findings)

    def _nodes(self) -> list[WatchRow]:
        request = control.ListRequest(page_size=MAX_ROWS)
        response = self._control.call(lambda stub: stub.ListNodes, request, timeout=TIMEOUT)
        statuses = manager_statuses(response)
        rows = []
        for node in response.nodes:
            _, name, state, availability, manager, _, address = _cells(node_row(node, statuses.get(node.id, ""), ""))
            rows.append(
                WatchRow(node.id, (name, state, availability, manager, address), name_of(node), node.status.message)
            )
        return rows

    def _tasks(self, query: Query) -> list[WatchRow]:
        filters = [control.Filter(key="desired-state", value="running")]
        filters += [control.Filter(key="service", value=query.service)] if query.service else []
        filters += [control.Filter(key="node", value=query.node)] if query.node else []
        request = control.ListTasksRequest(filters=filters, with_exited=True, page_size=MAX_ROWS)
        response = self._control.call(lambda stub: stub.ListTasks, request, timeout=TIMEOUT)
        rows, now = [], time.time()
        for line in in_order(zip(response.tasks, response.names, strict=True)):
            _, name, image, node, _, state, error, _ = _cells(task_row(line, True, now))
            rows.append(WatchRow(line.task.id, (name, node, state, image, error), line.names.task, error.text))
        return rows

    def _problems(self, status: overview.GetStatusResponse) -> list[WatchRow]:
        rows: list[WatchRow] = []
        for cause, effects in group_by_cause(status.findings):
            for finding in (cause, *effects):
                type_ = finding.type if finding is cause else f"{EFFECT_MARK} {finding.type}"
                cells = (Cell(type_), Cell(finding.name, "bold"), Cell(finding.problem, "" if finding.note else "red"))
                service = finding.name if finding.type == "service" else ""
                rows.append(WatchRow(str(len(rows)), cells, service, _detail(finding)))
        return rows


def service_lines(services: Sequence[control.ServiceSummary], findings: Sequence[overview.Finding]) -> list[WatchRow]:
    problems = service_problems(findings)
    return [_service_line(each, problems.get(each.service.spec.name)) for each in services]


def _service_line(summary: control.ServiceSummary, found: overview.Finding | None) -> WatchRow:
    _, name, _, replicas, image, ports = _cells(service_row(summary, whole=False))
    problem, detail = (found.problem, _detail(found)) if found else ("", "")
    service = summary.service
    return WatchRow(service.id, (name, replicas, image, ports, Cell(problem, "red")), service.spec.name, detail)


def _detail(finding: overview.Finding) -> str:
    return f"{finding.problem}\n→ {finding.advice}" if finding.advice else finding.problem


def _cells(row: Sequence[str | Cell]) -> list[Cell]:
    """The short form of each cell."""
    cells = [cell if isinstance(cell, Cell) else Cell(cell) for cell in row]
    return [Cell(cell.text if cell.short is None else cell.short, cell.style) for cell in cells]


COLUMNS: Mapping[str, Sequence[str]] = {
    "services": ("NAME", "REPLICAS", "IMAGE", "PORTS", "PROBLEM"),
    "nodes": ("NAME", "STATUS", "AVAILABILITY", "MANAGER", "ADDRESS"),
    "tasks": ("NAME", "NODE", "STATE", "IMAGE", "PROBLEM"),
    "problems": ("TYPE", "NAME", "PROBLEM"),
}


def summary(status: overview.GetStatusResponse) -> str:
    """The swarm's size in one line: `5 nodes, 3 managers, 4 services, 12 running tasks`."""
    parts = [
        words.plural(status.nodes, "node"),
        words.plural(status.managers, "manager"),
        words.plural(status.services, "service"),
        words.plural(status.running_tasks, "running task"),
    ]
    return ", ".join(parts)

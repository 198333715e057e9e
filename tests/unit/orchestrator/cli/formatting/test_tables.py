"""Tables in a terminal, which may be narrower than they are: no row wraps."""

import re
from collections.abc import Callable
from typing import Any

import pytest
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.container.stats import COLUMNS
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.tables import Cell, aligned, terminal_table
from tests.support.cli.responses import summary, task
from tests.support.cli.scripted import Result, Script

Run = Callable[..., Result]
WIDTHS = [72, 80, 100, 120, 200]


@pytest.fixture(params=WIDTHS)
def width(request: Any, monkeypatch: pytest.MonkeyPatch) -> int:
    monkeypatch.setenv("COLUMNS", str(request.param))
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setattr(output, "is_terminal", lambda stream=None: True)
    return int(request.param)


def bare(text: str) -> str:
    return re.sub(r"\033\[[0-9;]*m", "", text)


def test_a_list_of_nodes_fits_the_terminal(script: Script, swarmctl: Run, width: int) -> None:
    node = types.Node(id="e6azsttk9i4tegsin4gf8lxyc", role=types.NODE_ROLE_MANAGER)
    node.description.hostname, node.description.address = "node-1.example", "198.18.100.101"
    node.description.engine_version = "0.1.0"
    node.status.state = types.NODE_STATE_READY
    script.answers["ListNodes"] = control.ListNodesResponse(nodes=[node], leader_id=node.id)
    script.answers["GetInfo"] = control.GetInfoResponse(node_id=node.id)
    heading, row = bare(swarmctl("node", "ls").out).splitlines()
    assert max(len(heading), len(row)) <= width
    columns, cells = re.split(r" {3,}", heading), re.split(r" {3,}", row)
    assert columns[:5] == ["ID", "HOSTNAME", "STATUS", "AVAILABILITY", "MANAGER STATUS"]
    assert cells[1:5] == ["node-1.example", "Ready", "Active", "Leader"]
    assert cells[0] in (f"{node.id} *", f"{node.id[:12]} *")
    assert ("ADDRESS" in columns) == (width >= 100)
    whole = bare(swarmctl("node", "ls", "--no-trunc").out).splitlines()
    assert whole[1].endswith("0.1.0            198.18.100.101") and node.id in whole[1]


def test_an_error_is_whole_in_every_terminal(script: Script, swarmctl: Run, width: int) -> None:
    failed = task(1, types.TASK_STATE_REJECTED)
    failed.status.error = "the image registry.example:5000/team/web:1 cannot be pulled: no answer"
    names = control.TaskNames(task="web.1", node="m1", image="nginx:1")
    script.answers["GetService"] = control.GetServiceResponse(summary=summary())
    script.answers["ListTasks"] = control.ListTasksResponse(tasks=[failed], names=[names])
    heading, row, *more = bare(swarmctl("service", "ps", "web").out).splitlines()
    assert all(len(line) <= width for line in (heading, row, *more))
    assert failed.id[:12] in row and "Rejected" in row
    beside = [row[heading.index("ERROR") :]] if "ERROR" in heading else []
    assert " ".join(line.strip() for line in (*beside, *more)) == failed.status.error


def test_a_command_below_its_row_stays_in_one_line(
    script: Script, swarmctl: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "72")
    monkeypatch.setattr(output, "is_terminal", lambda stream=None: True)
    command, failed = "swarmctl volume promote --empty --node NODE data", task(1, types.TASK_STATE_REJECTED)
    failed.status.error = f"its volume is on w1, which is down: {command} (no node has a copy)"
    names = control.TaskNames(task="web.1", node="m1", image="nginx:1")
    script.answers["GetService"] = control.GetServiceResponse(summary=summary())
    script.answers["ListTasks"] = control.ListTasksResponse(tasks=[failed], names=[names])
    assert command in bare(swarmctl("service", "ps", "web").out)


def shown(columns: tuple[str, ...], cells: list[str], width: int) -> list[str]:
    return [bare(line) for line in terminal_table(columns, [[Cell(text) for text in cells]], width)]


def test_a_table_gives_up_empty_columns_then_ends_of_cells() -> None:
    columns = ("ID", "NAME", "IMAGE", "PORTS")
    cells = ["a" * 12, "web", "registry.example/team/web", ""]
    assert shown(columns, cells, 60)[0].split() == list(columns)
    assert shown(columns, cells, 50) == [
        "ID             NAME   IMAGE",
        "aaaaaaaaaaaa   web    registry.example/team/web",
    ]
    assert shown(columns, cells, 40)[1] == "aaaaaaaaaaaa   web    registry.example/…"


def test_the_use_of_tasks_keeps_whole_names_in_a_narrow_terminal() -> None:
    cells = ["shop_proxy.1", "m1", "0.00%", "655kB / 25.3GB", "0.00%", "2.55kB / 2.38kB", "0B / 0B", "1"]
    heading, row = shown(COLUMNS, cells, 80)
    assert row == "shop_proxy.1   m1     0.00%   655kB / 25.3GB      2.55kB / 2.38kB   0B / 0B", heading


def test_styles_do_not_move_columns() -> None:
    rows = [[Cell("x", "bold green"), Cell("ready", "red"), Cell("")], [Cell("longer"), Cell("no"), Cell("z")]]
    lines = terminal_table(("A", "B", "C"), rows, 80)
    assert lines[1] == "\033[1;32mx\033[0m        \033[31mready\033[0m"
    assert [bare(line) for line in lines] == aligned([("A", "B", "C"), *([cell.text for cell in row] for row in rows)])


def test_a_table_in_parts_repeats_its_headings_only_if_a_column_moves(
    width: int, capsys: pytest.CaptureFixture[str]
) -> None:
    assert output.table_in_parts(("NODE", "SIZE"), [[], [("manager", "1")], [("w1", "2")], [("worker-10", "3")]])
    assert bare(capsys.readouterr().out).splitlines() == [
        "NODE      SIZE",
        "manager   1",
        "w1        2",
        "NODE        SIZE",
        "worker-10   3",
    ]
    assert not output.table_in_parts(("NODE", "SIZE"), [[]]) and not capsys.readouterr().out

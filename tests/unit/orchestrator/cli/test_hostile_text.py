"""Hosts and containers choose names, labels and errors. These must not control the user's terminal."""

import io
import json
import re
import sys
from collections.abc import Iterator

import pytest
from swarm.rules.log_lines import Line, LineSource
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main as program
from orchestrator.cli.commands.service.logs import LogFlags, Printer
from orchestrator.cli.formatting import output
from orchestrator.cli.progress.display import Redrawn
from orchestrator.core.store import Create
from tests.support.managers.api import ServedApi, web

EVIL = "\x1b]0;owned\x07\x9b2J\u202egpj\r\x1b[8m"
OUR_COLOURS = re.compile(r"\x1b\[[0-9;]*m")


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with ServedApi(tmp_path_factory.mktemp("api") / "control.sock") as served:
        spec = web()
        spec.labels["l"] = spec.task.container.labels["l"] = EVIL
        description = types.NodeDescription(hostname=f"h{EVIL}", kernel=EVIL, engine_version=EVIL)
        description.engine_labels["l"] = EVIL
        status = types.TaskStatus(state=types.TASK_STATE_FAILED, message=EVIL, error=EVIL)
        node = types.Node(id="n1", number=7, description=description, spec=types.NodeSpec(labels={"l": EVIL}))
        node.status.message = EVIL
        served.commit([Create(node), Create(types.Service(id="s1", spec=spec))])
        served.commit(
            [Create(types.Task(id="t1", service_id="s1", service_name="web", slot=1, node_id="n1", status=status))]
        )
        yield served.host


def steering(text: str) -> set[str]:
    """What a terminal would obey, but for our own colours."""
    return set(re.findall(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e]", text))


COMMANDS = """
node ls
node ls --format json
node ls --format full
node ls --format {{.Hostname}}
node ls --format {{json.}}
node ls --format table{{.Hostname}}
node inspect n1
node inspect --pretty n1
node inspect --format {{.Description.Hostname}} n1
node ps n1
service ls
service ps web
service ps --no-trunc web
service ps --format {{.Error}} web
service inspect web
service inspect --pretty web
service explain web
status
events --since 0
"""


@pytest.mark.parametrize("line", COMMANDS.strip().splitlines())
@pytest.mark.parametrize("terminal", [False, True])
def test_commands_print_no_control_characters(
    host: str, line: str, terminal: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(output, "is_terminal", lambda stream=None: terminal)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: terminal)
    words = [word.replace("json.", "json .").replace("table{", "table {") for word in line.split()]
    program.run(["--host", host, *words])
    printed = capsys.readouterr()
    said = OUR_COLOURS.sub("", printed.out) if terminal else printed.out
    assert said.strip(), printed.err
    is_for_scripts = "{{." in line and "table" not in line and not terminal
    assert bool(steering(said)) == is_for_scripts and not steering(printed.err)


def test_json_keeps_the_values(host: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert program.run(["--host", host, "node", "inspect", "n1"]) == 0
    assert json.loads(capsys.readouterr().out)[0]["description"]["kernel"] == EVIL


class Stream(io.StringIO):
    def __init__(self, terminal: bool) -> None:
        super().__init__()
        self.isatty = lambda: terminal  # type: ignore[method-assign]


def test_logs_are_raw_only_in_files_and_pipes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    source = LineSource("t", "web.1", "n", f"h{EVIL}")
    text = f"\x1b[31mred {EVIL}".encode()
    streams = Stream(False), Stream(True)
    monkeypatch.setattr(sys, "stdout", streams[0])
    monkeypatch.setattr(sys, "stderr", streams[1])
    printer = Printer(LogFlags(), colour=False)
    printer.show(Line(0, source, text))
    printer.show(Line(0, source._replace(stream=control.LOG_STREAM_STDERR), text))
    printer.show(Line(0, source._replace(notice=EVIL), b""))
    piped, shown = (stream.getvalue() for stream in streams)
    assert piped.endswith(f"| \x1b[31mred {EVIL}\n") and not steering(piped.partition("|")[0])
    assert "\x1b[31mred \\x1b]0;owned" in shown and not steering(OUR_COLOURS.sub("", shown))


def test_progress_and_errors_show_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    with Redrawn() as display:
        display.problem(EVIL)
    assert program.run(["service", "create", f"--replicas={EVIL}", "web"]) == 2
    printed = capsys.readouterr()
    assert "owned" in printed.out and "owned" in printed.err
    assert not steering(OUR_COLOURS.sub("", printed.out)) - {"\x1b"} and not steering(printed.err)

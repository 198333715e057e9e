"""`swarmctl events` as users and scripts see it."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.wording.objects import short_line
from tests.support.managers.api import ServedApi, web


@pytest.fixture
def managers(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as made:
        made.commit([Create(types.Service(id="s1", spec=web()))])
        changed = copy_of(made.api.snapshot.services["s1"])
        changed.spec.mode.replicated.replicas = 5
        made.commit([Update(changed)])
        yield made


@pytest.fixture
def run(managers: ServedApi, capsys: pytest.CaptureFixture[str]) -> Callable[..., list[str]]:
    def run(*words: str) -> list[str]:
        capsys.readouterr()
        assert main.run(["--host", managers.host, "events", *words]) == 0
        return capsys.readouterr().out.splitlines()

    return run


def test_scripts_get_dockers_lines_and_fields(run: Callable[..., list[str]]) -> None:
    created, updated = run("--filter", "type=service")
    assert created.endswith(" service create s1 (name=web)")
    assert updated.endswith(" service update s1 (name=web, replicas.new=5, replicas.old=2)")
    (line,) = run("--filter", "service=web", "--filter", "event=update", "--format", "json")
    event = json.loads(line)
    assert (event["Type"], event["Action"], event["Actor"]["Attributes"]["name"]) == ("service", "update", "web")
    assert run("--filter", "event=update", "--format", "{{.Actor.ID}} {{.Actor.Attributes.name}}") == ["s1 web"]
    (line,) = run("--filter", "event=update", "--format", "{{json .}}")
    assert json.loads(line) == event


def test_terminals_get_short_lines() -> None:
    event = types.Event(type="service", action="update", id="s1")
    event.attributes.update({"name": "web", "replicas.old": "2", "replicas.new": "5"})
    assert short_line(event).partition("  ")[2] == "service web: update (replicas 2 → 5)"
    event = types.Event(type="task", action="die", id="t1")
    event.attributes.update({"name": "web.1", "service": "web", "node": "w1", "exitCode": "3"})
    assert short_line(event).partition("  ")[2] == "task web.1 on w1: die (exitCode 3)"
    event.attributes["error"] = "exit code 3: no such table"
    assert short_line(event).partition("  ")[2] == "task web.1 on w1: die (exit code 3: no such table)"

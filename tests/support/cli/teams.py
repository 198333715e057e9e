"""Runs commands against a real manager, as the members of teams."""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from orchestrator.cli import main
from tests.support.managers.api import ServedApi
from tests.support.members import served_to_members


@dataclass
class Swarm:
    served: ServedApi
    host: str
    directory: Path
    capsys: pytest.CaptureFixture[str]

    def run(self, user: str, line: str, *, fails: bool = False) -> str:
        code = main.run(["--host", self.host, "--tls", str(self.directory / user), *shlex.split(line)])
        out, error = self.capsys.readouterr()
        assert bool(code) == fails, (line, out, error)
        return " ".join((error if fails else out).split())

    def refused(self, user: str, line: str) -> str:
        return self.run(user, line, fails=True)

    def deploy(self, web: str = "", rest: str = "") -> str:
        (file := self.directory / "compose.yaml").write_text(f"services: {{web: {{image: nginx, {web}}}}}\n{rest}")
        return f"stack deploy --detach -c {file} shop"


@pytest.fixture
def swarm(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Swarm]:
    with ServedApi(tmp_path / "s") as served, served_to_members(served, tmp_path) as host:
        made = Swarm(served, host, tmp_path, capsys)
        made.run("admin", "team create shop --domain *.Shop.test --port 8000-8009")
        made.run("admin", "team create blog")
        yield made

"""A user who deploys stacks in a simulated world, and reads what `swarmctl` prints."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main as program
from orchestrator.core.store import kinds
from orchestrator.features.findings.storage.waits import status_message_with_advice
from tests.support.simulations.advice.cases import opened
from tests.support.simulations.advice.command_line import CommandLine
from tests.support.simulations.control_plane.stacks import StackWorld

BACKUPS = {"x-backups": {"to": "/backups", "secret": "vault"}}


class User:
    def __init__(self, terminal: CommandLine, capsys: pytest.CaptureFixture[str]) -> None:
        self.terminal, self.world, self._capsys = terminal, terminal.world, capsys

    def says(self, line: str) -> str:
        """The output of a command that succeeds, on one line."""
        self._capsys.readouterr()
        self.terminal.enter(f"swarmctl {line}")
        return " ".join("".join(self._capsys.readouterr()).split())

    def refusal(self, line: str) -> str:
        self._capsys.readouterr()
        assert program.run(["--host", self.terminal.host, *line.split()])
        return " ".join(self._capsys.readouterr().err.split())

    def write(self, files: dict) -> None:
        Path("compose.yaml").write_text(yaml.safe_dump(files))

    def deploy(self, files: dict) -> str:
        self.write(files)
        shown = self.says("stack deploy --detach shop")
        self.world.run(30)
        return shown

    def hosts(self) -> list[str]:
        """Of the members."""
        return [task.node_id for each in self.world.snapshot.services for task in self.world.serving(each.id)]

    def volumes(self) -> dict[str, types.Volume]:
        return {each.spec.name: each for each in self.world.snapshot.table(kinds.VOLUME)}

    def all_advice(self) -> str:
        """That of `status`, and that of the waiting tasks."""
        findings, snapshot = (each.advice for each in self.terminal.findings()), self.world.snapshot
        return " ".join((*findings, *(status_message_with_advice(snapshot, task) for task in snapshot.tasks)))


@pytest.fixture
def user(capsys: pytest.CaptureFixture[str]) -> Iterator[User]:
    Path("password").write_text("RESTIC_PASSWORD=x")
    with opened(StackWorld(1, nodes=5)) as terminal:
        terminal.enter("swarmctl secret create vault password")
        yield User(terminal, capsys)

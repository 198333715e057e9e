"""The exit codes of `swarmctl run`."""

import pytest
from swarm.basics.errors import CommandNotExecutable, CommandNotFound, FailedPrecondition

from orchestrator.cli.commands.container.run import exit_code


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (CommandNotFound("x"), 127),
        (CommandNotExecutable("x"), 126),
        (FailedPrecondition("a mount failed: no such file or directory"), 125),
    ],
)
def test_a_failed_start_has_dockers_exit_code(error, code) -> None:
    assert exit_code(error) == code

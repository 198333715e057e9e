"""The exit codes of `swarmctl run`."""

import pytest
from swarm.basics.errors import CommandNotExecutable, CommandNotFound, FailedPrecondition, InvalidArgument

from orchestrator.cli.commands.container.run import exit_code


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (CommandNotFound("x"), 127),
        (CommandNotExecutable("x"), 126),
        (InvalidArgument('the command is not in the image: exec: "x": executable file not found in $PATH'), 127),
        (FailedPrecondition('the command cannot be executed: exec: "/": is a directory'), 126),
        (FailedPrecondition("a mount failed: no such file or directory"), 125),
    ],
)
def test_a_failed_start_has_dockers_exit_code_also_on_an_older_agent(error, code) -> None:
    assert exit_code(error) == code

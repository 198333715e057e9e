"""Checks a command line without running it."""

import shlex
from itertools import takewhile
from typing import Any

import pytest

from orchestrator.cli.main import root_command


def parse(line: str) -> None:
    """Parses a command as the program does, but runs nothing. Raises the error that the program would print."""
    name, *rest = takewhile(lambda word: word[:1] not in list("|&;<>"), shlex.split(line))
    command: Any = root_command()
    context = None
    while True:
        with pytest.MonkeyPatch.context() as patch:  # other tests get the same commands
            for parameter in command.params:
                patch.setattr(parameter, "callback", None)  # that of --install-completion would change this machine
            context = command.make_context(name, rest, parent=context)
        if not hasattr(command, "resolve_command"):
            return
        name, command, rest = command.resolve_command(context, [*context._protected_args, *context.args])

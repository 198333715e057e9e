"""The flags that `exec` and `service run` share."""

import os
from dataclasses import dataclass
from typing import Annotated

import typer
lazy from swarm.specs.containers.settings import file_variables
lazy from swarm.specs.syntax.fields import environment

lazy from orchestrator.cli.flags.setting_context import user_context


@dataclass
class CommandFlags:
    env: Annotated[
        list[str] | None, typer.Option("--env", "-e", metavar="NAME[=VALUE]", help="Set a variable; may be repeated")
    ] = None
    env_file: Annotated[
        list[str] | None, typer.Option("--env-file", metavar="FILE", help="File with a NAME=VALUE on each line")
    ] = None
    user: Annotated[str, typer.Option("--user", "-u", metavar="NAME|UID[:GROUP|GID]", help="Run as this user")] = ""
    workdir: Annotated[str, typer.Option("--workdir", "-w", metavar="DIR", help="Working directory")] = ""

    def variables(self) -> list[str]:
        """The variables of env files and of the command line. The command line has priority."""
        if not (self.env or self.env_file):
            return []
        return environment([*file_variables(self.env_file or (), user_context()), *(self.env or ())], os.environ)

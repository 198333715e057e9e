"""The options `--install-completion` and `--show-completion`, which set up completion in the user's shell.

typer has these options too, but it guesses the shell from the parent processes. In a script this gives `sh`, which has no
completion. Here the user can name the shell. The default is the login shell.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

PROGRAM = "swarmctl"
COMPLETION_VARIABLE = "_SWARMCTL_COMPLETE"  # environment variable that the shell sets to ask for completions
SHELLS = ("bash", "zsh", "fish")
_FLAGS = ("--install-completion", "--show-completion")


def prepare() -> None:
    """Registers the supported shells with typer."""
    from typer.completion import completion_init  # type: ignore[attr-defined]

    completion_init()


def with_login_shell(arguments: Sequence[str]) -> list[str]:
    """Adds the login shell to the command line if one of the options has no value."""
    if len(arguments) == 1 and arguments[0] in _FLAGS:
        return [*arguments, Path(os.environ.get("SHELL", "")).name or SHELLS[0]]
    return list(arguments)


def _known(shell: str) -> str:
    if shell not in SHELLS:
        raise typer.BadParameter(f"there is no completion for {shell!r}; write one of {', '.join(SHELLS)}")
    return shell


def _install(shell: str | None) -> None:
    if shell is None:
        return
    from typer.completion import install  # type: ignore[attr-defined]

    name, path = install(shell=_known(shell), prog_name=PROGRAM, complete_var=COMPLETION_VARIABLE)
    typer.echo(f"Completion for {name} installed in {path}; it takes effect in the next shell")
    raise typer.Exit


def script(shell: str) -> str:
    """The script that makes `shell` complete our commands."""
    from typer.completion import get_completion_script  # type: ignore[attr-defined]

    return get_completion_script(prog_name=PROGRAM, complete_var=COMPLETION_VARIABLE, shell=shell)


def _show(shell: str | None) -> None:
    if shell is None:
        return
    typer.echo(script(_known(shell)))
    raise typer.Exit


def _shells(incomplete: str) -> list[str]:
    return [shell for shell in SHELLS if shell.startswith(incomplete)]


Install = Annotated[
    str | None,
    typer.Option(
        "--install-completion",
        metavar="SHELL",
        callback=_install,
        is_eager=True,
        expose_value=False,
        autocompletion=_shells,
        help=f"Install completion for {', '.join(SHELLS)} (default: the login shell)",
    ),
]
Show = Annotated[
    str | None,
    typer.Option(
        "--show-completion",
        metavar="SHELL",
        callback=_show,
        is_eager=True,
        expose_value=False,
        autocompletion=_shells,
        help="Print the completion script",
    ),
]

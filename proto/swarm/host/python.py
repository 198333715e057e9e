"""Builds the command line of every Python process that we start."""

import os
import sys
from collections.abc import Sequence


def python(*arguments: str) -> tuple[str, ...]:
    """This interpreter with `arguments`, for example `-m MODULE`.

    Without `-P`, Python would import from the current directory first, which other users may be able to write to."""
    return (sys.executable, "-P", *arguments)


def agent_module(command: Sequence[str]) -> tuple[str, Sequence[str]] | None:
    """The module and the arguments of a command that runs one of the agent's modules, and otherwise None."""
    start = python("-m")
    module, *arguments = command[len(start) :] or [""]
    return (module, arguments) if tuple(command[: len(start)]) == start and module.startswith("agent.") else None


def daemon_trial() -> tuple[str, ...]:
    """A command that fails if `swarmd` cannot be loaded, or a library that it needs only at its first change of a network."""
    return python("-c", "import agent.daemon, pyroute2")


def start_again() -> None:
    """Replaces this process with a new one that has the same command line."""
    os.execv(sys.executable, sys.orig_argv)

"""Builds the command line of every Python process that we start."""

import os
import sys


def python(*arguments: str) -> tuple[str, ...]:
    """This interpreter with `arguments`, for example `-m MODULE`.

    Without `-P`, Python would import from the current directory first, which other users may be able to write to."""
    return (sys.executable, "-P", *arguments)


def start_again() -> None:
    """Replaces this process with a new one that has the same command line."""
    os.execv(sys.executable, sys.orig_argv)

"""Writes commands that need root so that their reader can paste them."""

import os
import shlex
import sys
from pathlib import Path

_SYSTEM_PROGRAMS = (Path("/usr/bin/swarmctl"), Path("/usr/local/bin/swarmctl"))


def as_root(line: str) -> str:
    """The command line, with `sudo` if its reader needs that."""
    return f"sudo {line}" if is_needed() else line


def user() -> str:
    """The name of the user who runs this command with `sudo`. Empty if there is none."""
    return os.environ.get("SUDO_USER", "") if os.geteuid() == 0 and os.environ.get("SUDO_UID", "0") != "0" else ""


def is_needed() -> bool:
    """Whether the reader works as another user than root."""
    return os.geteuid() != 0 or bool(user())


def program() -> str:
    """How `sudo` finds this `swarmctl`. It ignores the user's PATH."""
    own = Path(sys.executable).parent / "swarmctl"
    return (
        "swarmctl"
        if not own.exists() or own.resolve() in map(Path.resolve, _SYSTEM_PROGRAMS)
        else shlex.quote(str(own))
    )

"""Finds the labs on this machine, and the lab to use if the user names none.

`swarmctl lab up` writes a description of each lab to `lab.json` in its run directory. Other commands read it to find
hosts and sockets. Every start of `swarmctl` imports this module, so it imports errors only when it raises one.
"""

import json
import os
import shlex
import sys
from collections.abc import Iterable
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError

from orchestrator.client import sudo

RUN_ROOT = Path("/run/swarm-lab")
DEFAULT_LAB = "default"
DESCRIPTION = "lab.json"
NODE_SOCKET = "swarmd.sock"  # same as in swarm.basics.names, which is slow to import
CONNECT_TIMEOUT = 1.0

in_use = ContextVar("lab", default="")  # the lab to which the running command talks


def described(root: Path | None = None) -> list[str]:
    """The names of the labs that have a description, sorted."""
    return sorted(file.parent.name for file in (root or RUN_ROOT).glob(f"*/{DESCRIPTION}"))


def read_hosts(name: str, root: Path | None = None) -> list[dict[str, Any]]:
    """The hosts of a lab: `name`, `role`, `address`, `run_dir` of each.

    Raises NotFound if the lab does not exist, InvalidArgument if its description is damaged.
    """
    path = (root or RUN_ROOT) / name / DESCRIPTION
    try:
        nodes = json.loads(path.read_text())["nodes"]
        return [one for one in nodes if isinstance(one, dict)]
    except FileNotFoundError as error:
        raise no_lab(name, root) from error
    except (ValueError, KeyError, TypeError) as error:
        raise InvalidArgument(
            f"{path} cannot be understood ({error}); `{command('down', name)}` and `lab up` write it again"
        ) from error


def answering(hosts: Iterable[dict[str, Any]]) -> list[str]:
    """The names of the hosts whose daemon listens."""
    return [str(one.get("name")) for one in hosts if _listens(Path(str(one.get("run_dir"))) / NODE_SOCKET)]


def implied(root: Path | None = None, *, flag: str = "--lab") -> str | None:
    """The lab to use if the user names none; None if this machine has no lab.

    A lab named `default` always wins, even if it is stopped. Otherwise a repeated command could suddenly act on another
    lab. Without it, the only running lab is used, or else the only lab. Raises FailedPrecondition, which names `flag`,
    if several labs are left.
    """
    there = described(root)
    if DEFAULT_LAB in there:
        return DEFAULT_LAB
    if len(there) > 1:
        there = [name for name in there if answering(_hosts_or_none(name, root))] or there
    if len(there) > 1:
        raise FailedPrecondition(
            f"there are several labs on this machine: {', '.join(there)}; say which with {flag} NAME or SWARM_LAB"
        )
    return there[0] if there else None


def chosen() -> str:
    """The lab that a command without flags builds or changes. It never guesses."""
    return os.environ.get("SWARM_LAB") or DEFAULT_LAB


def dev_command(verb: str, lab: str) -> str:
    """A command of `./dev` for this lab, as its reader must type it. `sudo` drops the user's variables."""
    return sudo.as_root(f"./dev {verb}" if lab == DEFAULT_LAB else f"env SWARM_LAB={lab} ./dev {verb}")


def no_lab(name: str, root: Path | None = None) -> NotFound:
    """The error if no lab has this name."""
    others = described(root)
    there = f" (there is {', '.join(others)})" if others else ""
    return NotFound(f"there is no lab {name!r} on this machine{there}; `{up_command(name)}` builds it")


def no_host(lab: str, host: str, known: Iterable[str]) -> NotFound:
    """The error if the lab has no host with this name."""
    return NotFound(f"lab {lab!r} has no host {host!r}; its hosts are {', '.join(known)}")


def not_running(lab: str, host: str) -> FailedPrecondition:
    """The error if the host is powered off."""
    return FailedPrecondition(
        f"host {host!r} of lab {lab!r} is not running; boot it with `{command('start', lab, host)}`"
    )


def up_command(lab: str) -> str:
    """The command that builds the lab, or starts it again."""
    return command("up", lab)


def command(verb: str, lab: str = "", *hosts: str) -> str:
    """A command of `swarmctl lab`, as its reader must type it."""
    is_implied = not lab or lab == os.environ.get("SWARM_LAB", DEFAULT_LAB) == DEFAULT_LAB
    named = () if is_implied else ("--name", lab)
    return sudo.as_root(" ".join((sudo.program() if sudo.is_needed() else "swarmctl", "lab", verb, *named, *hosts)))


def sudo_advice() -> str:
    """The end of a sentence that shows the running command of `swarmctl` with `sudo`. Empty for other programs.

    `sudo` drops the variables that choose the lab, so the line repeats them. Otherwise it could remove another lab."""
    if Path(sys.argv[0]).name != "swarmctl":
        return ""
    given = {"SWARM_LAB": os.environ.get("SWARM_LAB") or in_use.get(), "SWARM_NODE": os.environ.get("SWARM_NODE")}
    variables = [f"{name}={value}" for name, value in given.items() if value]
    prefix = ("sudo", "env", *variables) if variables else ("sudo",)
    return f", as in `{shlex.join(prefix)} {sudo.program()} {shlex.join(sys.argv[1:])}`"


def _hosts_or_none(name: str, root: Path | None) -> list[dict[str, Any]]:
    try:
        return read_hosts(name, root)
    except SwarmError:  # damaged, or just removed
        return []


def _listens(path: Path) -> bool:
    import socket

    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(CONNECT_TIMEOUT)
        try:
            probe.connect(str(path))
        except PermissionError:
            return True  # it listens, but belongs to another user
        except OSError:
            return False
    return True

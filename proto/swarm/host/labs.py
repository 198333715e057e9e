"""Tells a daemon whether it runs on a host of a lab."""

import os
from pathlib import Path

from swarm.host.http_proxy import proxy_variables

IN_LAB = "SWARM_IN_LAB"  # the environment variable
MEMORY = "SWARM_LAB_MEMORY"  # another one
OWNER = "SWARM_LAB_OWNER"  # and a third


def in_lab() -> bool:
    return bool(os.environ.get(IN_LAB))


def memory_in_lab() -> int:
    """The bytes that `lab add --memory` gave this host. 0 if it has the machine's memory."""
    return int(os.environ.get(MEMORY, "0"))


def give_to_owner(socket: Path) -> None:
    """Opens a local socket to the user who started the lab with `sudo`, if there is one."""
    if owner := int(os.environ.get(OWNER, "0")):
        os.chown(socket, owner, -1)


def proxy_in_lab() -> dict[str, str]:
    """The variables with which builds reach the HTTP proxy of the lab's machine. Empty on a real host."""
    return proxy_variables(os.environ) if in_lab() else {}

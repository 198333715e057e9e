"""Tells a daemon whether it runs on a host of a lab."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

IN_LAB = "SWARM_IN_LAB"  # the environment variable
MEMORY = "SWARM_LAB_MEMORY"  # another one
OWNER = "SWARM_LAB_OWNER"  # and a third
PROXY_VARIABLES = ("http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy")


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


def proxy_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Those that are about a proxy, each in upper and lower case, because programs differ in what they read."""
    values = {name: variables.get(name) or variables.get(name.upper()) for name in PROXY_VARIABLES}
    return {spelling: value for name, value in values.items() for spelling in (name.upper(), name) if value}

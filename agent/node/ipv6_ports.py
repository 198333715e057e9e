"""Whether this host opens published ports on IPv6, if `swarmd --ipv6-ports` does not say.

A new host does. A host that ran containers with an earlier release does not, because its operator's rules may protect
only IPv4. The first start decides, and stores the result.
"""

import contextlib
from pathlib import Path

from swarm.host import durable
from swarm.host.paths import exists

FILE_NAME = "ipv6-ports"
ON, OFF = "on", "off"


def default(state: Path) -> str:
    with contextlib.suppress(OSError):
        if (stored := (state / FILE_NAME).read_text(errors="replace").strip()) in (ON, OFF):
            return stored
    with contextlib.suppress(OSError):  # if the directory is not readable, swarmd reports that later
        if exists(state / "node.json") or any(state.glob("engine/containers/*")):
            return OFF
    return ON


def store_default(state: Path) -> None:
    path, value = state / FILE_NAME, default(state)
    with contextlib.suppress(OSError):  # the disk is full; the next start decides again
        if not exists(path) or not path.stat().st_size:
            durable.write_atomically(path, f"{value}\n".encode(), 0o644)

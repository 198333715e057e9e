"""What `swarmd` must know of systemd. On a host without it, there is no unit and no shutdown."""

import logging
import os
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.host.process import run

log = logging.getLogger(__name__)

MAIN_UNIT = "swarmd.service"
TIMEOUT = 10.0  # seconds for systemd to respond


def own_group() -> str:
    """The cgroup of the service that this process is in, for example `/system.slice/swarmd.service`. Else empty."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    tracked = (groups.get(hierarchy, "") for hierarchy in ("", "name=systemd"))  # version 2, version 1
    return next((group for group in tracked if group.endswith(".service")), "")


def own_unit() -> str:
    """The service for which systemd started this very process. Empty if another program started it."""
    return own_group().rpartition("/")[2] if os.getppid() == 1 and "INVOCATION_ID" in os.environ else ""


async def is_shutting_down() -> bool:
    """Whether the host reboots, halts or powers off."""
    if not Path("/run/systemd/system").is_dir():
        return False
    try:
        state = await run(["systemctl", "show", "--property=SystemState", "--value"], timeout=TIMEOUT)
    except SwarmError as error:
        log.warning("cannot find out whether the host is shutting down: %s", error)
        return False
    return state.stdout.strip() == b"stopping"

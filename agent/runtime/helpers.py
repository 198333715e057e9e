"""Keeps the processes that outlive `swarmd` (manager, resolver and so on) in its systemd unit, but only while it runs.

In the unit, `systemctl status` lists them and the unit's limits apply. But systemd takes processes in a stopped unit for the
remains of a crash, and warns of each at the next start. So they wait in a cgroup of their own meanwhile.
"""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from swarm.host.cgroups import members

from agent.host import systemd
from agent.runtime import cgroups

log = logging.getLogger(__name__)

GROUP = "helpers"  # below the parent of all containers


@contextmanager
def kept_in_unit(cgroup_parent: str) -> Iterator[None]:
    """Takes the processes into this process's unit, and moves them out at the end."""
    host = cgroups.hierarchies()
    roots = filter(None, (host.unified, dict(host.controllers).get("systemd")))
    places = [(root / systemd.own_group().lstrip("/"), root / cgroup_parent.strip("/") / GROUP) for root in roots]
    for unit, outside in places:
        _move(outside, unit)
        with suppress(OSError):
            outside.rmdir()
    try:
        yield
    finally:
        for unit, outside in places:
            _move(unit, outside)


def _move(source: Path, target: Path) -> None:
    """Moves all processes except this one."""
    try:
        for pid in members(source) - {os.getpid()}:
            target.mkdir(parents=True, exist_ok=True)
            with suppress(ProcessLookupError):
                (target / "cgroup.procs").write_text(str(pid))
    except OSError as error:
        log.warning("processes stay in the cgroup %s: %s", source, error)

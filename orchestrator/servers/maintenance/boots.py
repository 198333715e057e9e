"""Reboots one server, and reads whether it has booted. All raise the errors of `Server.run`."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm.errors import Unavailable
from swarm.names import STATE_DIRECTORY

from orchestrator.servers.remote import Server

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
RECORD = STATE_DIRECTORY / "rebooted-from"  # the earlier boot id, until the command has finished with all hosts
RECORD_MINUTES = 12 * 60  # a later command begins anew


class Boot(NamedTuple):
    id: str
    is_required: bool = False  # packages ask for a reboot
    is_fresh: bool = False  # an unfinished command has caused this boot


def look(server: Server) -> Boot:
    script = f"""
        cat {BOOT_ID}
        echo "$(ls /run/reboot-required)"
        echo "$(find {RECORD} -mmin -{RECORD_MINUTES} -exec cat {{}} +)"
        """
    current, required, earlier = server.run(script).out.splitlines()[:3]
    return Boot(current, bool(required), earlier not in ("", current))


def is_this_machine(boot: Boot) -> bool:
    return BOOT_ID.exists() and BOOT_ID.read_text().strip() == boot.id


def reboot(server: Server) -> None:
    server.run(f"cat {BOOT_ID} >{RECORD}", check=False)  # the disk may be full or read-only
    with suppress(Unavailable):  # the shutdown may close the connection first
        server.run("systemctl reboot")


def forget(server: Server) -> None:
    server.run(f"rm -f {RECORD}", check=False)

"""Reboots one server, and reads whether it has booted. All raise the errors of `Server.run`."""

import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import Unavailable
from swarm.basics.names import STATE_DIRECTORY

from orchestrator.servers.remote import Server

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
RECORD = STATE_DIRECTORY / "rebooted-from"  # the earlier boot id, until the command has finished with all hosts
RECORD_MINUTES = 12 * 60  # a later command begins anew
# Prints something if a process of our unit has loaded a file that was replaced. Some of them never restart by themselves.
_OLD_LIBRARIES = r"""
    grep -ls '/swarmd\.service$' /proc/[0-9]*/cgroup | sed 's/cgroup$/maps/' | xargs -r grep -hs ' r-xp .* (deleted)$' |
        grep -v /memfd: | head -c 8"""


class Boot(NamedTuple):
    id: str
    is_required: bool = False  # it would load an updated kernel or library, or packages ask for it
    is_fresh: bool = False  # an unfinished command has caused this boot


def read_boot(server: Server) -> Boot:
    script = f"""
        cat {BOOT_ID}
        echo $(ls /run/reboot-required || true; {_OLD_LIBRARIES})
        echo "$(find {RECORD} -mmin -{RECORD_MINUTES} -exec cat {{}} +)"
        uname -r
        find /boot -maxdepth 1 -name 'vmlinuz-*' -newerct "@$(sed -n 's/^btime //p' /proc/stat)" -printf '%f\\n' || true
        """
    current, required, earlier, running, *installed = server.run(script).out.splitlines()
    has_kernel = any(replaces(each.removeprefix("vmlinuz-"), running) for each in installed)
    return Boot(current, bool(required) or has_kernel, earlier not in ("", current))


def replaces(installed: str, running: str) -> bool:
    """Whether a kernel that was installed since the boot is for the same kind of machine, and not older.

    Debian updates a kernel under its old name too. One that was there at the boot would be passed over again."""

    def parts(release: str) -> tuple[str, list[int]]:
        version, *flavour = re.split(r"-(?=[a-z])", release, maxsplit=1)
        return "".join(flavour), [int(number) for number in re.findall(r"\d+", version)]

    (flavour, version), (own_flavour, own_version) = parts(installed), parts(running)
    return flavour == own_flavour and version >= own_version


def is_this_machine(boot: Boot) -> bool:
    return BOOT_ID.exists() and BOOT_ID.read_text().strip() == boot.id


def reboot(server: Server) -> None:
    server.run(f"cat {BOOT_ID} >{RECORD}", check=False)  # the disk may be full or read-only
    with suppress(Unavailable):  # the shutdown may close the connection first
        server.run("systemctl reboot")


def forget(server: Server) -> None:
    server.run(f"rm -f {RECORD}", check=False)

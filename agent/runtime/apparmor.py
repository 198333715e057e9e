"""Confines containers with AppArmor, if this host has it.

The profile allows what Docker's default profile allows. It adds a second defence behind namespaces, read-only mounts
and the system call filter. Even a container with extra capabilities cannot mount anything, write kernel settings, or
trace or signal processes outside.
"""

import asyncio
import contextlib
import logging
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from swarm.basics.errors import SwarmError
from swarm.host.durable import write_atomically
from swarm.host.process import run

from agent.runtime.host import program

PROFILE_NAME = "swarm-default"
# Some labels are stacks: see `stacks_profiles`. On Ubuntu's kernels, the `exec` of runc can add `unconfined`.
_LABELS = (PROFILE_NAME, f"crun//&{PROFILE_NAME}", f"{PROFILE_NAME}//&*")
_OWN_KIND = "\n".join(f'  signal (send) peer="{label}",\n  ptrace (read, trace) peer="{label}",' for label in _LABELS)
# "deny" rules override the others. This is the oldest ABI, which all supported hosts have. Newer ABIs need explicit
# rules for things that this one allows by default.
PROFILE = f"""
abi <abi/3.0>,

profile {PROFILE_NAME} flags=(attach_disconnected, mediate_deleted) {{
  capability,
  file,
  network,
  umount,
  unix,

  # The host may signal and inspect a container; a container only its own kind.
  signal (receive),
  ptrace (readby, tracedby),
{_OWN_KIND}

  deny mount,

  # 32-bit programs open these sockets in a way that the system call filter cannot see.
  deny network alg,
  deny network vsock,

  # Below /proc a container may write to the directories of processes, which are numbers.
  deny /proc/* wkl,
  deny /proc/[^0-9]*/** wkl,
  deny /proc/kcore r,

  # Below /sys it may write to cgroups, if they are mounted writable.
  deny /sys/[^f]*/** wkl,
  deny /sys/fs/[^c]*/** wkl,
  deny /sys/firmware/** rwkl,
  deny /sys/kernel/security/** r,
  deny /sys/devices/virtual/powercap/** r,
}}
"""

_ENABLED = Path("/sys/module/apparmor/parameters/enabled")
_REMOVE = Path("/sys/kernel/security/apparmor/.remove")
_PROFILES = Path("/etc/apparmor.d")
_ALLOWS_ALL = re.compile(rb"^profile crun \S+ flags=\(unconfined\)", re.MULTILINE)
_CRUN_RULE = b"network,  # added by swarmd, for containers with no-new-privileges\n"

log = logging.getLogger(__name__)


async def load_profile(enabled: Path = _ENABLED, profiles: Path = _PROFILES) -> str:
    """Loads the profile into the kernel and returns its name.

    Returns "" and logs the reason if containers must run without it.
    `enabled` is the file in which the kernel reports whether it uses AppArmor. `profiles` has the host's profiles.
    """
    if not enabled.exists() or enabled.read_text().strip() != "Y":
        log.info("this host does not use AppArmor; containers run without it")
        return ""
    try:
        await run([program("apparmor_parser"), "--replace", "--skip-cache"], stdin=PROFILE.encode())
    except SwarmError as error:
        log.warning("containers run without AppArmor, because its profile cannot be loaded: %s", error)
        return ""
    try:
        await _add_crun_rule(profiles)
    except (SwarmError, OSError) as error:
        log.warning("containers with no-new-privileges may have no network; crun's profile is unchanged: %s", error)
        await asyncio.to_thread(remove_crun_rule, profiles)  # so that the next start tries again
    return PROFILE_NAME


def stacks_profiles(process: Mapping[str, Any], profiles: Path = _PROFILES) -> bool:
    """Whether crun would add the process's profile to its own one, which AppArmor 4 ships, instead of replacing that.

    The host's profiles for programs such as `tar` would then confine the programs of the container too."""
    return bool(process["noNewPrivileges"] and process.get("apparmorProfile")) and (profiles / "crun").exists()


async def _add_crun_rule(profiles: Path) -> None:
    """Adds a rule that allows sockets to the host's AppArmor profile for crun.

    The host's profile for crun is meant to allow everything. But Ubuntu's kernel denies it sockets once ours is stacked on
    it. A profile that really confines crun stays as it is."""
    crun, local = profiles / "crun", profiles / "local/crun"
    rules = local.read_bytes() if local.exists() else b""
    if _CRUN_RULE not in rules and crun.exists() and _ALLOWS_ALL.search(crun.read_bytes()):
        local.parent.mkdir(exist_ok=True)
        await asyncio.to_thread(write_atomically, local, _CRUN_RULE + rules, 0o644)
        await run([program("apparmor_parser"), "--replace", "--skip-cache", str(crun)])


def remove_crun_rule(profiles: Path = _PROFILES) -> None:
    """Removes our rule from the host's AppArmor profile for crun.

    The kernel keeps the rule until the host loads its profiles again."""
    local = profiles / "local/crun"
    with contextlib.suppress(OSError):  # it was never written
        if _CRUN_RULE in (rules := local.read_bytes()):
            write_atomically(local, rules.replace(_CRUN_RULE, b""), 0o644)


def unload_profile() -> None:
    remove_crun_rule()
    with contextlib.suppress(OSError):  # it is not loaded
        _REMOVE.write_text(PROFILE_NAME)

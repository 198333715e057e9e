"""Finds an old kernel, and old or broken programs. `swarmd` still starts, and says so in its log, `status` and `doctor`."""

import asyncio
import logging
import os
import re
from collections.abc import Iterator

from swarm.basics.errors import SwarmError
from swarm.basics.names import OLDEST_KERNEL
from swarm.host.process import CommandFailed, run
from swarm.v1.types_pb2 import HostProblem

from agent.runtime.host import choose_runtime, program

log = logging.getLogger(__name__)

# Each program's version in Debian 12, the oldest system that we test, and what depends on the program.
OLDEST = {
    "buildah": ((1, 28), "pulling images"),
    "conmon": ((2, 1), "starting containers"),
    "crun": ((1, 8), "starting containers"),
    "runc": ((1, 1), "starting containers"),
    "nft": ((1, 0), "networks"),
    "rsync": ((3, 2), "copies of volumes"),
    "restic": ((0, 14), "backups"),
    "haproxy": ((2, 6), "routes"),
}
FIRST_DELAY = 3.0  # seconds; the daemon's start needs the CPU
RECHECK_PERIOD = 60.0  # seconds, while something is too old
COMMAND_TIMEOUT = 20.0
_CANNOT_START = (126, 127)  # exit codes of the loader and of shells; others may come from a full disk
_VERSION = re.compile(r"(\d+)\.(\d+)[\d.]*")


def kernel_problems(release: str) -> Iterator[HostProblem]:
    found = _VERSION.match(release)
    if found and (int(found[1]), int(found[2])) < OLDEST_KERNEL:
        yield HostProblem(
            kind="kernel-old",
            problem=f"has Linux {release}, which is too old for published ports",
            advice="use Linux {}.{} or newer".format(*OLDEST_KERNEL),
        )


def program_problems(name: str, printed: str) -> Iterator[HostProblem]:
    """Reports a program that is too old.

    `printed`: what the program says about its version. One that names none counts as new enough."""
    oldest, purpose = OLDEST[name]
    found = _VERSION.search(printed.partition("\n")[0])
    if found and (int(found[1]), int(found[2])) < oldest:
        yield HostProblem(
            kind=f"programs-{name}",
            problem=f"has {name} {found[0]}, which is too old, so {purpose} may fail",
            advice="install {} {}.{} or newer".format(name, *oldest),
        )


class Versions:
    """Checks the versions of the kernel and of the host's programs. `problems` is the result of the last check."""

    def __init__(self) -> None:
        self.problems: list[HostProblem] = []

    async def check(self) -> None:
        """Logs new problems."""
        found = list(kernel_problems(os.uname().release))
        for name in OLDEST:
            found += await _check_program(name)
        for problem in found:
            if problem not in self.problems:
                log.warning("this host %s; %s", problem.problem, problem.advice)
        self.problems = found

    async def watch(self) -> None:
        await asyncio.sleep(FIRST_DELAY)
        await self.check()
        while True:
            await asyncio.sleep(RECHECK_PERIOD)
            if self.problems:
                await self.check()


async def _check_program(name: str) -> list[HostProblem]:
    """The problems of one program: it is too old, or cannot start. There are none if it is missing or not in use."""
    try:
        if name in ("crun", "runc") and name != choose_runtime(None).name:
            return []
        option = {"restic": "version", "haproxy": "-v"}.get(name, "--version")
        return list(program_problems(name, (await run([program(name), option], timeout=COMMAND_TIMEOUT)).text))
    except CommandFailed as error:
        if error.completed.exit_code not in _CANNOT_START:
            return []
        problem = f"cannot run {name}, so {OLDEST[name][1]} will fail: {error.completed.complaint}"
        package = "nftables" if name == "nft" else name
        advice = f"reinstall it on that host, and then any library that it still lacks: apt-get reinstall {package}"
        return [HostProblem(kind=f"programs-{name}", problem=problem, advice=advice)]
    except SwarmError:
        return []

"""Writes `python.lock` for `./dev lock`: the archives of conda-forge that make our Python, for each processor."""

import argparse
import asyncio
from collections.abc import Collection, Sequence

import rattler

from orchestrator.servers.package import interpreter
from orchestrator.servers.package.target import GLIBC_MINOR

HEADING = (
    "# Written by `./dev lock`. Do not edit. Each line has an archive of conda-forge, its SHA-256 and its licence.\n"
)
TIMEOUT = 600.0  # seconds


def text(arguments: Sequence[str]) -> str:
    """The new lock. Like uv, it keeps the versions that `--upgrade` or `--upgrade-package NAME` do not release."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--upgrade", "-U", action="store_true")
    parser.add_argument("--upgrade-package", "-P", action="append", default=[])
    options, _ = parser.parse_known_args(arguments)
    upgraded = interpreter.CARRIED if options.upgrade else options.upgrade_package
    archives = [each for machine in interpreter.PLATFORMS for each in _archives(machine, upgraded)]
    return HEADING + "".join(f"{each.path} {each.sha256} {each.license}\n" for each in archives)


def _archives(machine: str, upgraded: Collection[str]) -> list[interpreter.Archive]:
    locked = interpreter.archives(machine)
    is_current = any(each.name == "python" and each.version.startswith(f"{interpreter.VERSION}.") for each in locked)
    kept = [each for each in locked if is_current and each.name not in upgraded]
    if {each.name for each in kept} == set(interpreter.CARRIED):
        return kept
    wanted = [f"python {interpreter.VERSION}.* *_cp{interpreter.VERSION.replace('.', '')}"]  # the build with the GIL
    wanted += [f"{each.name} =={each.version}" for each in kept]
    records = {each.name.normalized: each for each in asyncio.run(_solve(wanted, interpreter.PLATFORMS[machine]))}
    return [
        interpreter.Archive(f"{each.subdir}/{each.file_name}", each.sha256.hex(), each.license)
        for each in map(records.get, interpreter.CARRIED)
    ]


async def _solve(wanted: list[str], platform: str) -> list[rattler.RepoDataRecord]:
    host = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0"))
        for name, version in (("__unix", "0"), ("__glibc", f"2.{GLIBC_MINOR}"))
    ]
    async with asyncio.timeout(TIMEOUT):
        return await rattler.solve(
            [interpreter.channel()], wanted, platforms=[platform, "noarch"], virtual_packages=host
        )

"""Chooses the package for each host in a setup or an upgrade."""

from collections.abc import Iterable, Sequence
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.version import VERSION

from orchestrator.servers.installation import layout
from orchestrator.servers.package import contents
from orchestrator.servers.package.building import build, build_of, describe, own_build
from orchestrator.servers.package.target import PackageTarget


class Packages:
    """The packages for the hosts: the user's files, or else ones that are built from this client. Raises SwarmError."""

    def __init__(self, files: Sequence[Path]) -> None:
        described = {file: describe(file) for file in files}
        self._files = {one.target: file for file, one in described.items()}
        releases = sorted({one.release for one in described.values()})
        if len(releases) > 1:
            raise InvalidArgument(f"--package names different versions: {', '.join(releases)}; choose one")
        for file, one in described.items():
            if described[other := self._files[one.target]] != one:
                raise InvalidArgument(f"--package names {file} and {other} for {one.target.architecture}; choose one")
        self.version = releases[0] if releases else VERSION
        self._builds = {build_of(one.version) for one in described.values()}

    def exact_version(self) -> str:
        """The packages' version as RELEASE+DIGEST.

        Only RELEASE if the files' digests differ, as those of releases without a lock do."""
        first, *others = self._builds or {own_build()}
        return self.version if others else first

    def lack(self, target: PackageTarget, version: str) -> str:
        """The reason why no package of this version fits the target. Empty if one fits."""
        if version != self.version:
            return (
                f"the swarm runs version {version}, and this command brings {self.version}; "
                "run `swarmctl swarm upgrade` first, or name the swarm's package with --package"
            )
        if self._files and target not in self._files:
            return f"no --package is for {target.architecture}; add one, or name none"
        return ""

    def check(self, targets: Iterable[PackageTarget]) -> None:
        """Checks for a dry run that all downloads succeed. The downloads stay in the cache."""
        for target in set(targets) - self._files.keys():
            contents.runtime(target, layout.PACKAGED)

    def get(self, target: PackageTarget) -> Path:
        return self._files.get(target) or build(target)

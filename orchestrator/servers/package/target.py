"""The processor that a package is for, and the wheels that run there. Pure."""

from dataclasses import dataclass
from typing import ClassVar

from swarm.basics.errors import InvalidArgument

from orchestrator.servers.package import interpreter

MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}  # dpkg's names of processors, and the kernel's
GLIBC_MINOR = 36  # that of Debian 12


@dataclass(frozen=True)
class PackageTarget:
    """The processor that a package is for. Raises InvalidArgument if there can be no package for it."""

    architecture: str
    python: ClassVar[str] = interpreter.VERSION

    def __post_init__(self) -> None:
        if self.architecture not in MACHINES:
            raise InvalidArgument(
                f"there is no package for the processor {self.architecture}, only for {' and '.join(MACHINES)}"
            )

    @property
    def machine(self) -> str:
        return MACHINES[self.architecture]

    @property
    def platforms(self) -> list[str]:
        """The platform tags of the wheels that run here, newest first."""
        names = [*(f"manylinux_2_{minor}" for minor in range(GLIBC_MINOR, 16, -1)), "manylinux2014"]
        return [f"{name}_{self.machine}" for name in names]

    @property
    def markers(self) -> dict[str, str]:
        """What the conditions of requirements see (PEP 508)."""
        return {
            "python_version": self.python,
            "python_full_version": f"{self.python}.0",
            "implementation_name": "cpython",
            "platform_python_implementation": "CPython",
            "os_name": "posix",
            "sys_platform": "linux",
            "platform_system": "Linux",
            "platform_machine": self.machine,
        }


@dataclass(frozen=True)
class Package:
    version: str  # as dpkg shows it: RELEASE+pyXY.DIGEST
    target: PackageTarget

    @property
    def release(self) -> str:
        """The version that `swarmctl version` and `node ls` show."""
        return self.version.partition("+")[0]

    @property
    def file_name(self) -> str:
        return f"swarmctl_{self.version}_{self.target.architecture}.deb"

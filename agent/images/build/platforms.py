"""The platforms of builds, written as OS/ARCHITECTURE[/VARIANT]."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from swarm.specs.images.platforms import also_runs, architecture_of

_BINFMT = Path("/proc/sys/fs/binfmt_misc")
_EMULATORS = {"amd64": "x86_64", "arm64": "aarch64", "386": "i386", "loong64": "loongarch64"}  # QEMU's names


def native() -> str:
    return f"linux/{architecture_of(os.uname().machine)}"


def fields_of(platform: str) -> dict[str, str]:
    """The platform as an image's configuration or an index describes it."""
    return dict(zip(("os", "architecture", "variant"), platform.split("/"), strict=False))


def platform_of(description: Mapping[str, Any]) -> str:
    return "/".join(str(description[key]) for key in ("os", "architecture", "variant") if description.get(key))


def matches(platform: str, description: Mapping[str, Any]) -> bool:
    """Whether a configuration or an entry of an index is for this platform. Missing parts always match."""
    return all(architecture_of(str(description.get(key) or part)) == part for key, part in fields_of(platform).items())


def can_run(platform: str) -> bool:
    """Whether this host's CPU or an installed emulator runs the platform's programs."""
    machine, architecture = os.uname().machine, fields_of(platform).get("architecture", "")
    emulator = _BINFMT / f"qemu-{_EMULATORS.get(architecture, architecture)}"
    return architecture in (architecture_of(machine), also_runs(machine)) or emulator.exists()

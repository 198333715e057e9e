"""Platforms as Docker writes them, and the build arguments that describe them."""

import re

from swarm.basics.errors import InvalidArgument
from swarm.text.escaping import quoted

_ALIASES = {
    "x86_64": "amd64",
    "x86-64": "amd64",
    "amd64/v1": "amd64",
    "aarch64": "arm64",
    "arm64/v8": "arm64",
    "i386": "386",
    "arm": "arm/v7",
    "armhf": "arm/v7",
    "armel": "arm/v6",
}


def normalize(text: str, build_platform: str) -> str:
    """Returns OS/ARCHITECTURE[/VARIANT]. A missing part is that of `build_platform`. Raises InvalidArgument."""
    if not re.fullmatch(r"[\w.-]{1,32}(/[\w.-]{1,32}){0,2}/?", text, re.ASCII):
        raise InvalidArgument(f"{quoted(text)} is not a platform; write it as linux/amd64 or linux/arm/v7")
    system, _, architecture = text.lower().removesuffix("/").partition("/")
    if not architecture:
        if system == "linux":
            return build_platform
        system, architecture = "linux", system
    return f"{system}/{_ALIASES.get(architecture, architecture)}"


def arguments(prefix: str, platform: str) -> dict[str, str]:
    system, architecture, variant = f"{platform}/".split("/")[:3]
    values = {"PLATFORM": platform, "OS": system, "OSVERSION": "", "ARCH": architecture, "VARIANT": variant}
    return {prefix + name: value for name, value in values.items()}

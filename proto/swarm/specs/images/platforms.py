"""Platforms of images and nodes: an operating system and an architecture, such as linux/arm64.

Architectures have the names of image indexes. Variants such as arm/v7 are ignored here: nodes do not report theirs, and
each node chooses the right variant when it pulls the image.
"""

from collections.abc import Collection, Iterable

from swarm.basics.errors import InvalidArgument
from swarm.v1.types_pb2 import NodeDescription, Platform

# The kernel's names, which Docker uses for nodes → those of image indexes
_ARCHITECTURES = {
    "x86_64": "amd64",
    "aarch64": "arm64",
    "armv6l": "arm",
    "armv7l": "arm",
    "armv8l": "arm",
    "i686": "386",
}
_ALSO_RUNS = {("386", "amd64"), ("arm", "arm64")}  # (image, node): most 64-bit CPUs run 32-bit binaries


def architecture_of(machine: str) -> str:
    """The name of an architecture in image indexes. `machine` is that name or the kernel's."""
    return _ARCHITECTURES.get(machine.casefold(), machine)


def also_runs(machine: str) -> str:
    """The 32-bit architecture whose images a host can run too. Empty if there is none."""
    return next((image for image, node in _ALSO_RUNS if node == architecture_of(machine)), "")


def runs_on(platforms: Collection[Platform], node: NodeDescription) -> bool:
    """Whether a node can run an image with these platforms. Unknown parts always match."""
    if not platforms:
        return node.os in ("", "linux")
    return any(_fits(each.os, node.os) and _fits(each.architecture, node.architecture) for each in platforms)


def _fits(image: str, node: str) -> bool:
    wanted, found = architecture_of(image).casefold(), architecture_of(node).casefold()
    return not wanted or not found or wanted == found or (wanted, found) in _ALSO_RUNS


def is_platform(wanted: str, system: str, architecture: str) -> bool:
    """Whether the system and the architecture match.

    `wanted` is like `linux/arm64/v8`, `linux` or `arm64`. Unknown parts always match."""
    known = ("", system or "linux", architecture_of(architecture))
    return not architecture or all(architecture_of(word) in known for word in wanted.lower().split("/")[:2])


def check_image_platform(wanted: str, name: str, system: str, architecture: str) -> None:
    """Raises InvalidArgument if a host's image `name` is for another platform than the user asked for."""
    if not is_platform(wanted, system, architecture):
        raise InvalidArgument(
            f"image {name} is for {system or 'linux'}/{architecture_of(architecture)} on this host, not for {wanted[:80]}; "
            "leave out the platform, or use a host with that architecture"
        )


def show_platform(platform: Platform | NodeDescription) -> str:
    """Writes a platform, for example as `linux/amd64`."""
    return f"{platform.os or 'linux'}/{platform.architecture or 'any'}"


def show_platforms(platforms: Iterable[Platform | NodeDescription]) -> str:
    return ", ".join(sorted({show_platform(each) for each in platforms}))

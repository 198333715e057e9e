"""The operating systems of servers: which are supported, how each is tested, and why others are refused. Pure.

The checks of a setup and the table in docs/guides/servers.md follow `SYSTEMS`.
A system that it does not list may still take part if it has apt and a glibc as recent as that of Debian 12.
"""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class System:
    name: str
    ids: tuple[str, ...]  # from /etc/os-release: "ID VERSION_ID" for one release, or the ID of a whole family
    tested: str = ""
    refusal: str = ""  # why it is not supported


# The first match counts.
SYSTEMS = (
    System("Debian 12", ("debian 12",), "for real on amd64; on emulated arm64 without apt and systemd"),
    System("Debian 13", ("debian 13",), "for real on amd64"),
    System(
        "Ubuntu 24.04",
        ("ubuntu 24.04",),
        "only as a stand-in on amd64: Debian 13 with needrestart and systemd-resolved",
    ),
    System(
        "Ubuntu 26.04",
        ("ubuntu 26.04",),
        "only as a stand-in on amd64: Debian sid with sudo-rs and Rust's coreutils",
    ),
    System("Debian 11", ("debian 11",), refusal="its kernel, glibc and container programs are too old"),
    System("Ubuntu 22.04", ("ubuntu 22.04",), refusal="its glibc and container programs are too old"),
    System("Amazon Linux", ("amzn",), refusal="it has neither apt nor buildah"),
    System("RHEL, Rocky Linux, AlmaLinux, CentOS, Fedora", ("rhel", "fedora"), refusal="the package needs apt"),
)
SUPPORTED = tuple(system for system in SYSTEMS if not system.refusal)
ADVICE = f"use {', '.join(system.name for system in SUPPORTED[:-1])} or {SUPPORTED[-1].name}"


def find(release: str, family: Sequence[str] = ()) -> System | None:
    """The known operating system that a host has.

    `release` is "ID VERSION_ID", and `family` has the ID and the words of ID_LIKE."""
    return next((system for system in SYSTEMS if {release, *family} & set(system.ids)), None)

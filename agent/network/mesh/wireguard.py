"""What the mesh needs of WireGuard. `kernel` and `userspace` implement it."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

KEY_BYTES = 32


@dataclass(frozen=True)
class WireGuardPeer:
    """Another node, as one device knows it."""

    public_key: bytes
    allowed: frozenset[str]  # the IPv4 addresses that it may send from, and that lead to it
    endpoint: str = ""  # IP:PORT or [IP]:PORT. WireGuard replaces it with the source of each authentic packet
    keepalive: int = 0  # seconds; 0: an idle peer gets no packets


@dataclass(frozen=True)
class Device:
    """The settings that a device has now."""

    private_key: bytes = field(repr=False)  # empty if it has none
    port: int
    peers: Mapping[bytes, WireGuardPeer]  # by public key
    handshakes: Mapping[bytes, float]  # when each peer's last one was, in seconds since 1970; 0: never


class WireGuard(Protocol):
    """The methods block, and raise OSError. Call `create` in the host's namespace, and the others in the mesh's."""

    def create(self, name: str, namespace: Path) -> None:
        """Creates a device in `namespace`, which is down. Its UDP socket stays in the host's namespace.

        The error is EOPNOTSUPP if the host lacks this kind of WireGuard. Deleting the interface removes everything."""
        ...

    def configure(self, name: str, private_key: bytes, port: int) -> None: ...

    def set_peers(self, name: str, peers: Iterable[WireGuardPeer], removed: Iterable[bytes] = ()) -> None:
        """Adds or changes peers, and removes those with the given keys. A peer keeps its session, and without an
        `endpoint` also the one that it has."""
        ...

    def read(self, name: str) -> Device: ...

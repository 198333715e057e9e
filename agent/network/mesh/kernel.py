"""The kernel's WireGuard, configured with pyroute2.

Each method opens its own socket in the calling thread's namespace. pyroute2 runs an event loop on that thread, so call them
only on threads that have none.
"""

import base64
import contextlib
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from swarm.network.addresses import join_address, split_address

from agent.network.kernel.iproute import as_os_error
from agent.network.mesh.wireguard import Device, WireGuardPeer

ADDRESSES_PER_REQUEST = 2000  # each takes 28 bytes of an attribute that holds 64 KiB


class KernelWireGuard:
    """Implements `wireguard.WireGuard`."""

    def create(self, name: str, namespace: Path) -> None:
        from pyroute2 import IPRoute

        # The device's UDP socket stays in the namespace from which the request came.
        with (
            as_os_error(f"create the WireGuard device {name}"),
            namespace.open("rb") as target,
            IPRoute(ext_ack=True) as iproute,
        ):
            iproute.link("add", ifname=name, kind="wireguard", net_ns_fd=target.fileno())

    def configure(self, name: str, private_key: bytes, port: int) -> None:
        with _wireguard(f"set the key and the UDP port {port} of {name}") as wireguard:
            wireguard.set(name, private_key=base64.b64encode(private_key), listen_port=port)

    def set_peers(self, name: str, peers: Iterable[WireGuardPeer], removed: Iterable[bytes] = ()) -> None:
        with _wireguard(f"set the peers of {name}") as wireguard:
            for key in removed:
                wireguard.set(name, peer={"public_key": base64.b64encode(key), "remove": True})
            for peer in peers:
                for change in _changes(peer):
                    wireguard.set(name, peer=change)

    def read(self, name: str) -> Device:
        with _wireguard(f"read the WireGuard device {name}") as wireguard:
            messages = list(wireguard.info(name))
        peers: dict[bytes, WireGuardPeer] = {}
        handshakes: dict[bytes, float] = {}
        for message in messages:
            for found in message.get_attr("WGDEVICE_A_PEERS") or ():
                peer = _peer(found)
                if last := found.get_attr("WGPEER_A_LAST_HANDSHAKE_TIME"):
                    handshakes[peer.public_key] = last["tv_sec"]
                # If a message is full, the next one continues the addresses of its last peer.
                begun = peers.get(peer.public_key)
                peers[peer.public_key] = replace(begun, allowed=begun.allowed | peer.allowed) if begun else peer
        private_key = base64.b64decode(messages[0].get_attr("WGDEVICE_A_PRIVATE_KEY") or b"")
        return Device(private_key, messages[0].get_attr("WGDEVICE_A_LISTEN_PORT"), peers, handshakes)


@contextlib.contextmanager
def _wireguard(what: str) -> Iterator[Any]:
    from pyroute2 import WireGuard  # imported late, as in `iproute`

    with as_os_error(what), WireGuard() as wireguard:
        yield wireguard


def _changes(peer: WireGuardPeer) -> Iterator[dict[str, object]]:
    """The requests that set a peer, in pyroute2's form. The first replaces its addresses, and the others add to them."""
    key = {"public_key": base64.b64encode(peer.public_key)}
    cidrs = [f"{address}/32" for address in peer.allowed]
    first: dict[str, object] = {"persistent_keepalive": peer.keepalive, "replace_allowed_ips": True}
    if peer.endpoint:
        first["endpoint_addr"], first["endpoint_port"] = split_address(peer.endpoint)
    yield {**key, **first, "allowed_ips": cidrs[:ADDRESSES_PER_REQUEST]}
    for start in range(ADDRESSES_PER_REQUEST, len(cidrs), ADDRESSES_PER_REQUEST):
        yield {**key, "allowed_ips": cidrs[start : start + ADDRESSES_PER_REQUEST]}


def _peer(found: Any) -> WireGuardPeer:
    endpoint = ""
    if end := found.get_attr("WGPEER_A_ENDPOINT"):
        endpoint = join_address(end["addr"], end["port"])
    return WireGuardPeer(
        base64.b64decode(found.get_attr("WGPEER_A_PUBLIC_KEY")),
        frozenset(allowed["addr"].removesuffix("/32") for allowed in found.get_attr("WGPEER_A_ALLOWEDIPS") or ()),
        endpoint,
        found.get_attr("WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL") or 0,
    )

"""Compares what `KernelWireGuard` sets and reads with what `wg show` says."""

import base64
import errno
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from swarm.network.mesh import HOSTS, TUNNELS, address_in

from agent.network.kernel import namespaces
from agent.network.mesh.kernel import KernelWireGuard
from agent.network.mesh.wireguard import WireGuardPeer

NAMESPACE = Path("/run/netns/wireguard-test")
NAME = "wgtest"  # stays down, so it sends nothing
PORT = 51999
NODES = 3000


def shown() -> dict[bytes, WireGuardPeer]:
    peers = {}
    for line in subprocess.check_output(["wg", "show", NAME, "dump"], text=True).splitlines()[1:]:
        key, _, endpoint, allowed, *_, keepalive = line.replace("(none)", "").split("\t")
        addresses = frozenset(cidr.removesuffix("/32") for cidr in allowed.split(",") if cidr)
        peer = WireGuardPeer(base64.b64decode(key), addresses, endpoint, int(keepalive.replace("off", "0")))
        peers[peer.public_key] = peer
    return peers


@contextmanager
def timed(what: str) -> Iterator[None]:
    start = time.process_time()
    yield
    print(f"{what}: {time.process_time() - start:.2f} s of CPU")


def check_settings(wireguard: KernelWireGuard) -> None:
    assert wireguard.read(NAME).private_key == b""
    key = base64.b64decode(subprocess.check_output(["wg", "genkey"]))
    wireguard.configure(NAME, key, PORT)
    device = wireguard.read(NAME)
    assert (device.private_key, device.port, device.peers) == (key, PORT, {})
    for fail in (
        lambda: wireguard.configure("missing", key, PORT),
        lambda: wireguard.set_peers("missing", [WireGuardPeer(os.urandom(32), frozenset())]),
        lambda: wireguard.read("missing"),
    ):
        try:
            fail()
        except OSError as error:
            number = error.errno
        else:
            number = 0
        assert number == errno.ENODEV, number


def check_peers(wireguard: KernelWireGuard) -> None:
    def expect(*peers: WireGuardPeer) -> None:
        assert wireguard.read(NAME).peers == shown() == {peer.public_key: peer for peer in peers}, shown()

    first = WireGuardPeer(os.urandom(32), frozenset({"240.0.0.1", "241.0.0.1"}), "192.0.2.1:7000", keepalive=25)
    second = WireGuardPeer(os.urandom(32), frozenset({"240.0.0.2"}))
    wireguard.set_peers(NAME, [first, second])
    expect(first, second)

    first = replace(first, allowed=frozenset(), keepalive=0)
    second = replace(second, allowed=frozenset({"241.0.0.1"}), endpoint="[2001:db8::2]:7001")
    wireguard.set_peers(NAME, [second, replace(first, endpoint="")])
    expect(first, second)

    wireguard.set_peers(NAME, [], [first.public_key, os.urandom(32)])
    expect(second)

    # A relay has the addresses of all nodes behind NAT. They need several messages in both directions.
    relayed = frozenset(address_in(subnet, number + 1) for subnet in (HOSTS, TUNNELS) for number in range(NODES))
    relay = replace(second, allowed=relayed, keepalive=25)
    with timed(f"set a peer with {len(relayed)} addresses"):
        wireguard.set_peers(NAME, [relay])
    expect(relay)

    many = [
        WireGuardPeer(
            os.urandom(32), frozenset({address_in(HOSTS, number), address_in(TUNNELS, number)}), f"192.0.2.1:{number}"
        )
        for number in range(1, NODES + 1)
    ]
    with timed(f"add {NODES} peers"):
        wireguard.set_peers(NAME, many, [relay.public_key])
    with timed("change one of them"):
        wireguard.set_peers(NAME, many[:1])
    with timed("read them"):
        wireguard.read(NAME)
    expect(*many)
    with timed("remove them"):
        wireguard.set_peers(NAME, [], [peer.public_key for peer in many])
    expect()


def main() -> None:
    wireguard, threads = KernelWireGuard(), namespaces.NamespaceThreads()
    threads.call(namespaces.create, NAMESPACE)
    try:
        wireguard.create(NAME, NAMESPACE)
        with threads.inside(NAMESPACE):
            check_settings(wireguard)
            check_peers(wireguard)
            subprocess.run(["ip", "link", "set", NAME, "up"], check=True)
        assert subprocess.check_output(["ss", "-Hlun", f"sport = {PORT}"]), "the socket is not in the host's namespace"
    finally:
        namespaces.delete(NAMESPACE)
        threads.close()


if __name__ == "__main__":
    main()

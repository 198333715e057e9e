"""What the data plane changes for other traffic of its host: routing between its networks, and other programs' bridges."""

import contextlib
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from swarm.v1 import containers_pb2 as containers

from agent.network.kernel import namespaces
from tests.support.labs.bridges import start
from tests.support.labs.network_lab import Host, Lab, laboratory, run

pytestmark = pytest.mark.cluster

SILENCE = 0.5  # seconds after which a datagram counts as dropped


@contextlib.asynccontextmanager
async def neighbour(host: Host, number: int, subnet: int, bridge: str = "") -> AsyncIterator[Path]:
    """A machine at 198.18.SUBNET.NUMBER and fd00:SUBNET::NUMBER. The host has address 1 there, on `bridge` if there is one."""
    name, link = f"{host.namespace}n{number}", f"eth{number}"
    run("ip", "netns", "add", name)
    try:
        run("ip", "link", "add", link, "up", "type", "veth", "peer", "eth0", "netns", name, namespace=host.namespace)
        if bridge:
            run("ip", "link", "set", link, "master", bridge, namespace=host.namespace)
        for namespace, device, last in ((name, "eth0", number), (host.namespace, bridge or link, 1)):
            run("sysctl", "-qw", f"net.ipv6.conf.{device}.accept_dad=0", namespace=namespace)
            run("ip", "link", "set", device, "up", namespace=namespace)
            for address in (f"198.18.{subnet}.{last}/24", f"fd00:{subnet}::{last}/64"):
                run("ip", "address", "replace", address, "dev", device, namespace=namespace)
        for gateway in (f"198.18.{subnet}.1", f"fd00:{subnet}::1"):
            run("ip", "route", "add", "default", "via", gateway, namespace=name)
        yield Path("/run/netns") / name
    finally:
        namespaces.delete(Path("/run/netns") / name)


async def arrives(lab: Lab, sender: Path, receiver: Path, address: str, *, seconds: float = 10.0) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET

    def job() -> bool:
        with (
            lab._open(sender, lambda: socket.socket(family, socket.SOCK_DGRAM)) as sending,
            lab._open(receiver, lambda: socket.socket(family, socket.SOCK_DGRAM)) as receiving,
        ):
            receiving.bind((address, 0))
            receiving.settimeout(seconds)
            sending.sendto(b"?", receiving.getsockname())
            with contextlib.suppress(TimeoutError):
                return receiving.recv(10) == b"?"
            return False

    return await lab.threads.run(job)


@pytest.mark.essential
async def test_a_host_does_not_become_a_router_but_later_programs_may_translate() -> None:
    async with laboratory(1) as lab, neighbour(lab.hosts[0], 2, 2) as left, neighbour(lab.hosts[0], 3, 3) as right:
        (host,) = lab.hosts
        await host.call("local.start")
        await host.call("local.create", containers.LocalNetworkSpec(name="six", ipv6=containers.AddressPool()))
        await start(host, "box", "six")
        for own, other in (("198.18.2.1", "198.18.3.3"), ("fd00:2::1", "fd00:3::3")):
            assert await arrives(lab, left, host.path, own)
            assert not await arrives(lab, left, right, other, seconds=SILENCE)
        # Nor can a neighbour borrow an address of a container to get the host's.
        run("ip", "address", "add", "172.18.0.9/32", "dev", "eth0", namespace=left.name)
        run("ip", "route", "add", "198.18.3.3", "via", "198.18.2.1", "src", "172.18.0.9", namespace=left.name)
        assert not await arrives(lab, left, right, "198.18.3.3", seconds=SILENCE)
        run("ip", "route", "del", "198.18.3.3", namespace=left.name)
        # A reload of the firewall removes the table. The next agent knows that the host did not route by itself.
        run("nft", "flush", "ruleset", namespace=host.namespace)
        assert "may route between its own networks" in "\n".join(await host.call("verify", repair=False))
        await host.kill()
        await host.start()
        assert not await arrives(lab, left, right, "198.18.3.3", seconds=SILENCE)
        assert not await arrives(lab, left, right, "fd00:3::3", seconds=SILENCE)
        vpn = "table ip vpn { chain out { type nat hook postrouting priority 100; iifname eth2 masquerade; }; }"
        run("nft", vpn, namespace=host.namespace)
        await host.call("clear")
        assert await arrives(lab, left, right, "198.18.3.3")
        assert not await arrives(lab, right, left, "198.18.2.2", seconds=SILENCE)


async def test_leaving_turns_forwarding_off_again() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        await host.call("clear")
        assert run("sysctl", "-n", "net.ipv4.ip_forward", namespace=host.namespace) == "0\n"
        assert not run("nft", "list", "tables", namespace=host.namespace)


async def test_a_router_stays_one() -> None:
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        async with neighbour(host, 2, 2) as left, neighbour(host, 3, 3) as right:
            run("sysctl", "-qw", "net.ipv4.ip_forward=1", namespace=host.namespace)
            await host.call("start")
            assert await arrives(lab, left, right, "198.18.3.3")
            await host.call("clear")
            assert await arrives(lab, left, right, "198.18.3.3")


async def test_the_bridge_of_a_docker_keeps_its_firewall_and_overlays_have_none() -> None:
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        run("ip", "link", "add", "docker0", "type", "bridge", namespace=host.namespace)
        run("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=1", namespace=host.namespace)
        async with neighbour(host, 2, 2, "docker0") as left, neighbour(host, 3, 2, "docker0") as right:
            await host.call("start")
            assert await arrives(lab, left, right, "198.18.2.3")
            closed = "table ip docker { chain isolate { type filter hook forward priority 0; policy drop; }; }"
            run("nft", closed, namespace=host.namespace)
            assert not await arrives(lab, left, right, "198.18.2.3", seconds=SILENCE)
            lab.service("web", "10.0.16.2")
            first, second = lab.task(host, "web", 1), lab.task(host, "web", 2)
            await lab.deploy()
            assert await arrives(lab, lab.inside(first), lab.inside(second), lab.address(second))

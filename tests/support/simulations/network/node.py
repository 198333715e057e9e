"""A node whose real data plane runs on the fake kernel. It calls the plane, and repeats failed calls, as the agent does."""

import asyncio
import contextlib
import random
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.network.mesh import held_generations, port_of, sending_generation
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalEndpoint

from agent.host.layout import ContainerOwner
from agent.network.bridge.rules import bridge_records, bridge_table
from agent.network.container.rules import BridgeMacs, balancing, task_tables
from agent.network.dns.records import network_records
from agent.network.host.rules import host_table, published_ports
from agent.network.layout import port_name
from agent.network.mesh.plan import Planner
from agent.network.overlay_plan import Tunnels, changes, desired
from agent.network.plane import LinuxDataPlane
from agent.network.view import HostPort, NetworkView
from agent.network.wiring import BridgeNetwork, OpenPort
from tests.support.agents.network_views import BACKEND, INGRESS, attachment, endpoint, overlay, realised, service, view
from tests.support.simulations.network.kernel import HOST, Kernel, installed
from tests.support.waiting import until

ENCRYPTED = types.Network(id="encrypted-id", vni=4099, subnet="10.0.48.0/20", gateway="10.0.48.1", encrypted=True)
BRIDGE = BridgeNetwork("b" * 64, "local", "172.20.0.0/20", "172.20.0.1/20", 1500)
LOCAL = types.Network(id=BRIDGE.network_id, subnet=BRIDGE.subnet)
TASKS, STANDALONE = ("t10", "t11", "t12"), ("c20", "c21")  # the number gives the address and the published port


def address(network: types.Network, number: int | str) -> str:
    return f"{network.subnet.rpartition('.')[0]}.{number}"


def peer(number: int, step: int) -> dispatcher.NodePeer:
    made = dispatcher.NodePeer(node_id=f"n{number}", address=f"192.0.2.{number}", number=number, behind_nat=number == 4)
    for generation in held_generations(step):
        made.mesh.keys.add(generation=generation, public_key=bytes((number, generation)) * 16)
    return made


class Node:
    def __init__(self, seed: int, directory: Path, patch: pytest.MonkeyPatch) -> None:
        self.rng = random.Random(seed)
        self.directory = directory
        self.kernel = Kernel(self.rng)
        self.kernel.install(patch)
        self.behind_nat = seed % 3 == 1
        self.step, self.path_mtu = 0, 1500
        self.disturbed = False  # otherwise no call may fail
        self.containers: dict[str, set[str]] = {}  # the ids of their networks, as the callers know them
        self.view = view()

    async def start(self) -> None:
        loop, empty = asyncio.get_running_loop(), self.directory / "resolv.conf"
        self.plane = LinuxDataPlane(self.directory, self.directory, resolv_conf_path=empty, clock=loop)
        await self.plane.restore_bridge_networks([BRIDGE])
        await self.plane.start()
        await self.plane.bridges.refresh()
        self._watching = asyncio.create_task(self.plane.watch_mesh(self._report))

    def _report(self) -> None:
        self.reported = self.plane.mesh_status()

    async def stop(self) -> None:
        self._watching.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._watching
        await self.plane.stop()

    async def succeeds(self, call) -> bool:
        try:
            await call
        except SwarmError as error:
            if not self.disturbed and not isinstance(error, FailedPrecondition):  # the view lacks the network
                raise
            print(f"{call.__name__}: {error}")
            return False
        return True

    async def repeat(self, call) -> None:
        await until(lambda: self.succeeds(call()), period=0.2)

    # ---------------------------------------------------------------------------------------------------- actions

    def next_view(self, *, complete: bool = False) -> NetworkView:
        def some(choices):
            return [one for one in choices if complete or self.rng.random() < 0.8]

        def members(network):
            ports = [types.PortConfig(published_port=80, target_port=80)]
            yield from some([service(network, "web", address(network, 9), ports=ports)])
            yield from some(endpoint(network, f"r{n}", f"n{n}", address(network, n)) for n in (2, 3, 4))

        networks = [INGRESS, *some([BACKEND, ENCRYPTED])]
        ports = (HostPort(one, types.PortConfig(published_port=int(one[1:]), target_port=80)) for one in some(TASKS))
        made = view(
            *(overlay(network, *members(network)) for network in networks),
            peers=[peer(number, self.step) for number in some((2, 3, 4))],
            host_ports=tuple(ports),
        )
        mesh = types.Mesh(step=self.step, path_mtu=self.path_mtu, relay_id="n2" if self.behind_nat else "n1")
        return replace(made, mesh=mesh if ENCRYPTED in networks else None, behind_nat=self.behind_nat)

    async def apply(self, new: NetworkView) -> None:
        self.view = new
        await self.repeat(lambda: self.plane.apply(self.view))

    async def change_view(self) -> None:
        self.step += self.rng.choice((0, 0, 0, 1, 1, 6))  # a node that was down misses steps
        self.path_mtu = self.rng.choice((self.path_mtu, 1400, 1500))
        await self.apply(self.next_view())

    async def attach(self, name: str, *networks: types.Network) -> None:
        attachments = tuple(attachment(one, address(one, name[1:])) for one in networks)
        more = (
            {}
            if name in TASKS
            else {"owner": ContainerOwner.STANDALONE, "ports": (OpenPort("tcp", int(name[1:]), 80),)}
        )
        if await self.succeeds(self.plane.attach(name, attachments, hostname=name, **more)):
            self.containers[name] = {one.id for one in networks}

    async def detach(self, name: str) -> None:
        await self.repeat(lambda: self.plane.detach(name))
        self.containers.pop(name, None)

    async def connect(self, name: str, network: types.Network) -> None:
        if await self.succeeds(
            self.plane.connect(name, attachment(network, address(network, name[1:])), LocalEndpoint())
        ):
            self.containers[name].add(network.id)
        else:
            assert port_name(name, network.id) not in self.kernel.ports
            await self.repeat(lambda: self.plane.rename(name, name, name))  # the tables may lag until the next change

    async def change_container(self, name: str) -> None:
        network = self.rng.choice((BACKEND, ENCRYPTED))
        if name not in self.containers:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.rng.choice((0.05, None, None, None))):  # it is stopped while it starts
                    await self.attach(name, *((network, INGRESS) if name in TASKS else (LOCAL,)))
            if name not in self.containers:
                await self.detach(name)
        elif name in TASKS or self.rng.random() < 0.3:
            await self.detach(name)
        elif network.id in self.containers[name]:
            await self.repeat(lambda: self.plane.disconnect(name, network.id))
            self.containers[name].remove(network.id)
        else:
            await self.connect(name, network)

    async def verify(self) -> None:
        async def repair() -> None:
            found = await self.plane.verify(repair=True)
            assert self.disturbed or not found, f"a false alarm: {found}"

        await self.repeat(repair)

    async def meddle(self) -> None:
        """Another program removes something, and the agent notices the change."""
        kernel = self.kernel
        remove, choices = self.rng.choice(
            (
                (kernel.remove_overlay, kernel.state.overlays),
                (kernel.flush_entries, kernel.state.overlays),
                (kernel.ports.pop, kernel.ports),
                (kernel.mesh.devices.pop, kernel.mesh.devices),
                (dict.clear, kernel.tables.values()),
            )
        )
        if choices:
            chosen = self.rng.choice(list(choices))
            print(f"meddle: {remove.__name__} {chosen!s:.40}")
            remove(chosen)
        await asyncio.sleep(self.rng.random())
        await self.verify()

    # ----------------------------------------------------------------------------------------------------- checks

    def check(self) -> None:
        """The kernel has what the pure planners make of the newest view, whatever came before."""
        kernel, seen, sandboxes = self.kernel, self.view, self.plane._containers
        wirings = sandboxes.wirings()
        assert {name: {one.network_id for one in each.interfaces} for name, each in wirings.items()} == self.containers
        assert {name: set(one["networks"]) for name, one in kernel.resolver.containers.items()} == {
            name: networks - {INGRESS.id} for name, networks in self.containers.items()
        }
        assert kernel.resolver.networks == network_records(seen)

        overlays = {one.network_id: one for one in self.plane.overlays()} | realised(seen)
        assert not changes(kernel.state, desired(seen, overlays))
        assert kernel.unreachable == {one.subnet for one in overlays.values() if one.gateway}
        networks = {**overlays, LOCAL.id: BRIDGE}
        assert {port.name: (port.bridge, port.mtu) for port in kernel.ports.values()} == {
            one.port: (one.bridge, networks[one.network_id].mtu) for one in sandboxes.interfaces()
        }

        standalone = sandboxes.standalone_wirings().values()
        assert kernel.resolver.bridge_networks == bridge_records([BRIDGE], standalone)
        assert kernel.tables[HOST] == installed(
            host_table(published_ports(seen, wirings), overlays.values(), Tunnels().addresses(seen.peers), "n1"),
            bridge_table([BRIDGE], standalone),
        )
        assert {path.name: tables for path, tables in kernel.tables.items() if path.parent.name == "netns"} == {
            name: installed(*task_tables(one, balancing(seen), BridgeMacs()(seen))) for name, one in wirings.items()
        }
        assert kernel.mesh.linked == any(one.encrypted for one in overlays.values())
        self._check_mesh()

    def _check_mesh(self) -> None:
        mesh, planner = self.kernel.mesh, Planner()
        generations = held_generations(self.view.mesh.step) if self.view.mesh else ()
        assert {one.port: one.peers for one in mesh.devices.values()} == {
            port_of(each): dict(planner.peers_of(planner.members(self.view), each)) for each in generations
        }
        assert {port_of(key.generation): key.public_key for key in self.reported.peer.keys} == {
            one.port: X25519PrivateKey.from_private_bytes(one.private_key).public_key().public_bytes_raw()
            for one in mesh.devices.values()
        }
        stored = {path.read_bytes() for path in self.directory.glob("wireguard/*.key")}
        assert stored == {one.private_key for one in mesh.devices.values()}
        if self.view.mesh:
            assert (self.reported.step, self.reported.error) == (self.view.mesh.step, "")
            assert mesh.devices[mesh.sending].port == port_of(sending_generation(self.view.mesh.step))

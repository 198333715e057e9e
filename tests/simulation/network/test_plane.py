"""Views, containers, repairs and faults overlap at random. After each round, the kernel must match the newest view.

SWARM_NETWORK_SEEDS sets the number of seeds."""

import asyncio
import copy
import os
from dataclasses import replace
from unittest.mock import patch

import pytest
from swarm.basics.errors import InternalError
from swarm.network.mesh import MeshPhase, port_of

from agent.network.mesh.plane import RETRY_INTERVAL
from tests.support.simulations.network.node import ENCRYPTED, LOCAL, STANDALONE, TASKS, Node
from tests.support.virtual_time import VirtualLoop
from tests.support.waiting import until

SEEDS = range(int(os.environ.get("SWARM_NETWORK_SEEDS", "8")))
ROUNDS = 25


@pytest.fixture
def simulate(tmp_path, monkeypatch):
    async def run(history, seed: int) -> None:
        node = Node(seed, tmp_path, monkeypatch)
        async with asyncio.timeout(3600):  # a deadlock
            await node.start()
            await node.apply(node.next_view(complete=True))
            await history(node)
            await node.stop()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        yield lambda history, seed=0: runner.run(run(history, seed))


async def one_round(node: Node, trouble: str) -> None:
    async def soon(action, *arguments) -> None:
        await asyncio.sleep(node.rng.uniform(0, 0.4))
        print(action.__name__, *arguments)
        await action(*arguments)

    actions = [(node.change_view,), (node.change_view,), (node.verify,)]
    actions += [(node.change_container, name) for name in (*TASKS, *STANDALONE)]
    actions += [(node.meddle,)] * 2 * ("meddling" in trouble)
    node.disturbed, node.kernel.fault_rate = trouble != "none", 0.15 * ("faults" in trouble)
    asyncio.get_running_loop().call_later(2, setattr, node.kernel, "fault_rate", 0.0)
    await asyncio.gather(asyncio.sleep(2), *(soon(*one) for one in actions if node.rng.random() < 0.5))
    await asyncio.sleep(3 + RETRY_INTERVAL * bool(node.reported.error))
    node.check()


async def restart(node: Node) -> None:
    """The next agent adopts the containers and the keys."""
    await node.apply(node.next_view(complete=True))
    keys = node.reported.peer.keys
    await node.stop()
    await node.start()
    await node.apply(node.view)
    assert node.reported.peer.keys == keys


async def leave_and_join(node: Node) -> None:
    await asyncio.gather(node.verify(), node.plane.clear())
    node.containers = {name: {LOCAL.id} for name in node.containers if name in STANDALONE}
    kernel = node.kernel
    assert len(kernel.ports) == len(node.containers) and not kernel.unreachable
    assert not (kernel.state.overlays or kernel.mesh.linked or kernel.resolver.networks or node.reported.peer.keys)
    await node.plane.start()
    await node.change_view()


@pytest.mark.parametrize("trouble", ["none", "faults and meddling", "faults", "meddling"])
@pytest.mark.parametrize("seed", SEEDS)
def test_the_kernel_follows_the_newest_view(simulate, seed: int, trouble: str) -> None:
    async def history(node: Node) -> None:
        for number in range(ROUNDS):
            print(f"round {number}")
            if node.rng.random() < 0.1:
                await node.rng.choice((restart, leave_and_join))(node)
            await one_round(node, trouble)

    simulate(history, seed)


def test_a_closed_port_stops_a_rotation_until_it_opens(simulate) -> None:
    async def history(node: Node) -> None:
        node.step, node.kernel.mesh.blocked_port = MeshPhase.LEARN, port_of(1)
        await node.apply(node.next_view(complete=True))
        await asyncio.sleep(60)
        assert node.reported.step < MeshPhase.LEARN
        node.kernel.mesh.blocked_port = 0
        await asyncio.sleep(3)
        node.check()

    simulate(history)


def test_a_peer_returns_after_its_removal_failed_half_way(simulate) -> None:
    async def history(node: Node) -> None:
        mesh = node.kernel.mesh
        set_peers = mesh.set_peers

        def without_reply(*arguments) -> None:
            set_peers(*arguments)
            raise OSError("no reply")

        with patch.object(mesh, "set_peers", without_reply), pytest.raises(InternalError):
            await node.plane.apply(replace(node.view, peers={}))
        await node.apply(node.view)
        node.check()

    simulate(history)


def test_a_node_that_leaves_removes_its_keys_even_if_nftables_fails(simulate) -> None:
    async def history(node: Node) -> None:
        with patch.object(node.kernel, "nft", side_effect=OSError), pytest.raises(InternalError):
            await node.plane.clear()
        assert not node.kernel.mesh.devices and not (node.directory / "wireguard").exists()

    simulate(history)


def test_a_deleted_interface_is_restored_while_its_mtu_must_change(simulate) -> None:
    async def history(node: Node) -> None:
        await node.attach("t10", ENCRYPTED)
        node.kernel.ports.clear()
        node.path_mtu, node.disturbed = 1400, True
        await asyncio.gather(node.apply(node.next_view(complete=True)), node.verify())
        node.check()

    simulate(history)


@pytest.mark.parametrize("seed", SEEDS)
def test_the_first_key_is_reported_only_when_no_network_sends_clear_text(simulate, seed):
    """`swarm update --encrypted` returns at that report."""

    async def history(node: Node) -> None:
        encrypted = node.view
        clear = tuple(replace(one, network=copy.copy(one.network)) for one in encrypted.overlays)
        for one in clear:
            one.network.encrypted = False
        await node.apply(replace(encrypted, overlays=clear, mesh=None))
        applying = asyncio.create_task(node.apply(encrypted))
        await until(lambda: node.reported.peer.keys, period=0.0001)
        assert node.kernel.state.overlays[ENCRYPTED.vni].encrypted
        await applying

    simulate(history, seed)

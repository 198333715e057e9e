"""The leader examines the nodes that are silent, and `status` names what it has found."""

import asyncio
from types import SimpleNamespace

import pytest
from swarm.rpc.silence import SilenceCause
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import Leadership
from orchestrator.core.store.history import EventHistory
from orchestrator.features.findings import observer
from tests.support.clock import ManualClock
from tests.support.snapshots.findings import NOW, managers, node, swarm, three

pytestmark = pytest.mark.virtual_time


async def watched(workers: int, *, leads: bool = True) -> tuple[list[str], dict[str, str]]:
    """The addresses that three rounds call, and the advice by node. m3 and all workers are silent; w0 has left."""
    nodes, called = [*three(), *(node(f"w{number}") for number in range(workers))], []
    for each in nodes:
        each.description.address = each.id
        if each.id.startswith("w"):
            each.status.state = types.NODE_STATE_DOWN
    nodes[3].status.cause = types.NODE_CAUSE_LEFT
    snapshot = swarm(types.Cluster(id="c"), *nodes)
    consensus = SimpleNamespace(
        status=lambda: managers("m1", "m2", "m3", lost=["m3"]).consensus,
        leadership=lambda: Leadership(1, "m1", is_leader=leads, ready=leads),
    )

    async def examine(address: str) -> SilenceCause:
        called.append(address)
        return {"m3:7946": SilenceCause(clock_ahead=-3 * 86400), "w1:7946": SilenceCause(True)}.get(
            address, SilenceCause()
        )

    watcher = observer.Observer(
        SimpleNamespace(snapshot=lambda: snapshot, history=EventHistory()), consensus, ManualClock(NOW)
    )
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(watcher.watch_silent_nodes(examine), 3.5 * observer.SILENCE_INTERVAL)
    return called, {each.name: each.advice for each in await watcher.findings()}


async def test_the_advice_names_the_cause() -> None:
    called, advice = await watched(3)
    assert {*called} == {"m3:7946", "w1:7946", "w2:7946"}
    assert advice["m3"].startswith("the clock of that host is 3 days behind")
    assert "MTU" in advice["w1"] and advice["w2"].startswith("start swarmd there")


async def test_many_silent_nodes_take_turns() -> None:
    called, _ = await watched(25)
    assert (len(called), len({*called})) == (3 * observer.MAX_EXAMINED, 25)


async def test_followers_call_nobody() -> None:
    assert not (await watched(3, leads=False))[0]

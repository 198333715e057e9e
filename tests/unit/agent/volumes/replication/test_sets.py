"""When the volumes `files` and `rows` of one set get their rounds, and for how long one may hold the other back."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import ResourceExhausted, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.host.layout import Directories
from agent.volumes.replication import rounds, sets
from agent.volumes.replication.primary import PrimaryVolumes
from agent.volumes.replication.room import DiskSpaceReporter
from agent.volumes.replication.sending import MAX_HOLD_BACK
from agent.volumes.store import SwarmHooks, VolumeStore
from tests.support.agents.fakes import FakeRuntime

pytestmark = pytest.mark.virtual_time
BOTH = ["files", "rows"]


class Node:
    """`completed` lists the volumes of each step in which the receiver got new copies."""

    def __init__(self, directory: Path) -> None:
        self.completed: list[list[str]] = []
        self.events: list[str] = []
        self.trouble = ""  # of the volume `files`
        home, copies = {"node_id": "n2", "generation": 1, "keeps_own": True}, [{"node_id": "n1"}]
        self.volumes = {
            name: types.Volume(id=name, spec={"name": name}, home=home, copies=copies, copy_set="files")
            for name in BOTH
        }
        self.volumes["files"].spec.copies.every.FromSeconds(3600)
        self.store = VolumeStore(Directories(directory / "state", directory / "run"))
        self.store.swarm = SwarmHooks("n2", declared=self.volumes.get)
        mirror = Mock(every=lambda _: self.volumes.values(), peers={"n1": dispatcher.NodePeer(address="127.0.0.1")})
        mirror.find.return_value = None
        freezer = Mock(
            runtime=FakeRuntime(),
            frozen=lambda _: self.noted("freeze"),
            between_copy_commands=lambda *_: self.noted("before"),
        )
        clock = Mock(monotonic=asyncio.get_running_loop().time, wall=asyncio.get_running_loop().time)
        self.primaries = PrimaryVolumes(
            self.store, freezer, clock, "n2", lambda: mirror, lambda _: nullcontext(), Mock(), lambda _: False
        )

    @asynccontextmanager
    async def noted(self, event: str) -> AsyncIterator[None]:
        self.events.append(event)
        yield

    async def copy_round(self, start, source, targets, quiesce, *_, **__) -> rounds.RoundResult:
        trouble = self.trouble if start.volume == "files" else ""
        await asyncio.sleep(3 * MAX_HOLD_BACK if trouble == "slow" else 1 + BOTH.index(start.volume))
        if trouble == "fails":
            raise Unavailable("unreadable")
        for _ in range(2 if trouble == "freezes twice" else 1):
            async with quiesce():
                pass
        if trouble == "does not fit":
            return rounds.RoundResult(0.0, 0.0, 0, {"n1": ResourceExhausted("the disk is full")})
        if not start.set_round:
            self.completed.append([start.volume])
        return rounds.RoundResult(0.0, 0.0, 0)

    async def Complete(self, request, timeout: float) -> None:
        self.completed.append(sorted(request.volumes))

    async def during(self, seconds: float) -> list[list[str]]:
        self.completed = []
        await asyncio.sleep(seconds)
        return self.completed


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    node = Node(tmp_path)
    monkeypatch.setattr(rounds, "copy_round", node.copy_round)
    monkeypatch.setattr(DiskSpaceReporter, "update", AsyncMock())  # it starts a process, which needs real time
    monkeypatch.setattr(sets, "NodeCopiesStub", lambda _: node)
    for name in BOTH:
        await node.store.create(types.VolumeSpec(name=name))
    running = asyncio.create_task(node.primaries.run())
    assert await node.during(30) == [BOTH]
    yield node
    assert not running.done()
    await cancel_and_wait(running)


async def test_a_set_is_frozen_once_at_its_shortest_interval(node: Node) -> None:
    assert await node.during(120) == [BOTH, BOTH]
    assert node.events == ["freeze"] * 3


async def test_a_backup_of_one_volume_and_a_shutdown_wait_for_the_whole_set(node: Node) -> None:
    await node.primaries.catch_up("files")
    assert await node.primaries.make_last_copies(20) == []
    assert node.completed == [BOTH] * 3


async def test_a_shutdown_names_the_volumes_whose_last_round_took_too_long(node: Node) -> None:
    node.trouble = "slow"
    assert await node.primaries.make_last_copies(20) == BOTH


async def test_a_volume_with_a_command_is_read_before_the_others_are_frozen(node: Node) -> None:
    node.volumes["rows"].spec.copies.before = "save"
    assert await node.during(60) == [BOTH]
    assert node.events[1:] == ["before", "freeze"]


@pytest.mark.parametrize(
    "trouble", ["fails", "slow", "freezes twice", pytest.param("does not fit", marks=pytest.mark.slow)]
)
async def test_a_volume_holds_its_set_back_only_for_a_while_and_returns_to_it(node: Node, trouble: str) -> None:
    node.trouble = trouble
    assert await node.during(MAX_HOLD_BACK) == []
    assert ["rows"] in await node.during(120)
    node.trouble, node.volumes["files"].spec.copies.every.seconds = "", 60
    await node.during(4 * MAX_HOLD_BACK)
    assert await node.during(60) == [BOTH]


async def test_a_volume_that_leaves_takes_its_last_round_alone(node: Node) -> None:
    node.volumes["files"].home.leaving_since.FromSeconds(1)
    node.primaries.changed()
    assert await node.during(60) == [["files"], ["rows"]]

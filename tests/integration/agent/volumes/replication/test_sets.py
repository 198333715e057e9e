"""The volumes `files` and `rows` of node n1 are copied together. Node n2 has both at one moment, whatever fails."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from pathlib import Path

import grpc
import pytest
from swarm.basics.clock import SystemClock
from swarm.basics.errors import Unavailable
from swarm.rpc.channels import open_channel
from swarm.rpc.servers import RpcServer
from swarm.v1 import types_pb2 as types
from swarm.v1.copies_pb2 import CompleteCopiesRequest
from swarm.v1.copies_pb2_grpc import NodeCopiesStub, add_NodeCopiesServicer_to_server

from agent.host.disk import scratch
from agent.volumes import copies
from agent.volumes.copies import CopyStore, VolumeMetadata
from agent.volumes.replication.rounds import copy_round
from agent.volumes.replication.service import NodeCopiesService
from agent.volumes.replication.sets import CopySetRound, VolumeInSet
from agent.volumes.replication.transfer import CopyTarget
from tests.support.managers.certificates import WORKER
from tests.support.volumes.copying import AUTHORITY

pytestmark = pytest.mark.slow
NAMES = ("files", "rows")


class Service(NodeCopiesService):
    is_old = False

    async def Receive(self, requests, context):
        async def as_understood():
            async for request in requests:
                if self.is_old and request.HasField("start"):
                    request.start.ClearField("set_round")
                yield request

        async for response in super().Receive(as_understood(), context):
            yield response


class Pair:
    """Before each freeze, a container writes the number of that freeze into both volumes."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.port = directory, 0
        self.freezes, self.round = count(1), ""
        for name in NAMES:
            (directory / name).mkdir()
        home = types.VolumeHome(node_id="n1", generation=1)
        volumes = [types.Volume(spec={"name": name}, home=home, copies=[{"node_id": "n2"}]) for name in NAMES]
        self.service = Service(CopyStore(directory), "n2", lambda: volumes)

    def connect(self, sender: str = "n1", *, patient: bool = False) -> grpc.aio.Channel:
        return open_channel(f"127.0.0.1:{self.port}", AUTHORITY.node(sender, WORKER), "n2", patient=patient)

    @asynccontextmanager
    async def frozen(self) -> AsyncIterator[None]:
        number = next(self.freezes)
        for name in NAMES:
            (self.directory / name / "number").write_text(str(number))
        yield

    async def copy(self, failing: str = "") -> CopySetRound:
        targets = {"n2": CopyTarget("node n2", self.connect)}
        self.round += "r"

        async def one(name: str, freeze):
            if name == failing:
                raise Unavailable("unreadable")
            start, room = (
                VolumeMetadata(volume=name, generation=1, set_round=self.round),
                partial(scratch, self.directory / "tmp"),
            )
            return await copy_round(start, self.directory / name, targets, freeze, SystemClock(), scratch=room)

        members = {name: VolumeInSet(partial(one, name), targets) for name in NAMES}
        made = CopySetRound(self.round, members, lambda _: self.frozen, SystemClock(), 60)
        await made.run()
        return made

    def copied(self) -> list[str]:
        return [(self.service.copies.complete_directory(name) / "number").read_text() for name in NAMES]


@asynccontextmanager
async def serving(directory: Path, *, is_old: bool = False) -> AsyncIterator[Pair]:
    pair, server = Pair(directory), RpcServer()
    pair.service.is_old = is_old

    class WithoutComplete:
        def add_generic_rpc_handlers(self, handlers) -> None:
            pass

        def add_registered_method_handlers(self, name, handlers) -> None:
            only = grpc.method_handlers_generic_handler(name, {"Receive": handlers["Receive"]})
            server.server.add_generic_rpc_handlers((only,))

    add_NodeCopiesServicer_to_server(pair.service, WithoutComplete() if is_old else server.server)
    material = AUTHORITY.node("n2", WORKER)
    pair.port = server.listen_tls("127.0.0.1:0", lambda: material)
    await server.start()
    try:
        async with asyncio.timeout(120):
            yield pair
    finally:
        await server.stop()


async def test_one_freeze_gives_one_moment_and_a_failed_volume_keeps_the_previous_set(tmp_path: Path) -> None:
    async with serving(tmp_path) as pair:
        await pair.copy()
        assert pair.copied() == ["1", "1"]
        files, rows = pair.service.copies.all_metadata()
        assert files.contents_at == rows.contents_at

        made = await pair.copy(failing="files")
        assert pair.copied() == ["1", "1"] and made.culprits == {"files"}
        assert "together with the volume files, which failed: unreadable" in str(made.results["rows"].problems["n2"])
        async with pair.connect("n3") as channel:
            with pytest.raises(grpc.aio.AioRpcError) as refusal:
                await NodeCopiesStub(channel).Complete(CompleteCopiesRequest(set_round=pair.round, volumes=["rows"]))
        assert refusal.value.code() is grpc.StatusCode.PERMISSION_DENIED and pair.copied() == ["1", "1"]
        for name, set_round in (("files", pair.round), ("rows", "another")):
            with pytest.raises(Unavailable, match=f"the new copy of the volume {name} was discarded"):
                await pair.service.copies.complete_together(CompleteCopiesRequest(set_round=set_round, volumes=[name]))

        await pair.copy()
        assert pair.copied() == ["3", "3"]


@pytest.mark.parametrize("exchanged", [0, 1])
async def test_a_receiver_that_stops_between_two_copies_completes_the_set_when_it_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, exchanged: int
) -> None:
    exchange, calls = copies.exchange, count()

    def until_the_power_cut(one: Path, other: Path) -> None:
        if next(calls) == exchanged:
            raise OSError("the power is off")
        exchange(one, other)

    async with serving(tmp_path) as pair:
        await pair.copy()
        monkeypatch.setattr(copies, "exchange", until_the_power_cut)
        await pair.copy()
        assert pair.copied() == [str(1 + exchanged), "1"]
        calls = count(exchanged)  # the first start fails in the same way
        await CopyStore(tmp_path).finish_interrupted_set()
        assert pair.copied() == [str(1 + exchanged), "1"]
        await CopyStore(tmp_path).finish_interrupted_set()
        assert pair.copied() == ["2", "2"]

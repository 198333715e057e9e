"""A manager stays out of a swarm in which old managers still run."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition, Unavailable
from swarm.identity.peers import TlsFiles
from swarm.rpc.servers import RpcServer
from swarm.rules.feature_levels import OLDEST, SUPPORTED
from swarm.v1 import raft_pb2, raft_pb2_grpc
from swarm.v1.store_pb2 import Command

from orchestrator.core.store import Store
from orchestrator.manager.old_managers import CHECK_INTERVAL, OldManagerRuns, OldManagers
from tests.support.managers.processes import Host


class Others:
    """The other managers, with the levels of those that answer."""

    def __init__(self, swarm_level: int = OLDEST, **levels: int) -> None:
        self.levels, self.asked = levels, list[str]()
        self.guard = OldManagers(Store(), self._ask, lambda _: asyncio.sleep(0, swarm_level))

    async def _ask(self, address: str) -> int:
        self.asked.append(address)
        if address not in self.levels:
            raise Unavailable(f"{address} does not answer")
        return self.levels[address]

    async def start(self, *logged_levels: int) -> None:
        await self.guard.check_at_start(
            (Command(schema=each).SerializeToString() for each in logged_levels), ["m2", "m3"]
        )


@pytest.mark.parametrize("log", [(9, 1), ()])
async def test_an_old_manager_that_answers_stops_the_start(log: tuple[int, ...]) -> None:
    with pytest.raises(OldManagerRuns, match=r"the manager at m3 runs a version of feature level 9\..*8acb78fb"):
        await Others(m2=OLDEST, m3=9).start(*log)


async def test_stopped_and_upgraded_managers_are_no_obstacle() -> None:
    others = Others(swarm_level=9, m2=SUPPORTED)
    await others.start(9)
    assert others.asked == ["m2", "m3"]


async def test_the_previous_release_is_an_obstacle_until_its_upgrade_is_finished() -> None:
    with pytest.raises(OldManagerRuns, match=rf"the swarm is at feature level {OLDEST - 1}\..*swarm upgrade --finish"):
        await Others(swarm_level=OLDEST - 1, m2=OLDEST).start(OLDEST - 1)
    await Others(swarm_level=OLDEST, m2=OLDEST).start(OLDEST - 1)  # only this manager's log is behind


async def test_an_ordinary_start_asks_nobody() -> None:
    others = Others(m2=9)
    await others.start(OLDEST, 9)
    await others.guard.watch(lambda: ["m2"])
    assert not others.asked


@pytest.mark.virtual_time
async def test_an_old_manager_that_starts_before_the_migration_stops_this_one() -> None:
    others = Others()
    await others.start(9)
    watching = asyncio.create_task(others.guard.watch(lambda: ["m2"]))
    await asyncio.sleep(3 * CHECK_INTERVAL)
    assert not watching.done()
    others.levels["m2"] = 9
    with pytest.raises(OldManagerRuns):
        await watching


class OldManager(raft_pb2_grpc.RaftMembershipServicer):
    async def List(self, request: Any, context: Any) -> raft_pb2.RaftMembershipResponse:
        return raft_pb2.RaftMembershipResponse(feature_level=9)


@pytest.mark.slow
async def test_the_process_exits_with_the_advice_unless_its_log_is_new(hosts: Callable[[str], Host]) -> None:
    first, second = hosts("m1"), hosts("m2")
    first.init()
    await first.start()
    await first.until(lambda info: bool(info.leader_id))
    await second.join(first)
    await second.until(lambda info: len(info.raft.members) == 2 and bool(info.leader_id))
    await second.stop()
    await first.stop()
    old, tls = RpcServer(), TlsFiles(first.state / "certificates").read()
    raft_pb2_grpc.add_RaftMembershipServicer_to_server(OldManager(), old.server)
    old.listen_tls(first.address, lambda: tls)
    await old.start()
    try:
        assert await second.start(first.address) == b"ready\n"
        await second.stop()
        (second.state / "manager" / "raft").rename(second.state / "lost")
        assert await second.start(first.address) == b""
        assert await second.ended() == FailedPrecondition.exit_code
    finally:
        await old.stop(0)
    assert second.stderr.read_text().splitlines()[-1].startswith(f"error: the manager at {first.address} runs")

"""The leader compares the states of three managers, whose stores apply the same entries."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest
from swarm.basics.clock import SystemClock
from swarm.basics.errors import Unavailable
from swarm.v1.raft_pb2 import HashStateRequest, StateHashes

from orchestrator.core.consensus import Member
from orchestrator.core.store import Create, Store
from orchestrator.core.store.store import MAX_RECORDED
from orchestrator.features.findings.cluster.faults import MISSES_FOR_WARNING, diverged_manager_findings
from orchestrator.features.findings.finding import Observed
from orchestrator.manager.comparison import ManagerStateService, StateComparer
from tests.support.managers.dispatcher_worlds import World, node

pytestmark = pytest.mark.virtual_time


class Managers(World):
    """n1 leads. `meanwhile` runs before and after a follower answers."""

    def __init__(self, followers: int = 2) -> None:
        super().__init__()
        self.log.member = Member("n1", "")
        self.stores = {"n1": self.store} | {f"n{number + 2}": Store() for number in range(followers)}
        self.log.members = {name: Member(name, "", "first log") for name in self.stores}
        self.comparer = StateComparer(self.store, self.log, self._ask, {})
        self.meanwhile: Callable[[], Awaitable[object]] = lambda: asyncio.sleep(0)
        self.answers: dict[str, StateHashes] = {}

    def replicate(self) -> None:
        for store in self.stores.values():
            for index in range(store.snapshot().index, self.log.index):
                store.apply(index + 1, self.log.entries[index])

    async def write(self, entries: int = 1) -> None:
        for _ in range(entries):
            await self.commit(Create(node(100 + self.log.index)))
        self.replicate()

    async def _ask(self, member: Member, request: HashStateRequest) -> StateHashes:
        if member.node_id in self.answers:
            return self.answers[member.node_id]
        await self.meanwhile()
        hashes = await ManagerStateService(self.stores[member.node_id], SystemClock()).Hash(request, None)
        await self.meanwhile()
        return hashes

    def alter(self, name: str, value: str = "x") -> None:
        self.stores[name].snapshot().nodes["n3"].spec.labels["altered"] = value

    async def found(self) -> list[tuple[str, str]]:
        await self.comparer.compare_all()
        observed = Observed(self.log.status(), compared=self.comparer.results)
        self.findings = list(diverged_manager_findings(self.store.snapshot(), observed))
        return [(each.name, each.kind) for each in self.findings]


async def managers(followers: int = 2) -> Managers:
    made = Managers(followers)
    await made.initialize()
    made.replicate()
    return made


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("odd", [1, 2, 3])
async def test_the_odd_manager_is_named_even_if_it_leads(odd: int, is_busy: bool) -> None:
    swarm = await managers()
    if is_busy:
        swarm.meanwhile = swarm.write
    assert await swarm.found() == await swarm.found() == []
    swarm.alter(f"n{odd}")
    assert await swarm.found() == [(f"host{odd}", "state-differs")]
    assert swarm.findings[0].problem == "has a copy of the swarm's state that differs (node) from that of most managers"
    assert is_busy or swarm.log.index == 1  # comparing writes nothing


async def test_a_state_from_a_snapshot_is_equal_whatever_the_order_of_its_labels() -> None:
    swarm = await managers()
    for name, step in (("n1", 1), ("n2", -1)):
        for number in range(50)[::step]:
            swarm.stores[name].snapshot().nodes["n3"].spec.labels[str(number)] = ""
    swarm.stores["n3"].restore(swarm.log.index, swarm.store.capture()())
    assert await swarm.found() == await swarm.found() == []


async def test_two_managers_cannot_tell_which_is_right_and_a_new_log_ends_the_finding() -> None:
    swarm = await managers(followers=1)
    swarm.alter("n1")
    assert await swarm.found() == [("host2", "state-differs")]
    assert "no majority shows which is right" in swarm.findings[0].problem
    swarm.log.members["n2"] = Member("n2", "", "second log")
    assert not list(
        diverged_manager_findings(swarm.store.snapshot(), Observed(swarm.log.status(), compared=swarm.comparer.results))
    )


@pytest.mark.parametrize("answer", [StateHashes(), StateHashes(method="99.1 with protobuf 9", hashes={"node": 1})])
async def test_another_version_is_no_alarm_and_no_pass(answer: StateHashes) -> None:
    swarm = await managers()
    swarm.answers["n2"] = answer
    assert await swarm.found() == []
    for _ in range(2 * MISSES_FOR_WARNING):
        assert await swarm.found() == [("host2", "not-compared")]
        assert swarm.findings[0].note and "it runs" in swarm.findings[0].problem
    del swarm.answers["n2"]
    await swarm.commit(Create(node(9)))  # it lags after its upgrade
    assert await swarm.found() == []


async def test_a_comparison_that_keeps_failing_becomes_a_warning() -> None:
    swarm = await managers(followers=1)
    await swarm.commit(Create(node(9)))
    severities = []
    for _ in range(MISSES_FOR_WARNING):
        await swarm.found()
        severities.append([each.severity for each in swarm.findings])
    assert severities == [[], *[["note"]] * (MISSES_FOR_WARNING - 2), ["warning"]]
    assert "it lags" in swarm.findings[0].problem and "swarmctl doctor" in swarm.findings[0].advice
    asyncio.get_running_loop().call_later(1, swarm.replicate)
    assert await swarm.found() == []


async def test_a_manager_that_was_down_returns_without_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    swarm = await managers(followers=1)
    await swarm.commit(Create(node(9)))
    up = swarm.log.status()
    down = replace(up, members=tuple(replace(each, reachable=each.leader) for each in up.members))
    monkeypatch.setattr(swarm.log, "status", lambda: down)
    for _ in range(MISSES_FOR_WARNING):
        assert await swarm.found() == []
    monkeypatch.undo()
    assert await swarm.found() == []


async def test_an_earlier_pass_is_no_vote_against_the_last_good_copy() -> None:
    swarm = await managers()
    await swarm.found()
    swarm.answers["n3"] = StateHashes()
    swarm.alter("n1")
    assert await swarm.found() == [("host2", "state-differs")]
    assert "no majority" in swarm.findings[0].problem and "node demote" not in swarm.findings[0].advice


async def test_status_never_sees_half_a_round() -> None:
    async def look() -> None:
        assert not any(each.difference for each in swarm.comparer.results.values())

    swarm = await managers()
    await swarm.found()
    swarm.alter("n1")
    swarm.meanwhile = look
    assert await swarm.found() == [("host1", "state-differs")]


async def test_more_writes_than_the_leader_records_are_no_alarm() -> None:
    swarm = await managers(followers=1)
    bursts = [0, MAX_RECORDED]
    swarm.meanwhile = lambda: swarm.write(bursts.pop())
    assert await swarm.found() == []
    assert [each.why for each in swarm.comparer.results.values()] == ["the swarm changes too fast"]


async def test_a_difference_stays_until_a_comparison_passes() -> None:
    async def fail() -> None:
        raise Unavailable("no route")

    swarm = await managers()
    swarm.alter("n2")
    await swarm.found()
    swarm.meanwhile = fail
    assert await swarm.found() == [("host2", "state-differs")]

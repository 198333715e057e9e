"""A leader hands over only if a majority of the managers has another time."""

import asyncio
from dataclasses import dataclass, field

import pytest
from swarm.basics.errors import Unavailable

from orchestrator.core.consensus import ConsensusStatus, Member, MemberStatus
from orchestrator.manager.clocks.agreement import ClockAgreement
from tests.support.clock import ManualClock

SILENT, HUNG = None, "hung"


@dataclass
class Managers:
    """`ahead` has the clocks of m2, m3 and so on. m1 leads."""

    ahead: tuple[float | str | None, ...]
    unable: tuple[str, ...] = ()
    leader: str = "m1"
    clock: ManualClock = field(default_factory=ManualClock)

    def status(self) -> ConsensusStatus:
        members = (Member(f"m{number + 1}", "") for number in range(len(self.ahead) + 1))
        return ConsensusStatus("leader", 1, "m1", 0, 0, tuple(MemberStatus(each, True, False, 0) for each in members))

    async def transfer_leadership(self, node_id: str, *, timeout: float) -> None:
        if node_id in self.unable:
            raise Unavailable("it did not take over")
        self.leader = node_id

    async def ask(self, member: Member) -> float:
        ahead = self.ahead[int(member.node_id[1:]) - 2]
        if ahead is SILENT:
            raise Unavailable("it is down")
        return await asyncio.Future() if ahead is HUNG else self.clock.wall() + ahead

    def agreement(self) -> ClockAgreement:
        return ClockAgreement(self, self.ask, self.clock, "m1")


@pytest.mark.parametrize(
    ("ahead", "leader"),
    [
        ((), "m1"),
        ((900,), "m1"),
        ((900, 0), "m1"),
        ((HUNG, 1), "m1"),
        ((900, SILENT), "m1"),
        ((900, -900), "m1"),
        ((4, 8), "m1"),
        ((900, 901), "m2"),
        ((-7, -7), "m2"),
        ((0, 900, 900), "m1"),
        ((0, 900, 900, 900), "m3"),
    ],
)
async def test_who_leads(ahead: tuple[float | str | None, ...], leader: str) -> None:
    managers = Managers(ahead)
    assert await managers.agreement().hand_over_if_outvoted() == (leader != "m1")
    assert managers.leader == leader


async def test_a_failed_handover_tries_the_next_manager() -> None:
    managers = Managers((900, 900), unable=("m2",))
    assert await managers.agreement().hand_over_if_outvoted() and managers.leader == "m3"


async def test_a_leader_that_cannot_hand_over_continues_but_signs_nothing() -> None:
    agreement = Managers((900, 900), unable=("m2", "m3")).agreement()
    assert not await agreement.hand_over_if_outvoted()
    with pytest.raises(Unavailable, match="clock disagrees"):
        await agreement.check()

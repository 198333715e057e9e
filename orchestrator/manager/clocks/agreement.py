"""Compares the leader's clock with those of the other managers, and hands over if a majority has another time.

It hands over only to a manager with which a majority agrees, so the leadership stays there. One or two managers have no
majority against the leader, which then continues. So does a leader whose handover fails. The clocks of workers never count.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass

import grpc
from swarm.basics.clock import MAX_SKEW, Clock, seconds_of
from swarm.basics.errors import SwarmError, Unavailable, from_rpc
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled
from swarm.v1.raft_pb2 import ManagerTimeRequest
from swarm.v1.raft_pb2_grpc import ManagerStateStub

from orchestrator.core.consensus import Consensus, Member

log = logging.getLogger(__name__)

PERIOD = 60.0  # seconds
ASK_TIMEOUT = 1.0  # seconds; well below MAX_SKEW, because it bounds the error of a comparison
HANDOVER_TIMEOUT = 5.0  # seconds


def majority_clocks(ahead: Mapping[str, float], voters: int) -> list[str]:
    """The managers with which a majority agrees. `ahead` says for those that responded how far their clocks are ahead."""
    return [
        id_ for id_, own in ahead.items() if 2 * sum(abs(own - each) <= MAX_SKEW for each in ahead.values()) > voters
    ]


async def ask_time(channel: grpc.aio.Channel) -> float:
    """Asks another manager for its wall-clock time. Raises SwarmError."""
    try:
        return seconds_of((await ManagerStateStub(channel).GetTime(ManagerTimeRequest(), timeout=ASK_TIMEOUT)).now)
    except grpc.aio.AioRpcError as error:
        raise_if_cancelled()
        raise from_rpc(error, "the manager") from error


@dataclass(eq=False)
class ClockAgreement:
    """Runs on the leader. `ask` returns the wall-clock time of another manager."""

    consensus: Consensus
    ask: Callable[[Member], Awaitable[float]]
    clock: Clock
    own_id: str

    async def run(self) -> None:
        while True:
            await asyncio.sleep(PERIOD)
            await self.hand_over_if_outvoted()

    async def hand_over_if_outvoted(self) -> bool:
        """Whether another manager leads now."""
        for node_id in await self._better_leaders():
            log.warning("this manager's clock disagrees with a majority, so it hands over to manager %s", node_id)
            try:
                await self.consensus.transfer_leadership(node_id, timeout=HANDOVER_TIMEOUT)
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("the handover failed: %s", error)
            else:
                return True
        return False

    async def check(self) -> None:
        """Raises Unavailable if this manager must not date a certificate."""
        if await self._better_leaders():
            raise Unavailable("the leader's clock disagrees with a majority of the managers; correct it, and repeat")

    async def _better_leaders(self) -> list[str]:
        """Returns as soon as a majority agrees, so that a manager that has just died delays nothing."""
        voters = [each for each in self.consensus.status().members if not each.learner]
        if len(voters) < 3:
            return []
        ahead = {self.own_id: 0.0}

        async def compare(member: Member) -> None:
            with suppress(SwarmError):
                ahead[member.node_id] = await self.ask(member) - self.clock.wall()

        others = (each.member for each in voters if each.member.node_id != self.own_id)
        asking = [asyncio.create_task(compare(each)) for each in others]
        try:
            for response in asyncio.as_completed(asking):
                await response
                if self.own_id in majority_clocks(ahead, len(voters)):
                    return []
        finally:
            await cancel_and_wait(*asking)
        return majority_clocks(ahead, len(voters))

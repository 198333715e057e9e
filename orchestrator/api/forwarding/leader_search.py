"""Finds the leader for a call that `forwarder` forwards, and explains why none responded."""

import asyncio
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import grpc
from swarm.basics.errors import (
    KIND_METADATA_KEY,
    ManagerDemoted,
    NotLeader,
    NotManager,
    OutcomeUnknown,
    SwarmError,
    Unavailable,
    from_rpc,
)
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.retry import Backoff
from swarm.rpc.servers import is_forwarded

from orchestrator.core.consensus import Consensus, Member

_BACKOFF = Backoff(first=0.02, maximum=0.25)
_NO_MANAGER = "this host is no manager any more; ask another one"


class LeaderLost(Exception):
    """The call did not reach a leader, or the leader was lost. If `written` is set, the call may have taken effect."""

    def __init__(self, error: SwarmError, *, written: bool) -> None:
        super().__init__(str(error))
        self.error = error
        self.written = written


class LeaderSearch:
    """The search for a leader during one call, with its deadline and retries.

    While a leader serves the call, the search is paused. So a call may lose its leader late, and still find the next one.
    """

    def __init__(self, consensus: Consensus, changed: Pulse, rng: random.Random, timeout: float) -> None:
        """Starts the search and its deadline. `changed` beats at each change of leadership."""
        self._consensus = consensus
        self._changed = changed
        self._rng = rng
        self._timeout = timeout
        self.restart()

    def restart(self) -> None:
        """Resets the deadline and the retries. Called when the call makes progress."""
        self._left = self._timeout  # seconds, counted from `_since`
        self._since = asyncio.get_running_loop().time()
        self._delays = _BACKOFF.delays(self._rng)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stops the search's clock, so the time in this block does not count."""
        clock = asyncio.get_running_loop().time
        self._left -= clock() - self._since
        try:
            yield
        finally:
            self._since = clock()

    async def leader(self) -> Member | None:
        consensus = self._consensus
        while True:
            leadership = consensus.leadership()
            if leadership.is_leader and leadership.ready:
                return None
            if leadership.removed:
                raise NotManager(_NO_MANAGER)
            if not leadership.is_leader:
                if is_forwarded():
                    raise NotLeader("this manager does not lead")
                for status in consensus.status().members:
                    if leadership.leader_id and status.member.node_id == leadership.leader_id:
                        consensus.check_leader()
                        return status.member
            await self._wait(self._no_leader())

    async def again(self, lost: LeaderLost) -> None:
        """Waits before the next attempt. Raises the error in `lost` if the deadline has passed."""
        error = self._no_leader() if isinstance(lost.error, NotLeader) else lost.error
        await self._wait(error)

    async def _wait(self, error: SwarmError) -> None:
        """Waits until leadership changes or the retry delay has passed. Raises `error` after the deadline."""
        now, deadline = asyncio.get_running_loop().time(), self._since + self._left
        if now >= deadline:
            raise error
        with suppress(TimeoutError):
            async with asyncio.timeout_at(min(deadline, now + next(self._delays))):
                await self._changed.wait()

    def _no_leader(self) -> Unavailable:
        """The error that explains why there is no leader."""
        members = self._consensus.status().members
        if not members:
            return Unavailable(
                "this manager is not a member of the cluster yet; ask another one, or repeat in a moment"
            )
        reachable = sum(member.reachable for member in members)
        voters = sum(not member.learner for member in members) or len(members)
        return Unavailable(
            f"no leader: {reachable} of {len(members)} managers reachable, a quorum needs {voters // 2 + 1}; "
            "bring managers back, or repeat in a moment"
        )


def lost_or_refused(error: grpc.aio.AioRpcError, leader: Member) -> Exception:
    """Converts the error of a forwarded call: to `LeaderLost` if another leader may respond, else to the leader's own error."""
    refusal = from_rpc(error, f"leader {leader.node_id}")
    said_by_leader = any(key == KIND_METADATA_KEY for key, _ in error.trailing_metadata() or ())
    if isinstance(refusal, NotLeader):
        return LeaderLost(refusal, written=False)
    if isinstance(refusal, ManagerDemoted):  # the leader refused this host, not the caller
        return NotManager(_NO_MANAGER)
    if said_by_leader:
        return LeaderLost(refusal, written=True) if isinstance(refusal, OutcomeUnknown) else refusal
    if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED):
        return LeaderLost(refusal, written=True)
    return refusal


def final_error(error: SwarmError, *, written: bool) -> SwarmError:
    """The error if no leader was found. If `written` is set, an earlier attempt may have taken effect."""
    if not written or not isinstance(error, Unavailable):
        return error
    return OutcomeUnknown(
        f"the leader was lost while it served this call, and no other one was found ({error}); it may have taken effect "
        "or not. Repeat it with the same request id"
    )

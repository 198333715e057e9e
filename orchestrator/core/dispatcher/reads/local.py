"""Sends read-only requests (*reads*) to agents through their sessions with this manager, and collects the results.

An agent responds within `RUNNING_AFTER`, if only to say that the read still runs. So silent agents get a short timeout, even
if the read may take minutes. Each response of any agent restarts that timeout, because this manager may be the slow one.
"""

import asyncio
import itertools
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from swarm.basics.clock import Clock
from swarm.concurrency.pulse import Pulse
from swarm.rpc.limits import RateLimit
from swarm.v1.dispatcher_pb2 import AgentRead, NodeReads, ReadResult

from orchestrator.core.dispatcher.sessions.session import AgentSession

WINDOW = 100  # reads of one command without a response; more would delay the manager's other work
WINDOW_TIMEOUT = 0.2  # seconds after which further reads are sent anyway
SILENCE_TIMEOUT = 3.0  # seconds
RATE = (5.0, 30.0)  # reads for one node: a second, and the burst. Its results must stay below `NodeRates.messages`


@dataclass(eq=False)
class _PendingReads:
    """Tracks the requests of one call of `LocalReads.ask` that the agents have not finished yet."""

    found: Callable[[ReadResult], None]
    open: dict[int, tuple[AgentSession, int]] = field(default_factory=dict)  # with the id that the caller chose
    silent: set[int] = field(default_factory=set)
    changed: Pulse = field(default_factory=Pulse)

    def record_result(self, result: ReadResult) -> None:
        self.silent.discard(result.id)
        if result.outcome != ReadResult.OUTCOME_RUNNING:
            session, own_id = self.open.pop(result.id)
            del session.reads[result.id]
            if result.outcome in (ReadResult.OUTCOME_DONE, ReadResult.OUTCOME_TIMED_OUT):
                result.id = own_id
                self.found(result)
        self.changed.beat()

    def cancel(self, ids: Iterable[int]) -> None:
        for id_ in list(ids):
            session, _ = self.open[id_]
            session.outbox.queue_read(AgentRead(id=id_, cancel=True))
            self.record_result(ReadResult(id=id_, outcome=ReadResult.OUTCOME_DECLINED))


class LocalReads:
    """Sends read-only requests to agents through their sessions with this manager, and collects the results.

    `session_of` returns the session of a node, if this manager has it.
    """

    def __init__(self, session_of: Callable[[str], AgentSession | None], clock: Clock) -> None:
        self._session_of = session_of
        self._clock = clock
        self._ids = itertools.count(1)
        self._rate = RateLimit(*RATE)

    async def ask(self, reads: NodeReads, found: Callable[[ReadResult], None]) -> None:
        """Sends the requests, and calls `found` for each one that its agent reports as done or as timed out.

        Other requests get no result, such as those for a node that is silent or has no session here.
        """
        pending = _PendingReads(found)
        try:
            await self._send_requests(reads, pending)
            deadline = self._clock.monotonic() + reads.timeout + SILENCE_TIMEOUT
            while pending.open and self._clock.monotonic() < deadline:
                try:
                    async with asyncio.timeout(SILENCE_TIMEOUT):
                        await pending.changed.wait()
                except TimeoutError:
                    pending.cancel(pending.silent)
        finally:
            pending.cancel(pending.open)

    async def _send_requests(self, reads: NodeReads, pending: _PendingReads) -> None:
        limit = WINDOW
        for item in reads.items:
            if len(pending.silent) >= limit:
                enough = limit - WINDOW // 2
                await pending.changed.wait_until(lambda: len(pending.silent) <= enough, WINDOW_TIMEOUT)  # noqa: B023
                limit = max(WINDOW, len(pending.silent) + WINDOW // 2)
            session = self._session_of(item.node_id)
            if session is None:
                continue
            if reads.volume_reports and session.volumes is not None:
                pending.found(ReadResult(id=item.id, outcome=ReadResult.OUTCOME_DONE, responses=[session.volumes]))
                continue
            if self._rate.take(item.node_id, self._clock.monotonic()):
                continue
            id_ = next(self._ids)
            pending.open[id_] = session, item.id
            pending.silent.add(id_)
            session.reads[id_] = pending.record_result
            session.outbox.queue_read(
                AgentRead(id=id_, method=reads.method, request=item.request, timeout=reads.timeout)
            )

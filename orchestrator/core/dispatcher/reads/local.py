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
class _Round:
    """The pending requests to agents for one command, by the ids that the agents got."""

    found: Callable[[ReadResult], None]
    open: dict[int, tuple[AgentSession, int]] = field(default_factory=dict)  # with the id that the caller chose
    silent: set[int] = field(default_factory=set)
    changed: Pulse = field(default_factory=Pulse)

    def take(self, result: ReadResult) -> None:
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
            self.take(ReadResult(id=id_, outcome=ReadResult.OUTCOME_DECLINED))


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
        round_ = _Round(found)
        try:
            await self._send(reads, round_)
            deadline = self._clock.monotonic() + reads.timeout + SILENCE_TIMEOUT
            while round_.open and self._clock.monotonic() < deadline:
                try:
                    async with asyncio.timeout(SILENCE_TIMEOUT):
                        await round_.changed.wait()
                except TimeoutError:
                    round_.cancel(round_.silent)
        finally:
            round_.cancel(round_.open)

    async def _send(self, reads: NodeReads, round_: _Round) -> None:
        limit = WINDOW
        for item in reads.items:
            if len(round_.silent) >= limit:
                enough = limit - WINDOW // 2
                await round_.changed.wait_until(lambda: len(round_.silent) <= enough, WINDOW_TIMEOUT)  # noqa: B023
                limit = max(WINDOW, len(round_.silent) + WINDOW // 2)
            session = self._session_of(item.node_id)
            if session is None:
                continue
            if reads.volume_reports and session.volumes is not None:
                round_.found(ReadResult(id=item.id, outcome=ReadResult.OUTCOME_DONE, responses=[session.volumes]))
                continue
            if self._rate.take(item.node_id, self._clock.monotonic()):
                continue
            id_ = next(self._ids)
            round_.open[id_] = session, item.id
            round_.silent.add(id_)
            session.reads[id_] = round_.take
            session.outbox.queue_read(
                AgentRead(id=id_, method=reads.method, request=item.request, timeout=reads.timeout)
            )

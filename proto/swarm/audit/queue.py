"""Collects the audit records that no transaction carries, and sends them in batches.

A call never waits for its record, because `exec` must also work without a leader. Equal records are merged, and a batch has
a limit for each share of the log. So a flood of refusals costs one small entry of the Raft log every few seconds.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence

from swarm.audit.methods import REFUSAL
from swarm.basics.clock import Clock, seconds_of, timestamp
from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.identity.peers import Role
from swarm.v1.audit_pb2 import Actor, AuditRecord

log = logging.getLogger(__name__)

PAUSE, LONG_PAUSE = 1.0, 5.0  # seconds after a batch; the long one if it had only refusals
SEND_TIMEOUT, LAST_SEND_TIMEOUT = 5.0, 0.5  # seconds; the second when the process stops
MAX_RECORDS, MAX_REFUSALS = 200, 20  # different ones of each share in a batch; further calls are only counted
MAX_NAME, MAX_DETAIL = 128, 300  # bytes
MAX_COUNT = 2**32 - 1


def share_of(record: AuditRecord) -> str:
    """Records displace only those of their own share. So neither strangers nor workers can push out the swarm's changes."""
    if record.node:
        return "node"
    return "stranger" if record.type == REFUSAL and record.actor.role == Role.ANONYMOUS.value else record.type


def cut(text: str, most: int = MAX_NAME) -> str:
    return text if len(data := text.encode()) <= most else data[:most].decode(errors="ignore") + "…"


def shortened(record: AuditRecord) -> AuditRecord:
    """A copy of bounded size, without number, time and count."""
    actor = record.actor
    return AuditRecord(
        type=record.type,
        actor=Actor(user=cut(actor.user), role=cut(actor.role), origin=cut(actor.origin)),
        action=cut(record.action),
        target=cut(record.target),
        detail=cut(record.detail, MAX_DETAIL),
        node=cut(record.node),
    )


class AuditQueue:
    """Collects audit records, and sends them in batches.

    `send` raises FailedPrecondition if there is no audit log. After other errors the records wait for the next batch."""

    def __init__(self, send: Callable[[Sequence[AuditRecord]], Awaitable[None]], clock: Clock) -> None:
        self._send, self._clock = send, clock
        self._shares: defaultdict[str, dict[bytes, AuditRecord]] = defaultdict(dict)
        self._added = asyncio.Event()
        self._sending = asyncio.Lock()

    def add(self, record: AuditRecord) -> None:
        waiting, kept = self._shares[share_of(record)], shortened(record)
        key = kept.SerializeToString()
        if key not in waiting and len(waiting) >= (MAX_REFUSALS if record.type == REFUSAL else MAX_RECORDS):
            key = record.type.encode()
            kept = AuditRecord(type=kept.type, node=kept.node, actor=Actor(role=kept.actor.role), action="other calls")
        now, at = self._clock.wall(), seconds_of(record.at)
        kept.at.CopyFrom(timestamp(at if 0 < at < now else now))
        kept = waiting.setdefault(key, kept)
        kept.count = min(MAX_COUNT, kept.count + max(1, record.count))
        self._added.set()

    async def run(self) -> None:
        """Sends the waiting records in batches, until cancelled."""
        while True:
            await self._added.wait()
            has_only_refusals = all(record.type == REFUSAL for record in self._waiting())
            await self.flush()
            await asyncio.sleep(LONG_PAUSE if has_only_refusals else PAUSE)

    async def flush(self, timeout: float = SEND_TIMEOUT) -> None:
        """Tries once to send what waits."""
        unsent: list[AuditRecord] = []
        try:
            async with asyncio.timeout(timeout), self._sending:
                unsent = self._waiting()
                self._shares.clear()
                self._added.clear()
                if unsent:
                    await self._send(unsent)
                unsent = []
        except FailedPrecondition:
            unsent = []
        except (SwarmError, TimeoutError) as error:
            log.debug("audit records wait: %r", error)
        finally:
            for record in unsent:
                self.add(record)

    def _waiting(self) -> list[AuditRecord]:
        records = (record for share in self._shares.values() for record in share.values())
        return sorted(records, key=lambda record: seconds_of(record.at))

"""Runs the notifications. The leader reports problems; any manager can report that there is no leader.

Notifications are reconciled, not queued. The store holds the problems that the receiver was notified of. A lasting
difference from the current findings becomes the next message. So a new leader repeats nothing, a receiver that was down
gets one message with the current state, and no backlog builds up.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass

from swarm.clock import Clock, timestamp
from swarm.errors import FailedPrecondition, SwarmError, Unavailable
from swarm.rpc.cancellation import raise_if_cancelled
from swarm.rpc.retry import Backoff
from swarm.v1 import types_pb2 as types

from orchestrator.consensus import Consensus, ConsensusStatus
from orchestrator.findings.observer import Observer
from orchestrator.identity.membership import require_cluster
from orchestrator.notifications import messages, webhook
from orchestrator.notifications.settling import Changes, Debouncer, Key, key_of, notable
from orchestrator.store import Snapshot, Store, Transactions, Update, copy_of, features
from orchestrator.store.standby import is_on_standby

log = logging.getLogger(__name__)

CHECK_INTERVAL = 5.0  # seconds between two checks of the findings
MIN_INTERVAL = 60.0  # seconds between two messages
LEADERLESS_DELAY = 60.0  # seconds without a leader after which a manager reports it
_BACKOFF = Backoff(first=10.0, maximum=300.0)

Post = Callable[[str, bytes], Awaitable[None]]


@dataclass(eq=False)
class Notifier:
    """`post` sends a body to a URL. It raises SwarmError if the receiver does not accept it."""

    store: Store
    transactions: Transactions
    consensus: Consensus
    observer: Observer
    _: KW_ONLY
    clock: Clock
    rng: random.Random
    post: Post = webhook.post
    pause: Callable[[float], Awaitable[None]] = asyncio.sleep

    # -------------------------------------------------------------------------------------------------- settings

    async def _send(self, url: str, message: bytes) -> None:
        await self.post(url, messages.for_receiver(url, message))

    async def test(self, url: str) -> str:
        """Sends a test message to `url`, or to the current receiver, and returns the receiver's name.

        If `url` is given and the message arrives, notifications go there from now on. Raises InvalidArgument, or
        FailedPrecondition if the message does not arrive."""
        cluster = require_cluster(self.store.snapshot())
        if url:
            webhook.check_url(url)
            features.check_writable(features.NOTIFICATIONS, features.level_of(cluster), "a URL for notifications")
        chosen = url or cluster.notifications.url
        if not chosen:
            raise FailedPrecondition("there is no receiver of notifications; `swarmctl swarm notify URL` sets one")
        text = "this is a test. Problems are reported here, and when they are over."
        try:
            await self._send(chosen, messages.plain(cluster.spec.name, [text]))
        except Unavailable as error:  # the manager itself is available, so clients need not ask another one
            raise FailedPrecondition(str(error)) from error
        if url:
            await self._set(types.Notifications(url=url))
        return webhook.receiver(chosen)

    async def stop(self) -> None:
        """Sends no notifications from now on."""
        await self._set(None)

    async def _set(self, notifications: types.Notifications | None) -> None:
        def decide(snapshot: Snapshot) -> list[Update]:
            cluster = copy_of(require_cluster(snapshot))
            cluster.ClearField("notifications")
            if notifications is not None:
                cluster.notifications.CopyFrom(notifications)
            return [] if cluster == snapshot.cluster else [Update(cluster)]

        await self.transactions.update(decide)

    # ---------------------------------------------------------------------------------------------- on the leader

    async def run(self) -> None:
        """Reports problems until cancelled."""
        settling, delays = Debouncer(), _BACKOFF.delays(self.rng)
        url, known = "", dict[Key, types.Notice]()
        self.observer.undelivered = ""  # of an earlier leadership
        while True:
            await self.pause(CHECK_INTERVAL)
            cluster = self.store.snapshot().cluster
            if cluster is None or not _notifies(cluster):
                url = self.observer.undelivered = ""
                continue
            if cluster.notifications.url != url:
                settling, url = Debouncer(), cluster.notifications.url
                known = {key_of(notice): notice for notice in cluster.notifications.notices}
            found = notable(await self.observer.findings())
            changes = settling.changes(found, known, self.clock.monotonic())
            if changes.appeared or changes.over:
                try:
                    await self._send(url, messages.about(cluster.spec.name, changes))
                except SwarmError as error:
                    raise_if_cancelled()
                    log.warning("a notification failed and will be retried: %s", error)
                    self.observer.undelivered = str(error)
                    await self.pause(next(delays))
                    continue
                delays = _BACKOFF.delays(self.rng)
                known = self._after(known, changes)
            self.observer.undelivered = ""
            await self._record(url, known)
            if changes.appeared or changes.over:
                await self.pause(MIN_INTERVAL)

    def _after(self, known: dict[Key, types.Notice], changes: Changes) -> dict[Key, types.Notice]:
        over = set(map(key_of, changes.over))
        left = {key: notice for key, notice in known.items() if key not in over}
        for found in changes.appeared:
            left[key_of(found)] = types.Notice(
                type=found.type,
                name=found.name,
                kind=found.kind,
                problem=found.problem[: messages.MAX_TEXT],
                at=timestamp(self.clock.wall()),
            )
        return left

    async def _record(self, url: str, known: dict[Key, types.Notice]) -> None:
        """Stores what the receiver knows, for the next leader. If this fails, the next check retries."""
        wanted = types.Notifications(url=url, notices=known.values())

        def decide(snapshot: Snapshot) -> list[Update]:
            cluster = copy_of(require_cluster(snapshot))
            if cluster.notifications.url != url or cluster.notifications == wanted:
                return []
            cluster.notifications.CopyFrom(wanted)
            return [Update(cluster)]

        try:
            await self.transactions.update(decide)
        except SwarmError as error:
            raise_if_cancelled()
            log.warning("could not record that a notification was sent: %s", error)

    # ------------------------------------------------------------------------------------------ on every manager

    async def watch_leader(self, node_id: str) -> None:
        """Reports that the swarm has no leader, if this manager is the first of those that reach each other."""
        since, reported = self.clock.monotonic(), False
        while True:
            await self.pause(CHECK_INTERVAL)
            cluster, status, now = self.store.snapshot().cluster, self.consensus.status(), self.clock.monotonic()
            if status.leader_id:
                since = now
            if cluster is None or not _notifies(cluster) or bool(status.leader_id) != reported:
                continue
            if not reported and (now - since < LEADERLESS_DELAY or not _is_reporter(status, node_id)):
                continue
            text = "🟢 over: the managers have a leader again" if reported else _leaderless(status)
            try:
                await self._send(cluster.notifications.url, messages.plain(cluster.spec.name, [text]))
                reported = not reported
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("a notification failed and will be retried: %s", error)
                await self.pause(MIN_INTERVAL)


def _notifies(cluster: types.Cluster) -> bool:
    return bool(cluster.notifications.url) and not is_on_standby(cluster)


def _is_reporter(status: ConsensusStatus, node_id: str) -> bool:
    reached = [each.member.node_id for each in status.members if each.reachable and not each.learner]
    return node_id == min(reached, default="")


def _leaderless(status: ConsensusStatus) -> str:
    voters = [member for member in status.members if not member.learner]
    left = sum(member.reachable for member in voters)
    return (
        f"🔴 the managers have no leader: {left} of {len(voters)} reach each other. Services run on, but nothing is replaced "
        "or changed → start the other managers, or: swarmctl swarm recover"
    )

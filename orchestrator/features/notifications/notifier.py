"""Sends the swarm's problems to webhooks. The leader reports problems; any manager can report that there is no leader.

The *receiver* is the server at a webhook's URL, and a *finding* is a problem that `swarmctl status` shows.

Notifications are reconciled, not queued. The store holds a *notice* for each problem that the receiver was notified of. A
lasting difference between the notices and the current findings becomes the next message. So a new leader repeats nothing, a
receiver that was down gets one message with the current state, and no backlog builds up.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Any

from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import FailedPrecondition, SwarmError, Unavailable
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.retry import Backoff
from swarm.concurrency.timers import sleep_about
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.teams_pb2 import Team

from orchestrator.core.consensus import Consensus, ConsensusStatus
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.queries.lookup import find
from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import Kind, Snapshot, Store, Transactions, Update, copy_of, kinds
from orchestrator.core.store.rounds import Rounds
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.features.findings.finding import Key, key_of
from orchestrator.features.findings.observer import Observer
from orchestrator.features.findings.teams import caller_in_team, visible_findings
from orchestrator.features.notifications import messages, webhook
from orchestrator.features.notifications.settling import Debouncer, ProblemChanges, problems_to_report

log = logging.getLogger(__name__)

CHECK_INTERVAL = 5.0  # seconds between two checks of the findings
MIN_INTERVAL = 60.0  # seconds between two messages
LEADERLESS_DELAY = 60.0  # seconds without a leader after which a manager reports it
_BACKOFF = Backoff(first=10.0, maximum=300.0)

type Post = Callable[[str, bytes], Awaitable[None]]
Owner = types.Cluster | Team  # of a webhook


@dataclass
class _Receiver:
    """The leader's state for one webhook: the problems that it has reported there, and when it may send again.

    `team` is empty for the webhook of the whole swarm."""

    team: str
    url: str
    known: dict[Key, types.Notice]
    delays: Iterator[float]
    debouncer: Debouncer = field(default_factory=Debouncer)
    due_at: float = float("-inf")  # monotonic time
    failure: str = ""


@dataclass(eq=False)
class Notifier:
    """Notifies the receiver of new and ended problems.

    `post` sends a body to a URL. It raises SwarmError if the receiver does not accept it."""

    store: Store
    transactions: Transactions
    consensus: Consensus
    observer: Observer
    _: KW_ONLY
    clock: Clock
    rng: random.Random
    post: Post = webhook.post
    pause: Callable[[float], Awaitable[None]] = sleep_about

    # -------------------------------------------------------------------------------------------------- settings

    async def _send(self, url: str, message: bytes) -> None:
        await self.post(url, messages.format_for_receiver(url, message))

    async def test(self, url: str, team: str = "") -> str:
        """Sends a test message to `url`, or else to the webhook of the team or the swarm. Returns that URL, redacted.

        If `url` is given and the message arrives, notifications go there from now on. Raises InvalidArgument for an invalid
        URL, NotFound for an unknown team, and FailedPrecondition if there is no webhook or the message does not arrive."""
        snapshot = self.store.snapshot()
        cluster, owner = require_cluster(snapshot), _webhook_owner(snapshot, team)
        if url:
            webhook.check_url(url)
        chosen = url or owner.notifications.url
        if not chosen:
            flag = f" --team {team}" if team else ""
            raise FailedPrecondition(f"no webhook is set for notifications; `swarmctl swarm notify{flag} URL` sets one")
        text = (
            f"this is a test. Problems{f' of team {team}' if team else ''} are reported here when they begin and end."
        )
        try:
            await self._send(chosen, messages.text_message(cluster.spec.name, [text]))
        except Unavailable as error:  # the manager itself is available, so clients need not ask another one
            raise FailedPrecondition(str(error)) from error
        if url:
            await self.transactions.update(
                lambda state: _changes_to_set_notifications(_webhook_owner(state, team), types.Notifications(url=url))
            )
        return webhook.redacted_url(chosen)

    async def stop(self, team: str = "") -> None:
        """Removes the webhook of the team, or of the swarm if `team` is empty. Raises NotFound for an unknown team."""
        await self.transactions.update(
            lambda snapshot: _changes_to_set_notifications(_webhook_owner(snapshot, team), None)
        )

    # ---------------------------------------------------------------------------------------------- on the leader

    async def run(self) -> None:
        """Reports problems until cancelled."""
        receivers: dict[str, _Receiver] = {}
        rounds = self._timer_for_checks(kinds.CLUSTER, kinds.TEAM)
        while True:
            self.observer.undelivered = {each.team: each.failure for each in receivers.values() if each.failure}
            await rounds.wait()
            owners = _owners_with_webhooks(self.store.snapshot())
            receivers = {
                team: self._reuse_or_create_receiver(team, owner, receivers.get(team)) for team, owner in owners.items()
            }
            if due := [each for each in receivers.values() if each.due_at <= self.clock.monotonic()]:
                findings = await self.observer.findings()
                async with asyncio.TaskGroup() as group:
                    for receiver in due:
                        group.create_task(self._notify_of_changes(receiver, findings))

    def _timer_for_checks(self, *owners: Kind[Any]) -> Rounds:
        """Returns the timer for the regular checks.

        It sleeps while no object of these kinds (cluster, team) has a webhook."""
        return Rounds(self.store, owners, lambda owner: owner.notifications.url, CHECK_INTERVAL, self.pause)

    def _reuse_or_create_receiver(self, team: str, owner: Owner, before: _Receiver | None) -> _Receiver:
        stored = owner.notifications
        if before is not None and before.url == stored.url:
            return before
        return _Receiver(team, stored.url, {key_of(each): each for each in stored.notices}, _BACKOFF.delays(self.rng))

    async def _notify_of_changes(self, receiver: _Receiver, findings: Sequence[Finding]) -> None:
        snapshot = self.store.snapshot()
        if receiver.team:
            seen = partial(
                visible_findings, findings=findings, caller=caller_in_team(receiver.team), now=self.clock.wall()
            )
            findings = await run_scan_in_thread_if_large(snapshot, seen)
        changes = receiver.debouncer.changes(problems_to_report(findings), receiver.known, self.clock.monotonic())
        if changes.appeared or changes.over:
            try:
                await self._send(receiver.url, messages.changes_message(require_cluster(snapshot).spec.name, changes))
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("a notification failed and will be retried: %s", error)
                receiver.failure, receiver.due_at = str(error), self.clock.monotonic() + next(receiver.delays)
                return
            receiver.delays, receiver.due_at = _BACKOFF.delays(self.rng), self.clock.monotonic() + MIN_INTERVAL
            receiver.known = self._updated_notices(receiver.known, changes)
        receiver.failure = ""
        await self._store_notices(receiver)

    def _updated_notices(self, known: dict[Key, types.Notice], changes: ProblemChanges) -> dict[Key, types.Notice]:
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

    async def _store_notices(self, receiver: _Receiver) -> None:
        """Stores the problems that the receiver was notified of, so that the next leader does not repeat them.

        If this fails, the next check retries."""
        wanted = types.Notifications(url=receiver.url, notices=receiver.known.values())

        def decide(snapshot: Snapshot) -> list[Update]:
            owner = _owners_with_webhooks(snapshot).get(receiver.team)
            return (
                _changes_to_set_notifications(owner, wanted)
                if owner is not None and owner.notifications.url == wanted.url
                else []
            )

        try:
            await self.transactions.update(decide)
        except SwarmError as error:
            raise_if_cancelled()
            log.warning("could not record that a notification was sent, so a new leader may repeat it: %s", error)

    # ------------------------------------------------------------------------------------------ on every manager

    async def report_leader_loss_and_return(self, node_id: str) -> None:
        """Notifies the webhook when the swarm has lost its leader, and when it has one again. Runs until cancelled.

        Of the managers that reach each other, only the one with the lowest node id reports the loss."""
        since, reported = self.clock.monotonic(), False
        rounds = self._timer_for_checks(kinds.CLUSTER)
        while True:
            await rounds.wait()
            cluster, status, now = self.store.snapshot().cluster, self.consensus.status(), self.clock.monotonic()
            if status.leader_id:
                since = now
            if cluster is None or not _can_notify(cluster) or bool(status.leader_id) != reported:
                continue
            if not reported and (now - since < LEADERLESS_DELAY or not _is_first_reachable_voter(status, node_id)):
                continue
            text = "🟢 resolved: the managers have a leader again" if reported else _no_leader_text(status)
            try:
                await self._send(cluster.notifications.url, messages.text_message(cluster.spec.name, [text]))
                reported = not reported
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("a notification failed and will be retried: %s", error)
                await self.pause(MIN_INTERVAL)


def _webhook_owner(snapshot: Snapshot, team: str) -> Owner:
    """Returns the team of this name, or the cluster for an empty name. Raises NotFound for an unknown team."""
    return find(snapshot, kinds.TEAM, team) if team else require_cluster(snapshot)


def _owners_with_webhooks(snapshot: Snapshot) -> dict[str, Owner]:
    """Returns the teams and the cluster, if they have a webhook. The key is the team's name, or "" for the cluster.

    The result is empty while a restored swarm is on standby, because the original swarm may still use the webhooks."""
    if snapshot.cluster is None or is_on_standby(snapshot.cluster):
        return {}
    owners: dict[str, Owner] = {"": snapshot.cluster, **{team.spec.name: team for team in snapshot.teams}}
    return {name: owner for name, owner in owners.items() if owner.notifications.url}


def _changes_to_set_notifications(owner: Owner, notifications: types.Notifications | None) -> list[Update]:
    changed = copy_of(owner)
    changed.ClearField("notifications")
    if notifications is not None:
        changed.notifications.CopyFrom(notifications)
    return [] if changed == owner else [Update(changed)]


def _can_notify(cluster: types.Cluster) -> bool:
    return bool(cluster.notifications.url) and not is_on_standby(cluster)


def _is_first_reachable_voter(status: ConsensusStatus, node_id: str) -> bool:
    reached = [each.member.node_id for each in status.members if each.reachable and not each.learner]
    return node_id == min(reached, default="")


def _no_leader_text(status: ConsensusStatus) -> str:
    voters = [member for member in status.members if not member.learner]
    left = sum(member.reachable for member in voters)
    return (
        f"🔴 the managers have no leader: {left} of {len(voters)} reach each other. Services keep running, "
        "but failed tasks are not replaced and the swarm cannot be changed → start the other managers. "
        "If they already run, the network may be split; run on each: swarmctl status"
    )

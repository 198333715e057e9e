"""A *leader link* takes the reports of a manager's sessions to the Raft leader.

On the leader it is `LeaderSide`, on a follower `RelayClient`. The dispatcher replaces it if the leader changes.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from swarm.concurrency.cancellation import cancel_and_wait

from orchestrator.core.consensus import Leadership
from orchestrator.core.dispatcher.assignments.diff import AssignmentDiff
from orchestrator.core.dispatcher.sessions.session import AgentSession

RETRY = 0.5  # seconds to wait after a leader link failed


class LeaderLink(Protocol):
    """Takes the reports of this manager's sessions to the leader, which may be this manager itself."""

    async def run(self) -> None:
        """Passes on the reports until it is cancelled."""

    def session_started(self, session: AgentSession, *, resumed: bool) -> None:
        """Reports that a session began. `resumed` is set if it began before this link existed."""

    def session_ended(self, session: AgentSession) -> None: ...

    def agent_refused(self, node_id: str, version: str, feature_level: int) -> None:
        """Reports that the node got no session, because its version is too old."""

    def node_leaving(self, session: AgentSession) -> None:
        """Reports that the node has announced in this session that it leaves the swarm."""

    def description_changed(self, session: AgentSession) -> None:
        """Reports that the node's description changed during the session."""

    def heartbeat_received(self, node_id: str) -> None: ...

    def lease_requested(self, session: AgentSession, request: int) -> None:
        """Reports that the node asks for its leases: the permission to keep running tasks that must never run twice."""

    def changes_applied(self, node_id: str, index: int) -> None:
        """Reports that the node has applied all changes of endpoints and routes up to the log index `index`."""

    def assignments_changed(self, diff: AssignmentDiff | None) -> None:
        """Reports that the nodes' assignments changed. `diff` is None if they were computed anew."""

    def statuses_queued(self) -> None:
        """Signals that the status queue is not empty."""


async def run_until_leadership_changes(
    known: Leadership, work: Coroutine[Any, Any, None] | None, current: Callable[[], Leadership], changed: asyncio.Event
) -> None:
    """Runs `work` until the leadership differs from `known`, then cancels `work`.

    It differs if another manager leads, or if this manager leads and its readiness or its term has changed.
    If `work` fails first, its error is raised. If it returns first, this function returns after at most RETRY seconds.
    """
    another = asyncio.create_task(_wait_for_leadership_change(known, current, changed))
    running = [asyncio.create_task(work)] if work is not None else []
    try:
        await asyncio.wait({another, *running}, return_when=asyncio.FIRST_COMPLETED)
        if not another.done():
            running[0].result()
            await asyncio.wait({another}, timeout=RETRY)
    finally:
        await cancel_and_wait(another, *running)


async def _wait_for_leadership_change(
    known: Leadership, current: Callable[[], Leadership], changed: asyncio.Event
) -> None:
    while True:
        now = current()
        if (now.leader_id, now.is_leader and now.ready) != (known.leader_id, known.is_leader and known.ready):
            return
        if now.is_leader and now.term != known.term:
            return
        await changed.wait()
        changed.clear()

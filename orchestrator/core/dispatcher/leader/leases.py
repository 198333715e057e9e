"""Grants nodes the leases for their volumes and tasks (`swarm.specs.scheduling.leases` has the rules).

A *lease* is the permission to keep running a task that must never run twice. Only the leader grants leases. It first confirms
that it is still the leader and has applied all committed log entries. All requests that are waiting share one such check.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

from swarm.basics.errors import SwarmError
from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.queries.singletons import gets_lease
from orchestrator.core.store import Snapshot, kinds

BARRIER_TIMEOUT = 5.0  # seconds
RETRY_DELAY = 0.2  # seconds after a failed check

log = logging.getLogger(__name__)

type Reply = Callable[[dispatcher.Leases], None]


def volume_ids_to_lease(snapshot: Snapshot, node_id: str) -> Sequence[str]:
    """The ids of the volumes for which the node gets a lease: those with `failover` whose primary copy is on this node.

    The node gets no lease for a volume that is moving to another node, unless the volume's tasks are still stopping.
    """
    return sorted(
        volume.id
        for volume in snapshot.table(kinds.VOLUME)
        if volume.home.node_id == node_id
        and volume.spec.copies.HasField("failover")
        and (volume.home.keeps_lease or not volume.home.HasField("leaving_since"))
    )


def task_ids_to_lease(snapshot: Snapshot, node_id: str) -> Sequence[str]:
    """The ids of the node's tasks for which it gets a lease, the permission to keep them running."""
    return sorted(task.id for task in snapshot.tasks.on_node(node_id) if gets_lease(snapshot, task))


class LeaseGranter:
    """Answers the nodes' lease requests. A node's new request replaces one that still waits.

    `barrier` makes the next read of the store linearizable, or raises SwarmError if it cannot. It takes a timeout in seconds.
    """

    def __init__(self, barrier: Callable[[float], Awaitable[object]], snapshot: Callable[[], Snapshot]) -> None:
        self._barrier = barrier
        self._snapshot = snapshot
        self._requests: dict[str, tuple[int, Reply]] = {}  # by node
        self._waiting = asyncio.Event()

    def queue_request(self, node_id: str, request: int, reply: Reply) -> None:
        self._requests[node_id] = request, reply
        self._waiting.set()

    async def run(self) -> None:
        """Answers the lease requests until it is cancelled."""
        while True:
            await self._waiting.wait()
            self._waiting.clear()
            requests, self._requests = self._requests, {}
            try:
                await self._barrier(BARRIER_TIMEOUT)
            except SwarmError as error:
                log.warning(
                    "cannot confirm that this manager is still the leader, so it does not renew the leases that nodes "
                    "need to run singleton tasks and use failover volumes; the nodes will ask again: %s",
                    error,
                )
                await asyncio.sleep(RETRY_DELAY)  # the nodes ask again with their next heartbeats
                continue
            snapshot = self._snapshot()
            for node_id, (request, reply) in requests.items():
                volume_ids, task_ids = volume_ids_to_lease(snapshot, node_id), task_ids_to_lease(snapshot, node_id)
                reply(dispatcher.Leases(request=request, volume_ids=volume_ids, task_ids=task_ids))

"""What every call of `Control` does: reads a linearizable snapshot, or commits one transaction.

Writes run one after another, so no decision depends on data that another write is changing.

If a read has `stale` set, this manager responds from its own replica without contacting the others. A repeated write (the same
request id) gets the first response again. This happens before any checks, which would fail because of the first attempt.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any

import grpc
from google.protobuf.message import Message
from swarm.audit.calls import current_call
from swarm.basics.clock import Clock
from swarm.basics.errors import Conflict, InvalidArgument, Unavailable
from swarm.basics.ids import IdSource
from swarm.basics.names import ENROLMENT_PORT
from swarm.concurrency.retry import Backoff, retry
from swarm.identity.authorization import is_team_member
from swarm.rpc.large import cpu_threads, off_loop_if_large
from swarm.rpc.servers import current_peer
from swarm.v1 import control_pb2
from swarm.v1.control_pb2_grpc import ControlServicer
from swarm.v1.node_pb2 import ResolveImageResponse
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.api.forwarding.forwarder import Forwarder
from orchestrator.api.health_history import HealthHistory
from orchestrator.api.nodes.agents import AgentChannel
from orchestrator.api.nodes.reads import AgentReader, AskSessions, no_sessions
from orchestrator.api.volumes.on_nodes import NodeVolumes
from orchestrator.core.consensus import Consensus
from orchestrator.core.services.gate import check_transaction
from orchestrator.core.store import Change, Snapshot, Store, StoreObject, Transactions
from orchestrator.core.store.threads import run_lookup_in_thread_if_large, run_scan_in_thread_if_large
from orchestrator.core.teams.visibility import visible_snapshot
from orchestrator.features.delivery.releases.runner import ReleaseRunner

READ_TIMEOUT = 5.0  # seconds to confirm leadership with a majority
WRITE_TIMEOUT = 10.0  # seconds to commit
# All writes wait for the current one, so it must not queue behind reads or the checks of other requests.
_WRITERS = cpu_threads("writer")
CONFLICTS = Backoff(first=0.005, attempts=5)

_Read = control_pb2.ListRequest | control_pb2.ListTasksRequest | control_pb2.GetRequest
type Decide = Callable[[Snapshot], list[Change]]
Context = grpc.aio.ServicerContext[Any, Any]
type Shown = (
    control_pb2.ListNodesResponse
    | control_pb2.GetNodeResponse
    | control_pb2.ListDeparturesResponse
    | control_pb2.ListServicesResponse
    | control_pb2.GetServiceResponse
    | control_pb2.ListRevisionsResponse
    | control_pb2.ListTasksResponse
    | control_pb2.GetTaskResponse
    | control_pb2.ListNetworksResponse
    | control_pb2.GetNetworkResponse
    | control_pb2.ListObjectsResponse
    | control_pb2.ListRoutesResponse
    | control_pb2.ObjectResponse
    | control_pb2.GetStackResponse
)


@dataclass(eq=False)
class Calls(ControlServicer):
    """Base class of the groups of calls.

    `resolve` asks a registry for an image's digest. It takes the image and credentials: base64 of user:password, or "".
    `agent_channel` returns the connection to a node's agent.
    `until_served` waits briefly until the proxies have the routes of a service."""

    store: Store
    transactions: Transactions
    consensus: Consensus
    forwarder: Forwarder
    _: KW_ONLY
    resolve: Callable[[str, str], Awaitable[ResolveImageResponse]]
    agent_channel: AgentChannel
    until_served: Callable[[ServiceSpec], Awaitable[None]]
    clock: Clock
    ids: IdSource
    rng: random.Random
    node_id: str
    version: str
    save_snapshot: Callable[[], AsyncIterator[bytes]]
    health: HealthHistory
    enrolment_port: int = ENROLMENT_PORT  # all managers use the same port
    agent_sessions: AskSessions = no_sessions

    def __post_init__(self) -> None:
        self._volumes = NodeVolumes(AgentReader(self.store, self.agent_channel, self.agent_sessions))
        self._writing = asyncio.Lock()
        self.releases = ReleaseRunner(self.store, self.transactions, self._writing, self.clock, self.ids, self.rng)

    async def _read(self) -> Snapshot:
        """A snapshot that contains everything that was committed before the call. Raises Unavailable."""
        await self.consensus.read_barrier(timeout=READ_TIMEOUT)
        return self.store.snapshot()

    async def _shown[ShownT: Shown](
        self, request: _Read, show: Callable[[Snapshot], ShownT], *, of_one: bool = False
    ) -> ShownT:
        """Serves a read: calls `show` with the newest snapshot. Raises Unavailable.

        If the request accepts a stale response, `show` gets the snapshot of this manager's replica. It has only
        the objects that the caller sees. `of_one`: it looks at one object and its tasks."""
        caller = current_peer()
        run = run_lookup_in_thread_if_large if of_one and not is_team_member(caller) else run_scan_in_thread_if_large

        def scan(snapshot: Snapshot) -> ShownT:
            return show(visible_snapshot(snapshot, caller))

        if not request.stale:
            return await run(await self._read(), scan)
        snapshot = self.store.snapshot()
        if snapshot.cluster is None:
            raise Unavailable("this manager has not received the cluster's state yet; ask another one")
        response = await run(snapshot, scan)
        leader_id = self.consensus.leadership().leader_id
        response.replica.CopyFrom(control_pb2.Replica(node_id=self.node_id, index=snapshot.index, leader_id=leader_id))
        return response

    async def _write[ObjectT: StoreObject](
        self, kind: type[ObjectT], request_id: str, decide: Decide, *, about: Message | None = None
    ) -> ObjectT | None:
        """Commits what `decide` returns, and returns the written object of type `kind`. None if there is none.

        Calls `decide` again after a conflict, for example with the control loop. If the request names a version, `decide` must
        check it. If the same request was committed before, returns the object that it wrote then.

        `decide` runs on another thread if the message that it is `about` is large."""
        caller = current_peer()

        def checked() -> list[Change]:
            snapshot = self.store.snapshot()
            if changes := decide(snapshot):
                check_transaction(snapshot, changes, caller.deploys if is_team_member(caller) else None)
            return changes

        async def attempt() -> Sequence[StoreObject]:
            changes = await off_loop_if_large(about, checked, _WRITERS)
            if not changes:
                return ()
            return (await self.transactions.commit(changes, request_id=request_id, timeout=WRITE_TIMEOUT)).objects

        async with self._writing:
            known = self._replayed(kind, request_id)
            if known is not None:
                current_call().is_recorded = True  # with the first request
                return known[0]
            objects = await retry(attempt, backoff=CONFLICTS, rng=self.rng, on=(Conflict,))
        return next((obj for obj in objects if isinstance(obj, kind)), None)

    def _seen(self) -> Snapshot:
        """The objects that the caller sees, for reading."""
        return visible_snapshot(self.store.snapshot(), current_peer())

    def _replayed[ObjectT: StoreObject](self, kind: type[ObjectT], request_id: str) -> tuple[ObjectT | None] | None:
        """The object that an earlier request with this id wrote. Returns None if there was no such request.

        The result is a tuple, whose object is None if it was removed since."""
        written = self.store.written_by(request_id)
        if written is None:
            return None
        snapshot = self.store.snapshot()
        found = (snapshot.get(*key) for key in written)
        return (next((obj for obj in found if isinstance(obj, kind)), None),)


def require_written[ObjectT: StoreObject](obj: ObjectT | None) -> ObjectT:
    """Returns the object. Raises InvalidArgument if it is None: the request was repeated after the object was removed."""
    if obj is None:
        raise InvalidArgument("request_id: this request was made before, and what it wrote has been removed since")
    return obj

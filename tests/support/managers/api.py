"""A manager's API without a network: the service over a one-member log, called as its handlers are."""

import asyncio
import random
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import grpc
import pytest
from swarm.audit.queue import AuditQueue
from swarm.basics.errors import Unavailable
from swarm.basics.ids import id_source
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.servers import RpcServer
from swarm.rules import feature_levels
from swarm.v1 import node_pb2, types_pb2
from swarm.v1.inside_pb2_grpc import add_InsideServicer_to_server
from swarm.v1.system_pb2_grpc import add_SystemServicer_to_server

from orchestrator.api.control import ControlService
from orchestrator.api.forwarding.forwarder import Forwarder
from orchestrator.api.health_history import HealthHistory
from orchestrator.api.nodes.inside import InsideService
from orchestrator.api.nodes.system import SystemService
from orchestrator.api.overview import EventRecorder, OverviewService
from orchestrator.api.users.sessions import UsersService
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.core.identity.authority import RootAuthority
from orchestrator.core.identity.membership import bootstrap_changes
from orchestrator.core.store import Change, Snapshot, Store, Transactions
from orchestrator.features.findings.observer import Observer
from orchestrator.features.notifications.notifier import Notifier
from orchestrator.features.notifications.webhook import redacted_url
from orchestrator.manager.bootstrap import with_defaults
from tests.support.clock import ManualClock
from tests.support.consensus import LocalConsensus
from tests.support.supervision import StrictSupervisor

DIGEST = "sha256:" + "a" * 64
CONTEXT: Any = None  # the handlers do not look at it


class _OnlyImageConfigs:
    """A channel to an agent that may only be asked for the configurations of images."""

    def unary_unary(self, path: str, **_: Any) -> Any:
        def call(request: Any = None, **_: Any) -> Any:
            assert path.endswith(("Images/Resolve", "Images/Inspect")), "no agent is to be asked"
            return asyncio.sleep(0, SimpleNamespace(config="{}"))

        return call

    unary_stream = stream_unary = stream_stream = unary_unary


def as_new_field(monkeypatch: pytest.MonkeyPatch, full_name: str) -> None:
    """Treats the field as one that the previous release lacks."""

    def since(message: Any, name: str) -> int:
        return feature_levels.SUPPORTED if f"{message.full_name}.{name}" == full_name else 0

    monkeypatch.setattr(feature_levels, "_since", since)


def no_agents(node: types_pb2.Node) -> Any:
    return _OnlyImageConfigs()


async def no_snapshot() -> AsyncIterator[bytes]:
    raise AssertionError("no snapshot is to be saved")
    yield b""


async def no_event(event: types_pb2.Event) -> None:
    raise AssertionError("no event is to be recorded")


class Api:
    """`service` is the Control service; `images` maps references to digests or to the error that asking raises."""

    def __init__(
        self,
        agent_channel: Callable[[types_pb2.Node], grpc.aio.Channel] = no_agents,
        *,
        enrolment_port: int = 2377,
        clock: ManualClock | None = None,
        log: LocalConsensus | None = None,
    ) -> None:
        self.clock = clock or ManualClock(1_700_000_000.0)
        self.ids = id_source(random.Random(7))
        self.log = log or LocalConsensus(Store(), node_id="m1", address="127.0.0.1:2378")
        self.store = cast("Store", self.log.machine)
        self.transactions = Transactions(self.log, self.store, proposer="m1", clock=self.clock)
        self.authority = RootAuthority.create("cluster1", self.clock.wall())
        self.images: dict[str, str | Exception | node_pb2.ResolveImageResponse] = {}
        self.asked: list[str] = []
        self.auths: list[str] = []
        self.forwarder = Forwarder(self.log, _no_channel, rng=random.Random(1))
        self.sent: list[tuple[str, bytes]] = []
        self.observer = Observer(self.store, self.log, self.clock)
        self.notifier = Notifier(
            self.store,
            self.transactions,
            self.log,
            self.observer,
            clock=self.clock,
            rng=random.Random(4),
            post=self._post,
            pause=self._pause,
        )
        events = EventRecorder(
            self.log, self.transactions, tuple, _no_channel, clock=self.clock, ids=id_source(), rng=random.Random(5)
        )
        self.audit = AuditQueue(events.record_audit, self.clock)
        self.overview = OverviewService(
            self.store,
            self.transactions,
            self.log,
            clock=self.clock,
            observer=self.observer,
            notifier=self.notifier,
            audit=self.audit,
            agent_channel=agent_channel,
        )
        self.users = UsersService(self.store, self.transactions, clock=self.clock, ids=self.ids)
        self.health = HealthHistory()
        self.service = ControlService(
            self.store,
            self.transactions,
            self.log,
            self.forwarder,
            resolve=self._resolve,
            until_served=lambda spec: asyncio.sleep(0),
            agent_channel=agent_channel,
            clock=self.clock,
            ids=self.ids,
            rng=random.Random(2),
            node_id="m1",
            version="test",
            save_snapshot=no_snapshot,
            health=self.health,
            enrolment_port=enrolment_port,
        )

    async def start(self) -> Api:
        await self.transactions.commit(
            bootstrap_changes(
                with_defaults(types_pb2.ClusterSpec(name="default")),
                cluster_id="cluster1",
                authority=self.authority,
                node_id="m1",
                hostname="host1",
                address="10.1.0.1",
                availability=types_pb2.AVAILABILITY_ACTIVE,
                ids=self.ids,
                rng=random.Random(3),
            )
        )
        return self

    @property
    def snapshot(self) -> Snapshot:
        return self.store.snapshot()

    async def _post(self, url: str, body: bytes) -> None:
        if url.endswith("/broken"):
            raise Unavailable(f"{redacted_url(url)} refused the message (HTTP 500)")
        self.sent.append((url, body))

    async def _pause(self, seconds: float) -> None:
        self.clock.advance(seconds)
        await asyncio.sleep(0)

    async def _resolve(self, reference: str, auth: str) -> node_pb2.ResolveImageResponse:
        self.asked.append(reference)
        self.auths.append(auth)
        answer = self.images.get(reference, DIGEST)
        if isinstance(answer, Exception):
            raise answer
        return (
            answer
            if isinstance(answer, node_pb2.ResolveImageResponse)
            else node_pb2.ResolveImageResponse(digest=answer)
        )


class ServedApi:
    """The API behind a socket, for the command line: in a thread of its own, since the command line has no event loop."""

    def __init__(self, socket: Path, agent_channel: Callable[[types_pb2.Node], grpc.aio.Channel] = no_agents) -> None:
        self.host = f"unix://{socket}"
        self._agent_channel = agent_channel
        self._socket = socket
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def __enter__(self) -> ServedApi:
        self._thread.start()
        self.run(self._start())
        self.session = Session(Target(host=self.host).find())
        return self

    async def _new_api(self) -> Api:
        return await Api(self._agent_channel).start()

    async def _carry_out_releases(self) -> None:
        await self.api.service.releases.run(StrictSupervisor())

    async def _start(self) -> None:
        self.api = await self._new_api()
        self._server = RpcServer(audit=self.api.audit.add)
        self.api.service.register(self._server)
        self.api.users.register(self._server, self.api.forwarder)
        self.api.overview.register(self._server, self.api.forwarder)
        system = SystemService(self.api.store, self._agent_channel, clock=self.api.clock, ids=self.api.ids)
        add_SystemServicer_to_server(system, self._server.server)
        if self._agent_channel is not no_agents:
            inside = InsideService(self.api.store, self.api.log, self._agent_channel, no_event)
            add_InsideServicer_to_server(inside, self._server.server)
        self._server.listen_unix(self._socket)
        await self._server.start()
        self._releases = asyncio.create_task(self._carry_out_releases())

    def __exit__(self, *_: object) -> None:
        self.session.close()
        self.run(cancel_and_wait(self._releases))
        self.run(self._server.stop(0))
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(20)
        self._loop.close()

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """What `work` returns, done on the loop of the API."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(20)

    def commit(self, changes: Sequence[Change]) -> None:
        """Writes to the store directly, without the API."""

        async def write() -> None:
            await self.api.transactions.commit(changes)

        self.run(write())

    def call(self, method: str, request: Any) -> Any:
        return self.session.control().call(lambda stub: getattr(stub, method), request)


def _no_channel(member: object) -> grpc.aio.Channel:
    raise AssertionError("nothing is to be forwarded")


def web(name: str = "web", *, image: str = "nginx:1", replicas: int = 2) -> types_pb2.ServiceSpec:
    """A small valid spec."""
    return types_pb2.ServiceSpec(
        name=name,
        mode=types_pb2.ServiceMode(replicated=types_pb2.ReplicatedMode(replicas=replicas)),
        task=types_pb2.TaskSpec(container=types_pb2.ContainerSpec(image=image)),
    )


async def first(answers: AsyncIterator[Any], *, timeout: float = 20.0) -> Any:
    async with asyncio.timeout(timeout):
        return await anext(answers)

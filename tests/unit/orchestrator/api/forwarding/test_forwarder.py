"""Three managers with real TLS between them; who leads is up to the test. Any of them answers any call."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import grpc
import pytest
from swarm.basics.errors import (
    Conflict,
    ManagerDemoted,
    NotFound,
    NotLeader,
    NotManager,
    OutcomeUnknown,
    Unavailable,
    from_rpc,
)
from swarm.identity.peers import Role
from swarm.rpc.channels import open_channel
from swarm.rpc.servers import RpcServer, current_peer, forwarded_peer_metadata, is_forwarded
from swarm.rules.feature_levels import OLDEST, SUPPORTED
from swarm.v1 import control_pb2, types_pb2
from swarm.v1.control_pb2_grpc import ControlServicer, ControlStub, add_ControlServicer_to_server

from orchestrator.api.forwarding.channels import CLOSING_GRACE, PeerChannels
from orchestrator.api.forwarding.forwarder import Forwarder, ServedBy
from orchestrator.core.consensus import ConsensusStatus, Leadership, Member, MemberStatus
from tests.support.managers.api import as_new_field
from tests.support.managers.certificates import TestAuthority

TIMEOUT = 30.0
SEARCH = 2.0  # seconds to find a leader, in tests of calls that last longer than that


class _Consensus:
    """What the forwarder asks of consensus. Followers may know of no leader."""

    def __init__(self, cluster: _Cluster, node_id: str) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.callbacks: list[Callable[[Leadership], None]] = []
        self.checks = 0

    def leadership(self) -> Leadership:
        leads = self.cluster.leader == self.node_id
        leader = "" if self.node_id in self.cluster.removed else self.cluster.leader
        return Leadership(self.cluster.term, leader, leads, leads, removed=self.node_id in self.cluster.removed)

    def check_leader(self) -> None:
        self.checks += 1

    def on_leadership(self, callback: Callable[[Leadership], None]) -> None:
        self.callbacks.append(callback)

    def status(self) -> ConsensusStatus:
        members = tuple(
            MemberStatus(manager.member, manager.up, node_id == self.cluster.leader, 0)
            for node_id, manager in self.cluster.managers.items()
        )
        return ConsensusStatus("follower", self.cluster.term, self.cluster.leader, 0, 0, members)


def _mount(summary: control_pb2.ServiceSummary) -> types_pb2.VolumeSpec:
    mounts = summary.service.spec.task.container.mounts
    return (mounts[0] if mounts else mounts.add()).volume.spec


class _Control(ControlServicer):
    """Notes who asked what, and does what the test sets in `serve`."""

    def __init__(self, node_id: str) -> None:
        self.node_id = node_id
        self.calls: list[tuple[str, str, bool]] = []
        self.request_ids: list[str] = []
        self.began = asyncio.Event()
        self.serve: Callable[[], Awaitable[None]] | None = None
        self.stream: Callable[[], AsyncIterator[Any]] | None = None

    async def _respond(self) -> str:
        self.calls.append((current_peer().role.value, current_peer().name, is_forwarded()))
        self.began.set()
        if self.serve is not None:
            await self.serve()
        return self.node_id

    async def GetInfo(self, request, context):  # type: ignore[no-untyped-def]
        return control_pb2.GetInfoResponse(node_id=await self._respond())

    async def GetNode(self, request, context):  # type: ignore[no-untyped-def]
        answer = control_pb2.GetNodeResponse()
        answer.node.id = await self._respond()
        return answer

    async def GetService(self, request, context):  # type: ignore[no-untyped-def]
        answer = control_pb2.GetServiceResponse()
        _mount(answer.summary).options["o"] = "password=geheim"
        return answer

    async def RemoveService(self, request, context):  # type: ignore[no-untyped-def]
        self.request_ids.append(request.request_id)
        return control_pb2.RemoveResponse(id=await self._respond())

    RemoveNetwork = RemoveService

    async def WatchService(self, request, context):  # type: ignore[no-untyped-def]
        answer = control_pb2.ServiceProgress()
        answer.summary.service.id = await self._respond()
        _mount(answer.summary).options["o"] = "password=geheim"
        yield answer
        await asyncio.Event().wait()

    async def ServiceLogs(self, request, context):  # type: ignore[no-untyped-def]
        yield control_pb2.LogRecord(node_id=await self._respond())
        if request.follow:
            await asyncio.Event().wait()

    async def ListTasks(self, request, context):  # type: ignore[no-untyped-def]
        raise Conflict(f"{await self._respond()} says so")


class _Manager:
    def __init__(
        self, cluster: _Cluster, node_id: str, closing_grace: float = CLOSING_GRACE, **timeouts: float
    ) -> None:
        self.tls = cluster.authority.node(node_id)
        self.consensus = _Consensus(cluster, node_id)
        self.channels = PeerChannels(lambda: self.tls, closing_grace=closing_grace)
        self.forwarder = Forwarder(
            self.consensus,  # type: ignore[arg-type]
            lambda member: self.channels.to(member.address, member.node_id),
            rng=random.Random(1),
            level=lambda: cluster.level,
            **timeouts,
        )
        self.control = _Control(node_id)
        self.server = RpcServer()
        self.forwarder.register(
            self.server,
            add_ControlServicer_to_server,
            self.control,
            {
                "GetInfo": ServedBy.ANYWHERE,
                "WatchService": ServedBy.LEADER_RESUMED,
                "ServiceLogs": ServedBy.ANYWHERE_IF_FOUND if cluster.logs_anywhere else ServedBy.LEADER,
            },
        )
        self.member = Member(node_id, f"127.0.0.1:{self.server.listen_tls('127.0.0.1:0', lambda: self.tls)}")
        self.up = True

    async def stop(self) -> None:
        self.up = False
        await self.channels.close()
        await self.server.stop(0)


class _Cluster:
    def __init__(self, *, logs_anywhere: bool = False) -> None:
        self.authority = TestAuthority()
        self.logs_anywhere = logs_anywhere
        self.leader = ""
        self.term = 0
        self.level = SUPPORTED
        self.removed: set[str] = set()  # they know that they are no members any more
        self.managers: dict[str, _Manager] = {}

    def elect(self, node_id: str) -> None:
        self.leader, self.term = node_id, self.term + 1
        for manager in self.managers.values():
            for callback in manager.consensus.callbacks:
                callback(manager.consensus.leadership())

    def control(self, node_id: str) -> _Control:
        return self.managers[node_id].control

    @asynccontextmanager
    async def stub(self, node_id: str, role: Role = Role.ADMIN) -> AsyncIterator[Any]:
        tls = self.authority.person("Ann", role)
        async with open_channel(self.managers[node_id].member.address, tls, "swarm-manager") as channel:
            yield ControlStub(channel)


@asynccontextmanager
async def three_managers(
    leader: str = "m1", *, logs_anywhere: bool = False, **timeouts: float
) -> AsyncIterator[_Cluster]:
    cluster = _Cluster(logs_anywhere=logs_anywhere)
    async with AsyncExitStack() as stack:
        for node_id in ("m1", "m2", "m3"):
            manager = cluster.managers[node_id] = _Manager(cluster, node_id, **timeouts)
            await manager.server.start()
            stack.push_async_callback(manager.stop)
        cluster.elect(leader)
        yield cluster


async def node(stub: Any) -> str:
    answer = await stub.GetNode(control_pb2.GetRequest(reference="x"), timeout=TIMEOUT)
    return str(answer.node.id)


async def remove(stub: Any, request_id: str) -> str:
    answer = await stub.RemoveService(control_pb2.RemoveRequest(request_id=request_id), timeout=TIMEOUT)
    return str(answer.id)


async def failure(call: Awaitable[Any]) -> Exception:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return from_rpc(caught.value)


async def test_the_leader_responds_through_any_manager_and_knows_the_caller() -> None:
    async with three_managers() as cluster:
        for asked in ("m1", "m2", "m3"):
            async with cluster.stub(asked) as stub:
                assert await node(stub) == "m1"
        assert cluster.control("m1").calls == [
            ("swarm-admin", "Ann", False),
            ("swarm-admin", "Ann", True),
            ("swarm-admin", "Ann", True),
        ]


@pytest.mark.parametrize("asked", ["m1", "m2"])
@pytest.mark.parametrize(("role", "shown"), [(Role.ADMIN, "password=geheim"), (Role.VIEWER, "password=********")])
async def test_viewers_get_answers_without_passwords(asked: str, role: Role, shown: str) -> None:
    async with three_managers() as cluster, cluster.stub(asked, role) as stub:
        answer = await stub.GetService(control_pb2.GetRequest(reference="x"), timeout=TIMEOUT)
        assert _mount(answer.summary).options["o"] == shown
        assert (await stub.GetInfo(control_pb2.GetInfoRequest(), timeout=TIMEOUT)).node_id == asked
        progress = await _first(stub.WatchService(control_pb2.GetRequest(reference="x"), timeout=TIMEOUT))
        assert _mount(progress.summary).options["o"] == shown


async def test_some_methods_are_answered_anywhere() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        assert (await stub.GetInfo(control_pb2.GetInfoRequest(), timeout=TIMEOUT)).node_id == "m2"


async def test_a_read_that_may_be_stale_is_served_by_any_manager() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        request = control_pb2.GetRequest(reference="x", stale=True)
        assert (await stub.GetNode(request, timeout=TIMEOUT)).node.id == "m2"
        cluster.elect("")
        assert (await stub.GetNode(request, timeout=TIMEOUT)).node.id == "m2"


async def test_the_leaders_refusal_arrives_as_it_is() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        error = await failure(stub.ListTasks(control_pb2.ListTasksRequest(), timeout=TIMEOUT))
        assert isinstance(error, Conflict)
        assert str(error) == "m1 says so"


@pytest.mark.parametrize("asked", ["m1", "m2"])
async def test_a_request_waits_until_every_manager_knows_its_fields(
    asked: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An older leader would drop them: the port would be open to everybody."""
    as_new_field(monkeypatch, "swarm.v1.PortConfig.host_ip")
    local = types_pb2.PortConfig(target_port=80, published_port=80, host_ip="127.0.0.1")
    request = control_pb2.CreateServiceRequest(spec=types_pb2.ServiceSpec(name="web", ports=[local]))
    async with three_managers() as cluster, cluster.stub(asked) as stub:
        cluster.level = OLDEST
        refused = await failure(stub.CreateService(request, timeout=TIMEOUT))
        assert "spec.ports.host_ip cannot be used yet" in str(refused)
        request.spec.ports[0].host_ip = ""
        assert "cannot be used yet" not in str(await failure(stub.CreateService(request, timeout=TIMEOUT)))


async def test_a_manager_that_was_demoted_sends_callers_to_another_one() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:

        async def demoted() -> None:
            raise ManagerDemoted("'m2' is no manager and may not speak for others")

        cluster.control("m1").serve = demoted
        error = await failure(node(stub))
        assert isinstance(error, Unavailable), "a caller goes on with another manager then"
        assert str(error) == "this host is no manager any more; ask another one"


async def test_a_manager_that_was_removed_from_the_log_sends_callers_to_another_one_at_once() -> None:
    """It searched for a leader for three seconds, and then said that no manager was reachable."""
    async with three_managers(election_timeout=2 * TIMEOUT) as cluster, cluster.stub("m2") as stub:
        cluster.removed.add("m2")
        for call in (node(stub), _first(stub.WatchService(control_pb2.WatchServiceRequest(), timeout=TIMEOUT))):
            assert isinstance(await failure(call), NotManager)


async def _first(answers: Any) -> Any:
    return await anext(aiter(answers))


async def test_a_forwarded_call_is_not_forwarded_again() -> None:
    async with three_managers() as cluster:
        member = cluster.managers["m2"].member
        async with open_channel(member.address, cluster.managers["m3"].tls, "m2") as channel:
            call = ControlStub(channel).GetNode(
                control_pb2.GetRequest(),
                timeout=TIMEOUT,
                metadata=forwarded_peer_metadata(cluster.managers["m3"].tls.peer),
            )
            assert isinstance(await failure(call), NotLeader)


async def test_a_call_waits_for_the_election() -> None:
    async with three_managers("") as cluster, cluster.stub("m2") as stub:
        asking = asyncio.create_task(node(stub))
        await (await _informed(stub))
        cluster.elect("m3")
        assert await asking == "m3"


async def _informed(stub: Any) -> Any:
    """A call that was answered after those before it arrived."""
    return stub.GetInfo(control_pb2.GetInfoRequest(), timeout=TIMEOUT)


async def test_without_a_leader_the_error_gives_the_numbers() -> None:
    async with three_managers("", election_timeout=0.2) as cluster, cluster.stub("m2") as stub:
        cluster.managers["m1"].up = cluster.managers["m3"].up = False
        error = await failure(node(stub))
        assert isinstance(error, Unavailable)
        assert str(error).startswith("no leader: 1 of 3 managers reachable, a quorum needs 2;")


async def _never() -> None:
    await asyncio.Event().wait()


async def test_a_client_repeats_its_own_requests_only() -> None:
    """A request id that another caller, another method or another request used is not known to the leader."""

    async def seen(person: str, request: control_pb2.RemoveRequest, asked: str = "m1", network: bool = False) -> str:
        tls = cluster.authority.person(person, Role.ADMIN)
        async with open_channel(cluster.managers[asked].member.address, tls, "swarm-manager") as channel:
            stub = ControlStub(channel)
            await (stub.RemoveNetwork if network else stub.RemoveService)(request, timeout=TIMEOUT)
        return cluster.control("m1").request_ids[-1]

    async with three_managers() as cluster:
        request = control_pb2.RemoveRequest(reference="web", request_id="r1")
        first = await seen("Ann", request)
        assert first == await seen("Ann", request, asked="m2")
        others = {
            await seen("Bob", request),
            await seen("Ann", request, network=True),
            await seen("Ann", control_pb2.RemoveRequest(reference="db", request_id="r1")),
            await seen("Ann", control_pb2.RemoveRequest(reference="web", request_id=first)),
        }
        assert len(others - {first}) == 4
        assert await seen("Ann", control_pb2.RemoveRequest(reference="web")) == ""


async def test_a_call_in_flight_survives_the_leaders_death_if_it_has_a_request_id() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        cluster.control("m1").serve = _never
        asking = asyncio.create_task(remove(stub, "r1"))
        await asyncio.wait_for(cluster.control("m1").began.wait(), TIMEOUT)
        await cluster.managers["m1"].stop()
        cluster.elect("m3")
        assert await asking == "m3"


async def test_without_a_request_id_the_outcome_is_unknown() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        cluster.control("m1").serve = _never
        asking = asyncio.create_task(failure(remove(stub, "")))
        await asyncio.wait_for(cluster.control("m1").began.wait(), TIMEOUT)
        await cluster.managers["m1"].stop()
        cluster.elect("m3")
        assert isinstance(await asking, OutcomeUnknown)
        assert cluster.control("m3").calls == []


async def test_a_write_whose_leader_was_lost_is_never_called_unwritten() -> None:
    async with three_managers(election_timeout=0.3) as cluster, cluster.stub("m2") as stub:
        cluster.control("m1").serve = _never
        writing = asyncio.create_task(failure(remove(stub, "request-1")))
        await asyncio.wait_for(cluster.control("m1").began.wait(), TIMEOUT)
        await cluster.managers["m1"].stop()
        cluster.elect("")
        error = await writing
        assert isinstance(error, OutcomeUnknown)
        assert "same request id" in str(error)
        assert isinstance(await failure(remove(stub, "request-2")), Unavailable), "this one reached nobody"
        assert isinstance(await failure(node(stub)), Unavailable)


async def test_who_does_not_lead_any_more_says_so_before_it_is_known_here() -> None:
    async with three_managers() as cluster, cluster.stub("m1") as stub:
        control = cluster.control("m1")

        async def deposed() -> None:
            control.serve = None
            raise NotLeader("this manager does not lead")

        control.serve = deposed
        assert await remove(stub, "") == "m1"  # asked again, as it was re-elected


async def test_a_call_leaves_a_leader_that_is_cut_off_as_soon_as_there_is_another() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        cluster.control("m1").serve = _never  # alive, but will not answer
        asking = asyncio.create_task(node(stub))
        await asyncio.wait_for(cluster.control("m1").began.wait(), TIMEOUT)
        cluster.elect("m2")
        assert await asking == "m2"


@pytest.mark.slow
@pytest.mark.parametrize("successor", ["", "m2"])
async def test_a_call_does_not_wait_for_a_leader_that_hangs(successor: str) -> None:
    """Followers wait for some seconds before they replace a leader that hangs: longer than a call searches for a leader."""
    async with three_managers(election_timeout=SEARCH) as cluster, cluster.stub("m2") as stub:
        cluster.control("m1").serve = _never
        asking = asyncio.create_task(remove(stub, "r1"))
        await asyncio.wait_for(cluster.control("m1").began.wait(), TIMEOUT)
        await asyncio.sleep(SEARCH + 0.1)
        cluster.elect(successor)
        if successor:
            assert await asking == successor
        else:
            error = await failure(asking)
            assert isinstance(error, OutcomeUnknown) and "no leader: " in str(error)


@pytest.mark.slow
async def test_a_quiet_stream_continues_with_the_next_leader() -> None:
    async with three_managers(election_timeout=SEARCH) as cluster, cluster.stub("m2") as stub:
        watching = stub.WatchService(control_pb2.GetRequest(reference="web"))
        assert (await watching.read()).summary.service.id == "m1"
        await asyncio.sleep(SEARCH + 0.1)
        cluster.elect("m3")
        assert (await watching.read()).summary.service.id == "m3"


@pytest.mark.slow
async def test_a_long_call_survives_the_leaders_death() -> None:
    async with three_managers(election_timeout=SEARCH) as cluster, cluster.stub("m2") as stub:
        cluster.control("m1").serve = _never
        asking = asyncio.create_task(remove(stub, "r1"))
        await asyncio.wait_for(cluster.control("m1").began.wait(), TIMEOUT)
        await asyncio.sleep(SEARCH + 0.1)
        await cluster.managers["m1"].stop()
        cluster.elect("m3")
        assert await asking == "m3"


async def test_a_leader_that_loses_its_office_while_it_writes_hands_the_call_on() -> None:
    async with three_managers() as cluster, cluster.stub("m1") as stub:

        async def deposed() -> None:
            cluster.elect("m3")
            raise Unavailable("this manager does not lead")

        cluster.control("m1").serve = deposed
        assert await remove(stub, "") == "m3"  # surely not written: safe without a request id


async def test_unavailable_of_something_else_is_not_a_lost_leader() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:

        async def unreachable() -> None:
            raise Unavailable("the agent of w1 is not reachable")

        cluster.control("m1").serve = unreachable
        error = await failure(node(stub))
        assert isinstance(error, Unavailable)
        assert str(error) == "the agent of w1 is not reachable"
        assert len(cluster.control("m1").calls) == 1


async def test_a_leader_whose_address_is_dead_is_asked_for_again() -> None:
    async with three_managers(connect_timeout=0.3) as cluster, cluster.stub("m2") as stub:
        await cluster.managers["m1"].stop()  # not detected yet
        asking = asyncio.create_task(remove(stub, ""))
        await (await _informed(stub))
        cluster.elect("m3")
        assert await asking == "m3"


@pytest.mark.parametrize("asked", ["m1", "m2", "m3"])
async def test_watching_continues_with_the_next_leader(asked: str) -> None:
    async with three_managers() as cluster, cluster.stub(asked) as stub:
        call = stub.WatchService(control_pb2.WatchServiceRequest(), timeout=TIMEOUT)
        assert (await call.read()).summary.service.id == "m1"
        cluster.elect("m2")
        assert (await call.read()).summary.service.id == "m2"
        cluster.elect("m3")
        assert (await call.read()).summary.service.id == "m3"
        call.cancel()


async def test_watching_survives_the_leaders_death() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        call = stub.WatchService(control_pb2.WatchServiceRequest(), timeout=TIMEOUT)
        assert (await call.read()).summary.service.id == "m1"
        await cluster.managers["m1"].stop()
        cluster.elect("m3")
        assert (await call.read()).summary.service.id == "m3"
        call.cancel()


async def test_other_streams_end_with_their_leader() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        call = stub.ServiceLogs(control_pb2.ServiceLogsRequest(follow=True), timeout=TIMEOUT)
        assert (await call.read()).node_id == "m1"
        cluster.elect("m3")
        assert "the leader was lost" in str(await failure(call.read()))


async def test_a_follower_that_does_not_know_yet_asks_the_leader() -> None:
    async with three_managers(logs_anywhere=True) as cluster, cluster.stub("m2") as stub:

        async def unknown() -> None:
            raise NotFound("no such service")

        async def asked() -> list[str]:
            call = stub.ServiceLogs(control_pb2.ServiceLogsRequest(), timeout=TIMEOUT)
            return [record.node_id async for record in call]

        assert await asked() == ["m2"]
        cluster.control("m2").serve = unknown
        assert await asked() == ["m1"]
        cluster.control("m1").serve = unknown
        assert isinstance(await failure(asked()), NotFound)


async def test_a_renewed_certificate_is_used_for_the_next_call() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        assert await node(stub) == "m1"
        before = cluster.managers["m2"].channels.to(cluster.managers["m1"].member.address, "m1")
        cluster.managers["m2"].tls = cluster.authority.node("m2")
        assert await node(stub) == "m1"
        assert cluster.managers["m2"].channels.to(cluster.managers["m1"].member.address, "m1") is not before


async def test_a_watch_and_a_write_outlive_the_connection_that_a_renewal_replaces() -> None:
    """`swarmctl service create` hung for ever, asked of a follower whose certificate was renewed meanwhile: half a minute later
    the old connection to the leader was closed, and neither an answer nor an error came any more."""
    async with three_managers(closing_grace=0.05) as cluster, cluster.stub("m2") as stub:
        watching = stub.WatchService(control_pb2.WatchServiceRequest(), timeout=TIMEOUT)
        assert (await watching.read()).summary.service.id == "m1"
        control, again = cluster.control("m1"), asyncio.Event()

        async def first_never_answers() -> None:
            if not again.is_set():
                again.set()
                await asyncio.Event().wait()

        control.serve = first_never_answers
        writing = asyncio.ensure_future(remove(stub, "id"))
        await again.wait()
        cluster.managers["m2"].tls = cluster.authority.node("m2")
        assert await node(stub) == "m1"
        async with asyncio.timeout(TIMEOUT):
            assert (await watching.read()).summary.service.id == "m1"
            assert await writing == "m1"
        watching.cancel()


@pytest.mark.parametrize("streaming", [False, True])
async def test_a_connection_that_is_replaced_before_the_call_begins_is_asked_for_again(streaming: bool) -> None:
    """A command that came just while the certificate of its manager was renewed "failed unexpectedly (UsageError)"."""
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        manager = cluster.managers["m2"]
        replaced = open_channel(cluster.managers["m1"].member.address, manager.tls, "m1")
        await replaced.close()
        given, connect = [replaced], manager.forwarder.channel_to
        manager.forwarder.channel_to = lambda member: given.pop() if given else connect(member)
        if streaming:
            call = stub.WatchService(control_pb2.WatchServiceRequest(), timeout=TIMEOUT)
            assert (await call.read()).summary.service.id == "m1"
            call.cancel()
        else:
            assert await remove(stub, "") == "m1"
        assert not given


async def test_a_follower_checks_the_leader_that_a_call_waits_for() -> None:
    async with three_managers() as cluster, cluster.stub("m2") as stub:
        assert await node(stub) == "m1"
        assert [manager.consensus.checks for manager in cluster.managers.values()] == [0, 1, 0]

"""Joining and renewal over real TLS: the host recognises the cluster before it shows the secret, and the other way round."""

import asyncio
import errno
import random
import socket
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from swarm.basics.clock import SystemClock
from swarm.basics.errors import (
    Busy,
    FailedPrecondition,
    InternalError,
    InvalidArgument,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
    Unauthenticated,
    Unavailable,
)
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.enrolment import renewal as renewal_module
from swarm.enrolment.joining import join
from swarm.enrolment.renewal import Renewal, renew_at, renewal_time
from swarm.identity import tls_chain
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Peer, Role, TlsFiles, TlsMaterial, peer_from_certificate
from swarm.identity.tls_chain import shown_chain
from swarm.identity.tokens import new_secret, parse_token
from swarm.network.addresses import split_address, with_default_port
from swarm.rpc.channels import open_enrolment_channel
from swarm.rules.feature_levels import OLDEST, SUPPORTED
from swarm.v1 import enrolment_pb2, types_pb2
from swarm.v1.enrolment_pb2_grpc import (
    EnrolmentStub,
)

from orchestrator.core.consensus import Member
from orchestrator.core.identity import enrolment as enrolment_module
from orchestrator.core.identity.authority import RootAuthority, join_token
from orchestrator.core.identity.enrolment import EnrolmentService
from orchestrator.core.identity.membership import with_role
from orchestrator.core.store import Create, Remove, Update, copy_of, kinds
from orchestrator.manager.bootstrap import BOOTSTRAP_REQUEST
from tests.support.clock import ManualClock
from tests.support.managers.certificates import MANAGER, WORKER
from tests.support.managers.enrolment import Cluster, Manager, joining, running
from tests.support.waiting import until

TIMEOUT = 30.0


async def test_the_server_shows_its_whole_chain() -> None:
    async with running() as (_, manager):
        chain = await asyncio.to_thread(shown_chain, *split_address(manager.address))
        assert len(chain) == 2


@pytest.mark.parametrize("role", [WORKER, MANAGER])
async def test_a_host_joins_in_the_role_of_its_token(tmp_path: Path, role: types_pb2.NodeRole.ValueType) -> None:
    async with running() as (cluster, manager):
        joined = await joining(manager, cluster.token(role), tmp_path)
        node = cluster.store.snapshot().nodes[joined.node_id]
        assert (node.number, node.role, node.spec.desired_role, node.description.hostname) == (2, role, role, "host2")
        assert joined.managers[0] == "10.1.0.1:2378"
        assert node.HasField("manager") == (role == MANAGER)
        tls = TlsFiles(tmp_path / "host2").read()
        assert tls.peer.name == joined.node_id
        assert tls.peer.cluster_id == joined.cluster_id == "c1"
        load_pem_private_key(tls.key, None)


async def call_join(cluster: Cluster, manager: Manager, request: enrolment_pb2.JoinRequest) -> Any:
    ca_pem = cluster.authority.certificate_pem
    async with open_enrolment_channel(manager.address, ca_pem, MANAGER_TLS_NAME) as channel:
        return await EnrolmentStub(channel).Join(request, timeout=TIMEOUT)


def join_request(cluster: Cluster, request_id: str) -> enrolment_pb2.JoinRequest:
    """With the workers' token."""
    return enrolment_pb2.JoinRequest(
        secret=parse_token(cluster.token()).secret,
        csr_pem=new_key_and_request("host").csr_pem,
        hostname="host",
        address="10.1.0.9",
        request_id=request_id,
        feature_level=SUPPORTED,
    )


async def test_a_host_with_a_data_path_address_keeps_its_own_address() -> None:
    async with running() as (cluster, manager):
        request = join_request(cluster, "r1")
        request.address, request.data_path_address = "10.1.0.9", "172.16.0.9"
        joined = await call_join(cluster, manager, request)
        described = cluster.store.snapshot().nodes[joined.node_id].description
        assert (described.address, described.data_path_address) == ("10.1.0.9", "172.16.0.9")


async def test_the_same_request_again_is_the_same_node() -> None:
    async with running() as (cluster, manager):
        request = join_request(cluster, "r1")
        once, again = [await call_join(cluster, manager, request) for _ in range(2)]
        assert once.node_id == again.node_id
        assert sorted(node.number for node in cluster.store.snapshot().nodes) == [1, 2]


async def test_a_workers_token_makes_a_new_worker_whatever_the_request_id(tmp_path: Path) -> None:
    """With the request id of the first transaction, or of another host's join, it returned that node's certificate: a
    manager's."""
    async with running() as (cluster, manager):
        await joining(manager, cluster.token(MANAGER), tmp_path, request_id="r1")
        await joining(manager, cluster.token(), tmp_path, request_id="r2", host="host3")
        for request_id in (BOOTSTRAP_REQUEST, "r1", "r2"):
            known = set(cluster.store.snapshot().nodes.ids())
            answer = await call_join(cluster, manager, join_request(cluster, request_id))
            peer = peer_from_certificate(answer.certificate_pem)
            assert (peer.name, peer.role, answer.role) == (answer.node_id, Role.WORKER, WORKER)
            assert answer.node_id not in known


async def test_a_repeated_join_returns_no_certificate_of_a_role_that_the_token_does_not_stand_for() -> None:
    async with running() as (cluster, manager):
        request = join_request(cluster, "r1")
        node_id = (await call_join(cluster, manager, request)).node_id
        node = with_role(cluster.store.snapshot().nodes[node_id], MANAGER)
        await cluster.transactions.commit([Update(node)])
        with pytest.raises(grpc.aio.AioRpcError, match="its role has changed; join again"):
            await call_join(cluster, manager, request)


async def test_hosts_that_join_at_once_get_different_numbers(tmp_path: Path) -> None:
    async with running() as (cluster, manager):
        await asyncio.gather(
            *(
                joining(manager, cluster.token(), tmp_path, request_id=f"r{number}", host=f"h{number}")
                for number in range(8)
            )
        )
        assert sorted(node.number for node in cluster.store.snapshot().nodes) == list(range(1, 10))


@pytest.mark.slow
async def test_hosts_may_join_faster_than_the_log_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as (cluster, manager):
        propose = cluster.log.propose

        async def slowly(command: bytes, *, timeout: float) -> Any:
            await asyncio.sleep(0.05)
            return await propose(command, timeout=timeout)

        monkeypatch.setattr(cluster.log, "propose", slowly)
        await asyncio.gather(*(call_join(cluster, manager, join_request(cluster, f"r{n}")) for n in range(30)))
        assert len(cluster.store.snapshot().nodes) == 31


@pytest.mark.slow
async def test_a_host_waits_for_a_busy_manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Of 200 hosts that were set up together, half were refused and stayed outside."""
    refusals = [Busy("too many calls")] * 3  # as many as a host's attempts with an unreachable manager

    async def admit(*_: object) -> None:
        if refusals:
            raise refusals.pop()

    monkeypatch.setattr(EnrolmentService, "admit", admit)
    async with running() as (cluster, manager):
        joined = await joining(manager, cluster.token(), tmp_path)
        assert joined.node_id in cluster.store.snapshot().nodes.ids()
        assert not refusals


async def test_a_token_of_another_cluster_is_noticed_before_the_secret_is_shown(tmp_path: Path) -> None:
    async with running() as (_, manager), running("c2") as (other, _):
        with pytest.raises(Unauthenticated, match="belongs to another cluster than the join token"):
            await joining(manager, other.token(), tmp_path)
        assert not TlsFiles(tmp_path / "host2").are_stored()


async def test_a_rotated_token_is_refused(tmp_path: Path) -> None:
    async with running() as (cluster, manager):
        token = cluster.token()
        current = cluster.store.snapshot().cluster
        assert current is not None
        rotated = copy_of(current)
        rotated.join_secrets.worker = new_secret()
        await cluster.transactions.commit([Update(rotated)])
        with pytest.raises(Unauthenticated, match=r"not valid, probably because it was rotated"):
            await joining(manager, token, tmp_path)
        assert len(cluster.store.snapshot().nodes) == 1


async def test_a_malformed_token_goes_nowhere(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="malformed"):
        await joining("127.0.0.1:1", "SWMTKN-1-x", tmp_path)


@pytest.mark.slow
async def test_an_address_without_a_manager_says_so(tmp_path: Path) -> None:
    async with running() as (cluster, _):
        server = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0)
        async with server:
            port = server.sockets[0].getsockname()[1]
            with pytest.raises(Unavailable, match=f"127.0.0.1:{port}"):
                await joining(f"127.0.0.1:{port}", cluster.token(), tmp_path)
        with pytest.raises(Unavailable, match="is not reachable"):
            await joining(f"127.0.0.1:{port}", cluster.token(), tmp_path)


async def test_addresses_are_tried_in_order(tmp_path: Path) -> None:
    async with running() as (cluster, manager):
        joined = await join(
            cluster.token(),
            ["127.0.0.1:1", manager.address],
            files=TlsFiles(tmp_path),
            hostname="host2",
            advertise_address="10.1.0.2",
            request_id="r1",
        )
        assert joined.node_id in cluster.store.snapshot().nodes


async def test_a_malformed_request_leaves_no_half_made_node(tmp_path: Path) -> None:
    async with running() as (cluster, manager):
        with pytest.raises(InvalidArgument, match="not an address"):
            await join(
                cluster.token(),
                [manager.address],
                files=TlsFiles(tmp_path),
                hostname="host2",
                advertise_address="host:port",
                request_id="r1",
            )
        assert len(cluster.store.snapshot().nodes) == 1


@pytest.mark.parametrize(
    ("field", "value", "sentence"),
    [
        ("request_id", "", "request_id: give a unique id"),
        ("hostname", "", "hostname: '' must be 1 to 253 printable characters; rename the host"),
        ("hostname", "a\x1b[2J", r"hostname: 'a\\x1b\[2J' must be 1 to 253"),
        ("hostname", "h" * 254, "hostname: 'h{253}' must be 1 to 253"),
        ("address", "host2:2378", "address: 'host2' is no IP address .* correct --advertise-addr"),
        ("data_path_address", "fe80::1%eth0", "--data-path-addr: 'fe80::1%eth0' is no IP address that other nodes"),
        ("availability", 99, "availability: say active, pause or drain"),
    ],
    ids=lambda value: str(value)[:20],
)
async def test_a_wrong_field_is_named_and_makes_no_node(field: str, value: object, sentence: str) -> None:
    async with running() as (cluster, manager):
        request, before = join_request(cluster, "r1"), cluster.store.snapshot().index
        setattr(request, field, value)
        with pytest.raises(grpc.aio.AioRpcError, match=sentence):
            await call_join(cluster, manager, request)
        assert cluster.store.snapshot().index == before


async def test_a_host_that_joins_before_the_first_transaction_is_told_to_repeat() -> None:
    cluster = Cluster("c1")
    service = EnrolmentService(
        cluster.store, cluster.transactions, clock=SystemClock(), ids=cluster.ids, is_current=lambda: True
    )
    with pytest.raises(FailedPrecondition, match="just being set up; repeat in a moment"):
        await service.Join(enrolment_pb2.JoinRequest(), None)


def test_a_manager_that_stays_silent_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_chain, "CONNECT_TIMEOUT", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        host, port = silent.getsockname()
        with pytest.raises(Unavailable, match=f"manager {host}:{port} did not answer within 0.01 s"):
            shown_chain(host, port)


async def test_a_host_that_others_could_not_reach_makes_no_node(tmp_path: Path) -> None:
    async with running() as (cluster, manager):
        mine = types_pb2.Network(id="n", spec=types_pb2.NetworkSpec(name="mine"), subnet="10.1.0.0/24")
        await cluster.transactions.commit([Create(mine)])
        with pytest.raises(FailedPrecondition, match='the subnet of network "mine"'):
            await joining(manager, cluster.token(), tmp_path)
        assert len(cluster.store.snapshot().nodes) == 1


async def test_a_follower_hands_a_join_and_a_renewal_to_the_leader(tmp_path: Path) -> None:
    async with running() as (cluster, _), AsyncExitStack() as stack:
        cluster.log.members["m2"] = Member("m2", "")
        await cluster.transactions.commit([Create(types_pb2.Node(id="m2", number=99, role=MANAGER))])
        follower = Manager(cluster, "m2", leads=False)
        await follower.start()
        stack.push_async_callback(follower.stop)
        joined = await joining(follower, cluster.token(), tmp_path)
        files = TlsFiles(tmp_path / "host2")
        before = files.read()
        peer = await renewal(files, cluster.addresses["m2"]).renew()
        assert (peer.name, peer.role) == (joined.node_id, Role.WORKER)
        assert files.read().key != before.key


async def test_a_follower_turns_a_wrong_secret_away_by_itself(tmp_path: Path) -> None:
    """Strangers could make any manager call the leader."""
    async with running() as (cluster, leader):
        follower = Manager(cluster, "m2", leads=False)
        await follower.start()
        await leader.stop()
        try:
            with pytest.raises(Unauthenticated, match="not valid"):
                await joining(follower, join_token(cluster.authority.certificate_pem, new_secret()), tmp_path)
        finally:
            await follower.stop()


async def test_a_manager_that_is_catching_up_leaves_the_secret_to_the_leader() -> None:
    """It refused a token that was newer than its own state, and the host gave up."""
    cluster = Cluster("c1")
    await cluster.begin()
    behind = EnrolmentService(
        cluster.store, cluster.transactions, clock=SystemClock(), ids=cluster.ids, is_current=lambda: False
    )
    await behind.admit(enrolment_pb2.JoinRequest(secret=new_secret()))


async def test_a_node_that_renews_all_the_time_is_slowed_down(tmp_path: Path) -> None:
    """Each renewal costs the leader a signature."""
    async with running() as (cluster, manager):
        for host in ("flood", "other"):
            await joining(manager, cluster.token(), tmp_path, request_id=host, host=host)
        flood, other = (renewal(TlsFiles(tmp_path / host), cluster.addresses["m1"]) for host in ("flood", "other"))
        for _ in range(enrolment_module.RENEWALS[1]):
            await flood.renew()
        with pytest.raises(ResourceExhausted, match="renews its certificate too often"):
            await flood.renew()
        await other.renew()


def renewal(files: TlsFiles, *addresses: str) -> Renewal:
    async def ignore(peer: Peer) -> None: ...

    return Renewal(files, lambda: addresses, clock=SystemClock(), rng=random.Random(1), on_renewed=ignore)


async def want_role(cluster: Cluster, node_id: str, role: types_pb2.NodeRole.ValueType) -> None:
    node = copy_of(cluster.store.snapshot().nodes[node_id])
    node.spec.desired_role = role
    await cluster.transactions.commit([Update(node)])


async def test_promotion_and_demotion_travel_in_the_certificate(tmp_path: Path) -> None:
    async with running() as (cluster, manager):
        joined = await joining(manager, cluster.token(), tmp_path)
        files = TlsFiles(tmp_path / "host2")
        await want_role(cluster, joined.node_id, MANAGER)
        assert (await renewal(files, cluster.addresses["m1"]).renew()).role is Role.MANAGER
        node = cluster.store.snapshot().nodes[joined.node_id]
        assert (node.role, node.manager.address) == (MANAGER, "10.1.0.2:2378")
        await want_role(cluster, joined.node_id, WORKER)
        assert (await renewal(files, cluster.addresses["m1"]).renew()).role is Role.MANAGER  # still in the log
        await cluster.transactions.commit([Update(with_role(cluster.store.snapshot().nodes[joined.node_id], WORKER))])
        assert (await renewal(files, cluster.addresses["m1"]).renew()).role is Role.WORKER
        await want_role(cluster, joined.node_id, MANAGER)
        assert (await renewal(files, cluster.addresses["m1"]).renew()).role is Role.MANAGER


@pytest.mark.slow
async def test_a_manager_that_is_demoted_while_it_locks_its_keys_can_be_promoted_again(tmp_path: Path) -> None:
    """This server does not look up current roles, as if it had admitted the call just before the demotion."""
    async with running() as (cluster, manager):
        joined = await joining(manager, cluster.token(), tmp_path)
        files, address = TlsFiles(tmp_path / "host2"), cluster.addresses["m1"]
        await want_role(cluster, joined.node_id, MANAGER)
        await renewal(files, address).renew()
        await want_role(cluster, joined.node_id, WORKER)
        await cluster.transactions.commit([Update(with_role(cluster.store.snapshot().nodes[joined.node_id], WORKER))])
        with pytest.raises(PermissionDenied, match="is not a manager"):
            await renew_at(address, files.read(), new_key_and_request("agent").csr_pem, for_agent=True)
        assert (await renewal(files, address).renew()).role is Role.WORKER
        await want_role(cluster, joined.node_id, MANAGER)
        assert (await renewal(files, address).renew()).role is Role.MANAGER


async def test_a_removed_node_gets_no_certificate(tmp_path: Path) -> None:
    async with running() as (cluster, manager):
        joined = await joining(manager, cluster.token(), tmp_path)
        await cluster.transactions.commit([Remove(kinds.NODE, joined.node_id)])
        renewing = renewal(TlsFiles(tmp_path / "host2"), cluster.addresses["m1"])
        with pytest.raises(Unauthenticated, match="was removed from the swarm"):
            await renewing.renew()
        renewing.request()
        with pytest.raises(Unauthenticated):
            await asyncio.wait_for(renewing.run(), TIMEOUT)
        assert isinstance(renewing.failed, Unauthenticated)


# ------------------------------------------------------------------------------------------------- the schedule, pure


def test_renewal_is_due_around_half_of_the_life() -> None:
    peer = Peer("n", Role.WORKER, "c", expires_at=1100.0, issued_at=100.0)
    assert renewal_time(peer, 0.0) == 550.0
    assert renewal_time(peer, 0.5) == 600.0
    assert renewal_time(peer, 0.999) < 650.0


class _Calls:
    """Stands for the managers: refuses as scripted, then signs."""

    def __init__(self, authority: RootAuthority, *failures: SwarmError) -> None:
        self.authority = authority
        self.failures = list(failures)
        self.asked: list[str] = []

    async def __call__(self, address: str, tls: TlsMaterial, csr_pem: bytes) -> enrolment_pb2.RenewResponse:
        self.asked.append(address)
        if self.failures:
            raise self.failures.pop(0)
        chain = self.authority.issue_node_certificate(csr_pem, tls.peer.name, WORKER, now=time.time(), validity=3600)
        return enrolment_pb2.RenewResponse(certificate_pem=chain, ca_pem=self.authority.certificate_pem, role=WORKER)


def member_files(authority: RootAuthority, directory: Path) -> TlsFiles:
    keys = new_key_and_request("n1")
    files = TlsFiles(directory)
    chain = authority.issue_node_certificate(keys.csr_pem, "n1", WORKER, now=time.time(), validity=3600)
    files.write(keys.key_pem, chain, authority.certificate_pem)
    return files


async def test_the_loop_renews_when_asked_and_tries_the_next_manager(tmp_path: Path) -> None:
    authority = RootAuthority.create("c1", time.time())
    files = member_files(authority, tmp_path)
    calls = _Calls(authority, Unavailable("down"))
    renewed: asyncio.Queue[Peer] = asyncio.Queue()
    clock = ManualClock(time.time())
    loop = Renewal(files, lambda: ["a:1", "b:1"], clock=clock, rng=random.Random(1), on_renewed=renewed.put, call=calls)
    before = files.read()
    async with asyncio.TaskGroup() as group:
        running_loop = group.create_task(loop.run())
        loop.request()
        await asyncio.wait_for(renewed.get(), TIMEOUT)
        running_loop.cancel()
    assert calls.asked == ["a:1", "b:1"]
    assert files.read().certificate != before.certificate
    assert loop.failed is None


@pytest.mark.parametrize("unreadable", [False, True])
async def test_the_loop_outlives_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, unreadable: bool) -> None:
    """The node daemon ended, with all its tasks' services, because its certificate could not be written for a moment."""
    authority = RootAuthority.create("c1", time.time())
    files = member_files(authority, tmp_path)
    clock = ManualClock(time.time())
    renewed: asyncio.Queue[Peer] = asyncio.Queue()
    loop = Renewal(
        files,
        lambda: ["a:1"],
        clock=clock,
        rng=random.Random(1),
        on_renewed=renewed.put,
        call=_Calls(authority),
        longest_sleep=0.01,
    )
    failures = [OSError(errno.ENOSPC, "No space left on device")]
    make_directory, read_bytes = tempfile.mkdtemp, Path.read_bytes

    def full(**options: Any) -> str:
        if failures and not unreadable:
            raise failures.pop()
        return make_directory(**options)

    def short_of_descriptors(path: Path) -> bytes:
        if failures and unreadable:
            failures.pop()
            raise OSError(errno.EMFILE, "Too many open files")
        return read_bytes(path)

    monkeypatch.setattr(tempfile, "mkdtemp", full)
    monkeypatch.setattr(Path, "read_bytes", short_of_descriptors)
    async with asyncio.TaskGroup() as group:
        running_loop = group.create_task(loop.run())
        loop.request()
        if not unreadable:
            await until(lambda: loop.failed is not None)
            assert isinstance(loop.failed, ResourceExhausted)
            clock.advance(60)
        await asyncio.wait_for(renewed.get(), TIMEOUT)
        running_loop.cancel()
    assert not failures and loop.failed is None


async def test_requests_that_follow_a_renewal_wait_a_little(tmp_path: Path) -> None:
    """A manager that is to be a worker asks again and again, until it has left the log."""
    authority = RootAuthority.create("c1", time.time())
    calls = _Calls(authority)
    clock = ManualClock(time.time())
    renewed: asyncio.Queue[Peer] = asyncio.Queue()
    loop = Renewal(
        member_files(authority, tmp_path),
        lambda: ["a:1"],
        clock=clock,
        rng=random.Random(1),
        on_renewed=renewed.put,
        call=calls,
        longest_sleep=0.01,
    )
    async with asyncio.TaskGroup() as group:
        running_loop = group.create_task(loop.run())
        loop.request()
        await asyncio.wait_for(renewed.get(), TIMEOUT)
        loop.request()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(renewed.get(), 0.1)
        clock.advance(renewal_module.REQUEST_INTERVAL)
        await asyncio.wait_for(renewed.get(), TIMEOUT)
        running_loop.cancel()
    assert len(calls.asked) == 2


async def test_the_loop_renews_when_it_is_time(tmp_path: Path) -> None:
    authority = RootAuthority.create("c1", time.time())
    renewed: asyncio.Queue[Peer] = asyncio.Queue()
    clock = ManualClock(time.time() + 2400)  # two thirds of the hour have gone
    loop = Renewal(
        member_files(authority, tmp_path),
        lambda: ["a:1"],
        clock=clock,
        rng=random.Random(1),
        on_renewed=renewed.put,
        call=_Calls(authority),
    )
    async with asyncio.TaskGroup() as group:
        running_loop = group.create_task(loop.run())
        await asyncio.wait_for(renewed.get(), TIMEOUT)
        running_loop.cancel()


@pytest.mark.virtual_time
async def test_a_host_whose_clock_is_far_ahead_does_not_renew_again_and_again(tmp_path: Path) -> None:
    authority = RootAuthority.create("c1", time.time())
    calls, clock = _Calls(authority), ManualClock(time.time() + 86400)
    files, renewed = member_files(authority, tmp_path), asyncio.Queue[Peer](5)
    loop = Renewal(files, lambda: ["a:1"], clock=clock, rng=random.Random(1), on_renewed=renewed.put, call=calls)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(loop.run(), 60)
    assert len(calls.asked) == 1


async def test_a_certificate_of_another_ca_is_not_taken(tmp_path: Path) -> None:
    authority = RootAuthority.create("c1", time.time())
    files = member_files(authority, tmp_path)
    before = files.read()
    loop = Renewal(
        files,
        lambda: ["a:1"],
        clock=SystemClock(),
        rng=random.Random(1),
        on_renewed=asyncio.Queue[Peer]().put,
        call=_Calls(RootAuthority.create("c1", time.time())),
    )
    with pytest.raises(InternalError, match="another CA"):
        await loop.renew()
    assert files.read() == before


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("h", "h:2377"),
        ("h:1", "h:1"),
        ("10.0.0.1", "10.0.0.1:2377"),
        ("fd00::1", "[fd00::1]:2377"),
        ("[fd00::1]", "[fd00::1]:2377"),
        ("[fd00::1]:5", "[fd00::1]:5"),
    ],
)
def test_addresses_get_the_default_port(text: str, expected: str) -> None:
    assert with_default_port(text) == expected


@pytest.mark.parametrize("level", [0, OLDEST - 1])
async def test_a_host_with_an_old_version_cannot_join(level: int) -> None:
    async with running() as (cluster, manager):
        request, before = join_request(cluster, "r1"), len(cluster.store.snapshot().nodes)
        request.feature_level = level
        with pytest.raises(grpc.aio.AioRpcError, match=f"runs a version below feature level {OLDEST}") as refused:
            await call_join(cluster, manager, request)
        assert refused.value.code() == grpc.StatusCode.FAILED_PRECONDITION
        assert len(cluster.store.snapshot().nodes) == before

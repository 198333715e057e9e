"""Rotating the CA: at every moment all members accept one another, until the former CA is dropped."""

import asyncio
import datetime
import random
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import product
from unittest.mock import DEFAULT, AsyncMock

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from swarm.basics.errors import CertificateOutdated, FailedPrecondition, InvalidArgument, Unauthenticated, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.identity.keys import check_issued, ders_of, new_key_and_request, pem_of
from swarm.identity.peers import Role, TlsMaterial, check_authority
from swarm.identity.tokens import new_secret, parse_token
from swarm.rpc.channels import open_channel
from swarm.rpc.servers import RpcServer
from swarm.v1 import control_pb2, types_pb2
from swarm.v1.control_pb2_grpc import ControlServicer, ControlStub, add_ControlServicer_to_server

from orchestrator.core.identity import rotation
from orchestrator.core.identity.authority import RootAuthority, create_successor, join_token, key_pem
from orchestrator.core.identity.membership import bootstrap_changes, new_node
from orchestrator.core.identity.rotation import check_may_rotate, end_rotation_if_due, is_rotating, progress
from orchestrator.core.store import Create, Snapshot, Update, copy_of
from tests.support.clock import ManualClock
from tests.support.managers.api import Api
from tests.support.waiting import until

NOW = time.time()
DAY = 86400.0
MANAGER, WORKER = types_pb2.NODE_ROLE_MANAGER, types_pb2.NODE_ROLE_WORKER
SECRET = partial(new_secret, random.Random(5))


def own_ca(
    name: str = "Example Inc.",
    *,
    ca: bool = True,
    days: int = 3650,
    has_usage: bool = True,
    age: int = 3600,
    bits: int = 2048,
) -> tuple[bytes, bytes]:
    """Certificate and key of a user's own CA: RSA, and with a subject of another form than ours."""
    key = rsa.generate_private_key(65537, bits)
    subject = x509.Name(
        [x509.NameAttribute(x509.NameOID.COUNTRY_NAME, "DE"), x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, name)]
    )
    begin = datetime.datetime.fromtimestamp(int(NOW) - age, datetime.UTC)
    usage = dict.fromkeys(
        ("digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement",
         "encipher_only", "decipher_only"), False,
    )  # fmt: skip
    builder = (
        x509.CertificateBuilder(
            subject, subject, key.public_key(), x509.random_serial_number(), begin, begin + datetime.timedelta(days)
        )
        .add_extension(x509.BasicConstraints(ca, 0 if ca else None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(b"chosen by hand"), critical=False)
    )
    if has_usage:  # `openssl req -x509` leaves it out
        builder = builder.add_extension(x509.KeyUsage(key_cert_sign=True, crl_sign=True, **usage), critical=True)
    certificate = builder.sign(key, hashes.SHA256())
    encoding = serialization.Encoding.PEM
    private = key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return certificate.public_bytes(encoding), private


def node_of(authority: RootAuthority, name: str = "m1") -> TlsMaterial:
    keys = new_key_and_request(name)
    chain = authority.issue_node_certificate(keys.csr_pem, name, MANAGER, now=time.time())
    check_issued(keys.key_pem, chain, authority.certificate_pem)
    return TlsMaterial(keys.key_pem, chain, authority.certificate_pem)


class _Control(ControlServicer):
    async def GetInfo(self, request: object, context: object) -> control_pb2.GetInfoResponse:
        return control_pb2.GetInfoResponse()


async def accepts(server: TlsMaterial, client: TlsMaterial) -> bool:
    serving = RpcServer()
    add_ControlServicer_to_server(_Control(), serving.server)
    port = serving.listen_tls("127.0.0.1:0", lambda: server)
    await serving.start()
    try:
        async with open_channel(f"127.0.0.1:{port}", client, "swarm-manager") as channel:
            await ControlStub(channel).GetInfo(control_pb2.GetInfoRequest(), timeout=20)
            return True
    except grpc.aio.AioRpcError as error:
        assert error.code() is grpc.StatusCode.UNAVAILABLE  # the handshake failed
        return False
    finally:
        await serving.stop(0)


@pytest.mark.parametrize("own", [lambda: (b"", b""), own_ca], ids=["a new CA", "the user's own CA"])
async def test_members_accept_one_another_at_every_step(own: Callable[[], tuple[bytes, bytes]]) -> None:
    former = RootAuthority.create("cluster1", NOW)
    during = create_successor(former, *own(), NOW)
    state = during.state()
    after = RootAuthority("cluster1", pem_of(ders_of(state.certificate_pem)[0]), state.private_key_pem)
    not_yet, renewed, dropped = node_of(former), node_of(during), node_of(after)
    assert renewed.peer.cluster_id == "cluster1"
    for server, client in product((not_yet, renewed), repeat=2):
        assert await accepts(server, client)
    for server, client in product((renewed, dropped), repeat=2):
        assert await accepts(server, client)
    assert not await accepts(dropped, not_yet)
    assert not await accepts(not_yet, dropped)


def test_a_generated_ca_succeeds_the_users_own() -> None:
    own = RootAuthority("c", *own_ca())
    node_of(create_successor(own, b"", b"", NOW))
    with pytest.raises(InvalidArgument, match="rotate once without --ca-cert"):
        create_successor(own, *own_ca("Another Inc."), NOW)


def test_what_is_no_ca_is_refused() -> None:
    former = RootAuthority.create("c", NOW)
    (certificate, key), (_, other) = own_ca(), own_ca()
    for pems, sentence in (
        ((certificate, other), "certificate and its private key"),
        ((certificate, b"x"), "certificate and its private key"),
        ((certificate, key_pem(ed25519.Ed25519PrivateKey.generate())), "must be ECDSA or RSA"),
        ((certificate * 2, key), "a single certificate"),
        (own_ca(ca=False), "not that of a CA"),
        (own_ca(has_usage=False), r"not that of a CA: .*key usage \(certificate signing\)"),
        (own_ca(days=100), "expires within a year"),
        (own_ca(age=-3600), "is not valid before"),
        (own_ca(bits=1024), "has only 1024 bits"),
    ):
        with pytest.raises(InvalidArgument, match=sentence):
            create_successor(former, *pems, NOW)


# ------------------------------------------------------------------------------------------------------- the leader's part


@pytest.fixture(scope="module")
def former() -> RootAuthority:
    return RootAuthority.create("c1", NOW)


@pytest.fixture
def begun(former: RootAuthority) -> Snapshot:
    """Two nodes with certificates of the former CA, and a rotation that has just begun."""
    changes = bootstrap_changes(
        types_pb2.ClusterSpec(), cluster_id="c1", authority=former, node_id="m1", hostname="host1", address="10.1.0.1",
        availability=types_pb2.AVAILABILITY_ACTIVE, ids=iter(("n1", "n2")).__next__,
    )  # fmt: skip
    worker = new_node(
        node_id="w1", number=2, role=WORKER, hostname="host2", address="10.1.0.2",
        availability=types_pb2.AVAILABILITY_ACTIVE,
    )  # fmt: skip
    snapshot = Snapshot().with_changes([*changes, Create(worker)])
    assert snapshot.cluster is not None
    cluster = copy_of(snapshot.cluster)
    cluster.certificates.add(serial="01", name="ann").issued_at.FromSeconds(int(NOW) - 100)
    cluster.ca.CopyFrom(create_successor(former, b"", b"", NOW).state())
    cluster.ca.rotated_at.FromSeconds(int(NOW))
    cluster.certificates.add(serial="02", name="ann").issued_at.FromSeconds(int(NOW) + 100)
    return snapshot.with_changes([Update(cluster)])


def renew(snapshot: Snapshot, node_id: str) -> Snapshot:
    assert snapshot.cluster is not None
    node = copy_of(snapshot.nodes[node_id])
    node.description.certificate_authority = node_of(RootAuthority.from_cluster(snapshot.cluster)).peer.authority
    return snapshot.with_changes([Update(node)])


def test_the_former_ca_is_dropped_when_all_nodes_have_renewed(begun: Snapshot, former: RootAuthority) -> None:
    one = renew(begun, "m1")
    waiting = progress(one)
    assert waiting is not None
    assert (waiting.nodes, waiting.renewed, list(waiting.waiting_for)) == (2, 1, ["host2"])
    assert end_rotation_if_due(one, NOW, SECRET).changes == ()
    with pytest.raises(FailedPrecondition, match="1 of 2 nodes have renewed their certificates; wait for host2"):
        check_may_rotate(one)
    both = renew(one, "w1")
    ended = both.with_changes(end_rotation_if_due(both, NOW, SECRET).changes)
    assert ended.cluster is not None and begun.cluster is not None
    assert not is_rotating(ended.cluster) and progress(ended) is None
    assert begun.cluster.ca.certificate_pem == ended.cluster.ca.certificate_pem + former.certificate_pem
    assert [each.serial for each in ended.cluster.certificates] == ["02"]
    assert end_rotation_if_due(ended, NOW, SECRET).changes == ()
    check_may_rotate(ended)


def test_a_node_that_is_down_can_come_back_until_its_certificate_has_expired(begun: Snapshot) -> None:
    one = renew(begun, "m1")
    decision = end_rotation_if_due(one, NOW + 89 * DAY, SECRET)
    assert decision.changes == ()
    assert decision.wake_at == pytest.approx(NOW + 90 * DAY, abs=2)
    assert end_rotation_if_due(one, NOW + 90 * DAY + 1, SECRET).changes


def test_join_tokens_name_the_ca_that_all_members_trust(begun: Snapshot, former: RootAuthority) -> None:
    assert begun.cluster is not None
    before = join_token(former.certificate_pem, begun.cluster.join_secrets.worker)
    assert join_token(begun.cluster.ca.certificate_pem, begun.cluster.join_secrets.worker) == before
    both = renew(renew(begun, "m1"), "w1")
    ended = both.with_changes(end_rotation_if_due(both, NOW, SECRET).changes).cluster
    assert ended is not None
    old, new = parse_token(before), parse_token(join_token(ended.ca.certificate_pem, ended.join_secrets.worker))
    assert old.digest != new.digest and old.secret != new.secret


def test_open_connections_of_the_former_ca_end_with_it(begun: Snapshot, former: RootAuthority) -> None:
    """An attacker who stole the former CA's key could keep a connection open for ever."""
    old = node_of(former).peer
    later = old.issued_at + 3600
    check_authority(begun.cluster, old, later)
    both = renew(renew(begun, "m1"), "w1")
    ended = both.with_changes(end_rotation_if_due(both, NOW, SECRET).changes)
    with pytest.raises(Unauthenticated, match="signed by a CA that the swarm has replaced"):
        check_authority(ended.cluster, old, later)
    with pytest.raises(CertificateOutdated, match="replaced its CA"):  # on this error, the client renews by itself
        check_authority(ended.cluster, replace(old, role=Role.USER, session="s1"), later)
    assert ended.cluster is not None
    check_authority(ended.cluster, node_of(RootAuthority.from_cluster(ended.cluster)).peer, later)
    assert old.role is Role.MANAGER


async def test_the_leader_ends_the_rotation_after_a_failed_write(
    begun: Snapshot, monkeypatch: pytest.MonkeyPatch
) -> None:
    api = await Api().start()
    cluster = copy_of(api.snapshot.cluster)
    cluster.ca.CopyFrom(begun.cluster.ca)
    await api.transactions.commit([Update(cluster)])
    commit = AsyncMock(wraps=api.transactions.commit, side_effect=[Unavailable("no quorum"), DEFAULT])
    monkeypatch.setattr(api.transactions, "commit", commit)
    monkeypatch.setattr(rotation, "RETRY", 0)
    keeper = rotation.RotationFinisher(
        api.store, api.transactions, clock=ManualClock(NOW + 91 * DAY), new_secret=SECRET
    )
    keeping = asyncio.create_task(keeper.run())
    await until(lambda: keeping.done() or not is_rotating(api.snapshot.cluster))
    assert not keeping.done() and commit.await_count == 2
    await cancel_and_wait(keeping)

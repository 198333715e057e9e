"""The list of users's and servers' certificates, and what revoking one does."""

import asyncio

import pytest
from swarm.basics.errors import InvalidArgument, NotFound, ResourceExhausted, Unauthenticated
from swarm.identity.peers import LOCAL_PEER, Role, TlsMaterial, check_not_revoked
from swarm.v1 import types_pb2

from orchestrator.core.identity import certificates
from orchestrator.core.identity.certificates import (
    UnlistedCertificateRecorder,
    record_certificate,
    revoke_certificates,
)
from orchestrator.core.store import Create, Store, Transactions
from tests.support.clock import ManualClock
from tests.support.consensus import LocalConsensus
from tests.support.managers.certificates import TestAuthority
from tests.support.waiting import idle

YEAR = 365 * 86400.0


@pytest.fixture(scope="module")
def users() -> dict[str, TlsMaterial]:
    authority = TestAuthority()
    return {name: authority.person(name.strip("+"), Role.ADMIN) for name in ("ann", "ann+", "bob")}


@pytest.fixture
def cluster(users: dict[str, TlsMaterial]) -> types_pb2.Cluster:
    made = types_pb2.Cluster(id="cluster1", lists_all_certificates=True)
    for tls in users.values():
        record_certificate(made, tls.certificate, "admin", tls.peer.issued_at)
    return made


def test_all_certificates_of_a_name_are_revoked_together(
    users: dict[str, TlsMaterial], cluster: types_pb2.Cluster
) -> None:
    now = users["ann"].peer.issued_at + 1
    assert [each.name for each in revoke_certificates(cluster, "ann", now)] == ["ann", "ann"]
    for name in ("ann", "ann+"):
        with pytest.raises(Unauthenticated, match="the certificate of 'ann' was revoked"):
            check_not_revoked(cluster, users[name].peer)
    check_not_revoked(cluster, users["bob"].peer)
    check_not_revoked(cluster, LOCAL_PEER)


def test_one_certificate_is_revoked_by_the_beginning_of_its_serial_number(
    users: dict[str, TlsMaterial], cluster: types_pb2.Cluster
) -> None:
    peer = users["ann"].peer
    revoke_certificates(cluster, peer.serial[:12], peer.issued_at)
    assert [each.HasField("revoked_at") for each in cluster.certificates] == [True, False, False]
    with pytest.raises(NotFound, match='certificate "eve" was not found; `swarmctl cert ls`'):
        revoke_certificates(cluster, "eve", peer.issued_at)
    cluster.certificates[1].serial = peer.serial[:20] + "0" * 20
    with pytest.raises(InvalidArgument, match="ambiguous"):
        revoke_certificates(cluster, peer.serial[:12], peer.issued_at)


def test_the_list_is_bounded_and_forgets_expired_certificates(
    users: dict[str, TlsMaterial], cluster: types_pb2.Cluster
) -> None:
    bob = users["bob"]
    cluster.certificates.extend([cluster.certificates[0]] * (certificates.MAX_CERTIFICATES - len(cluster.certificates)))
    with pytest.raises(ResourceExhausted, match="the swarm has 1000 certificates"):
        record_certificate(cluster, bob.certificate, "admin", bob.peer.issued_at)
    record_certificate(cluster, bob.certificate, "admin", bob.peer.issued_at + YEAR + 10)
    assert [each.name for each in cluster.certificates] == ["bob"]


def test_certificates_of_the_first_release_are_revoked_although_no_list_has_them(
    users: dict[str, TlsMaterial],
) -> None:
    ann, bob = users["ann"].peer, users["bob"].peer
    cluster = types_pb2.Cluster(id="cluster1")
    revoke_certificates(cluster, "ann", ann.issued_at + 1)
    revoke_certificates(cluster, bob.serial, bob.issued_at + 1)
    for peer in (ann, bob):
        with pytest.raises(Unauthenticated, match="was revoked"):
            check_not_revoked(cluster, peer)
    record_certificate(cluster, users["ann+"].certificate, "admin", ann.issued_at + 2)  # a new one for the same person
    check_not_revoked(cluster, users["ann+"].peer)


def test_a_swarm_that_has_listed_every_certificate_refuses_unknown_names(users: dict[str, TlsMaterial]) -> None:
    cluster = types_pb2.Cluster(id="cluster1", lists_all_certificates=True)
    with pytest.raises(NotFound):
        revoke_certificates(cluster, "ann", users["ann"].peer.issued_at)


async def test_a_certificate_of_the_first_release_is_listed_when_it_is_used(
    users: dict[str, TlsMaterial],
) -> None:
    clock, store = ManualClock(users["ann"].peer.issued_at + 5), Store()
    log = LocalConsensus(store, node_id="m1", address="127.0.0.1:2378")
    transactions = Transactions(log, store, proposer="m1", clock=clock)
    await transactions.commit([Create(types_pb2.Cluster(id="cluster1"))])
    unlisted = UnlistedCertificateRecorder(store, transactions, clock=clock)
    working = asyncio.create_task(unlisted.run())
    for name in ("ann", "bob", "ann"):
        unlisted.notice(users[name].peer)
    unlisted.notice(LOCAL_PEER)
    await idle()
    listed = store.snapshot().cluster.certificates
    assert [(each.name, each.role, each.serial) for each in listed] == [
        (name, "admin", users[name].peer.serial) for name in ("ann", "bob")
    ]
    working.cancel()

"""A host with an expired certificate gets its identity back only with a token, or from its own manager's log."""

import io
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from swarm.audit.calls import AuditedCall
from swarm.basics.clock import timestamp
from swarm.basics.errors import PermissionDenied, SwarmError, Unauthenticated
from swarm.enrolment.rejoining import redate, rejoin
from swarm.enrolment.renewal import renewal_time
from swarm.identity.keys import check_issued, new_key_and_request
from swarm.identity.peers import Peer, Role, TlsFiles
from swarm.identity.tokens import new_secret
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.enrolment_pb2 import RejoinRequest, RenewRequest
from swarm.v1.types_pb2 import NODE_CAUSE_UNFIT, NODE_STATE_DOWN, NODE_STATE_READY, Node

from orchestrator.core.consensus import Member
from orchestrator.core.identity import enrolment
from orchestrator.core.identity.authority import DAY, RootAuthority, Subject, join_token
from orchestrator.core.identity.rejoins import authorize_rejoin
from orchestrator.core.identity.revocation import is_revoked
from orchestrator.core.raft import membership, recovery
from orchestrator.core.store import Remove, Update, copy_of, kinds
from orchestrator.features.findings import all_findings
from orchestrator.manager import rejoining
from orchestrator.manager.clocks.certificate import needs_earlier_date, sign_again
from orchestrator.manager.options import ManagerPaths, OfflineOptions
from tests.support.clock import ManualClock
from tests.support.managers.certificates import MANAGER, WORKER
from tests.support.managers.enrolment import Cluster, joining, running
from tests.support.snapshots.findings import NOW, managers, node, swarm, three


@dataclass
class Host:
    cluster: Cluster
    address: str
    node_id: str
    files: TlsFiles

    def expire(self, name: str, role: Role, authority: RootAuthority | None = None, days: int = -400) -> None:
        """Gives it a certificate that was issued so many `days` from now."""
        keys, authority = new_key_and_request("host"), authority or self.cluster.authority
        chain = authority.issue(keys.csr_pem, Subject(name, role), now=time.time() + days * DAY, validity=90 * DAY)
        self.files.write(keys.key_pem, chain, authority.certificate_pem)

    async def change(self, node_id: str, **fields: object) -> None:
        changed = copy_of(self.cluster.store.snapshot().nodes[node_id])
        changed.MergeFrom(Node(**fields))
        await self.cluster.transactions.commit([Update(changed)])

    async def rejoins(self, token: str) -> Peer:
        assert await rejoin(token, [self.address], self.files) == ["10.1.0.1:2378"]
        assert self.files.read().peer.expires_at > time.time()
        return self.files.read().peer

    async def is_refused(self, token: str, error: type[SwarmError], text: str) -> None:
        before = self.files.read()
        with pytest.raises(error, match=text):
            await self.rejoins(token)
        assert self.files.read() == before


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[Host]:
    """A worker whose certificate has expired."""
    async with running() as (cluster, manager):
        joined = await joining(manager, cluster.token(), tmp_path, host="certificates")
        made = Host(cluster, manager.address, joined.node_id, TlsFiles(tmp_path / "certificates"))
        made.expire(joined.node_id, Role.WORKER)
        yield made


async def test_a_worker_needs_the_current_token_and_keeps_its_node(host: Host) -> None:
    await host.is_refused(join_token(host.cluster.authority.certificate_pem, new_secret()), Unauthenticated, "rotated")
    peer = await host.rejoins(host.cluster.token())
    assert (peer.name, peer.role, len(host.cluster.store.snapshot().nodes)) == (host.node_id, Role.WORKER, 2)


@pytest.mark.parametrize("status", [{"state": NODE_STATE_READY}, {"state": NODE_STATE_DOWN, "cause": NODE_CAUSE_UNFIT}])
async def test_no_token_gets_the_identity_of_a_node_that_is_alive(host: Host, status: dict[str, int]) -> None:
    await host.change(host.node_id, status=status)
    for role in (WORKER, MANAGER):
        await host.is_refused(host.cluster.token(role), PermissionDenied, "is alive")
    # The whole swarm was off, and the new leader has not yet found the node down.
    await host.change(
        host.node_id, description={"certificate_expires_at": timestamp(host.files.read().peer.expires_at)}
    )
    await host.rejoins(host.cluster.token())


async def test_a_locked_manager_rejoins_beside_its_agent_unless_it_votes(host: Host) -> None:
    await host.change("m1", status={"state": NODE_STATE_READY}, manager={"has_own_certificate": True})
    host.expire("m1", Role.MANAGER)
    request = RejoinRequest(certificate_pem=host.files.read().certificate)
    with pytest.raises(PermissionDenied, match="is alive"):
        authorize_rejoin(host.cluster.store.snapshot(), request, MANAGER, ["m1"], time.time())
    assert (await host.rejoins(host.cluster.token(MANAGER))).role is Role.MANAGER


async def test_a_rejoin_is_in_the_audit_log_before_the_host_has_its_certificate(host: Host) -> None:
    cluster = copy_of(host.cluster.store.snapshot().cluster)
    await host.cluster.transactions.commit([Update(cluster)])
    host.expire("m1", Role.MANAGER, RootAuthority.create("other", time.time()))
    await host.rejoins(host.cluster.token(MANAGER))
    record = AuditRecord.FromString(host.cluster.store.audit.serialized_records()[-1])
    assert (record.action, record.target, record.actor.origin) == ("node rejoin", "host1", "127.0.0.1")
    assert record.detail == "with the managers' join token"


async def test_a_renewal_is_among_the_records_of_nodes(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(enrolment, "current_peer", lambda: Peer("m1", Role.MANAGER, "c1"))
    service = enrolment.CertificatesService(
        host.cluster.store, host.cluster.transactions, clock=ManualClock(time.time())
    )
    records: list[AuditRecord] = []
    with AuditedCall(record=records.append):
        await service.Renew(RenewRequest(csr_pem=new_key_and_request("m1").csr_pem), None)
    assert [(each.action, each.node) for each in records] == [("node renew", "host1")]


async def test_a_removed_node_stays_out(host: Host) -> None:
    await host.cluster.transactions.commit([Remove(kinds.NODE, host.node_id)])
    for role in (WORKER, MANAGER):
        await host.is_refused(host.cluster.token(role), Unauthenticated, "was removed")


@pytest.mark.parametrize("role", [Role.MANAGER, Role.WORKER])  # the latter with autolock
async def test_a_manager_needs_the_token_of_managers(host: Host, role: Role) -> None:
    host.expire("m1", role)
    await host.is_refused(host.cluster.token(), PermissionDenied, "is a manager")
    assert (await host.rejoins(host.cluster.token(MANAGER))).role is role


async def test_a_demoted_manager_returns_as_a_worker(host: Host) -> None:
    host.expire(host.node_id, Role.MANAGER)
    assert (await host.rejoins(host.cluster.token())).role is Role.WORKER


@pytest.mark.parametrize("flaw", ["former CA", "other key", "renewed since"])
async def test_the_token_of_workers_needs_the_newest_key(host: Host, flaw: str) -> None:
    if flaw == "former CA":
        host.expire(host.node_id, Role.WORKER, RootAuthority.create("c1", time.time()))
    elif flaw == "other key":
        host.files.key.write_bytes(new_key_and_request("other").key_pem)
    else:
        renewed = copy_of(host.cluster.store.snapshot().nodes[host.node_id])
        renewed.description.certificate_expires_at.GetCurrentTime()
        await host.cluster.transactions.commit([Update(renewed)])
    await host.is_refused(host.cluster.token(), PermissionDenied, "cannot prove")
    assert (await host.rejoins(host.cluster.token(MANAGER))).role is Role.WORKER


@pytest.mark.parametrize("name", ["m1", "removed-long-ago"])
async def test_what_a_manager_signs_for_itself_counts_only_while_it_is_a_member(
    host: Host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    paths, member, store, now = ManagerPaths(tmp_path, tmp_path), Member(name, ""), host.cluster.store, time.time()
    recovery.export(tmp_path / "saved", 9, 1, membership.initial_configuration([member]), store.capture())
    paths.raft.mkdir(parents=True)
    recovery.restore(tmp_path / "saved", paths.raft, member, data_key=paths.data_key)
    host.expire(name, Role.MANAGER)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\n")))
    rejoining.rejoin(OfflineOptions("rejoin", paths, "10.1.0.1", name, 2378, False, None), now)
    tls = host.files.read()
    check_issued(tls.key, tls.certificate, host.cluster.authority.certificate_pem)
    assert renewal_time(tls.peer, 1.0) < now < tls.peer.expires_at
    assert is_revoked(store.snapshot(), tls.peer, now) == (name != "m1")


def test_status_names_expired_certificates() -> None:
    alone = replace(managers("m1", "m2", "m3", lost=["m2", "m3"]), has_expired=True)
    assert [each.kind for each in all_findings(swarm(*three()), alone, NOW)] == ["certificate-expired"]
    nodes = [*three(), node("w1")]
    for late in nodes[2:]:
        late.status.state = NODE_STATE_DOWN
        late.description.certificate_expires_at.CopyFrom(timestamp(NOW - 1))
    found = all_findings(swarm(*nodes), managers("m1", "m2", "m3", lost=["m3"]), NOW)
    assert [each.name for each in found if "swarm rejoin" in each.advice] == ["m3", "w1"]


@pytest.mark.parametrize("role", [Role.WORKER, Role.MANAGER])  # the node is a worker in both cases
async def test_a_certificate_from_the_future_is_replaced_without_a_token(host: Host, role: Role) -> None:
    host.expire(host.node_id, role, days=60)
    before = host.files.read().peer
    await redate(host.address, host.files)
    after = host.files.read().peer
    assert before.is_premature(time.time()) and not after.is_premature(time.time())
    assert (after.name, after.role, after.expires_at) == (host.node_id, Role.WORKER, before.expires_at)


@pytest.mark.parametrize("flaw", ["expired", "valid", "another CA", "another key", "no member", "a user"])
async def test_no_other_certificate_is_replaced_without_a_token(
    host: Host, flaw: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(enrolment, "WRONG_SECRET_DELAY", 0)
    host.expire(
        {"no member": "gone", "a user": "m1"}.get(flaw, host.node_id),
        Role.ADMIN if flaw == "a user" else Role.WORKER,
        RootAuthority.create(host.cluster.cluster_id, time.time()) if flaw == "another CA" else None,
        days={"expired": -400, "valid": 0}.get(flaw, 60),
    )
    old = host.files.read()
    key = new_key_and_request("other").key_pem if flaw == "another key" else old.key
    host.files.write(key, old.certificate, host.cluster.authority.certificate_pem)
    with pytest.raises(Unauthenticated, match="without a join token"):
        await redate(host.address, host.files)


async def test_a_manager_dates_its_own_certificate_back(host: Host) -> None:
    host.expire("m1", Role.MANAGER, days=60)
    cluster, before, now = host.cluster.store.snapshot().cluster, host.files.read().peer, time.time()
    assert needs_earlier_date(host.files, cluster, now)
    assert not needs_earlier_date(host.files, cluster, now - DAY)  # the swarm did not exist then
    sign_again(host.files, cluster, now, before.expires_at)
    assert not needs_earlier_date(host.files, cluster, now) and host.files.read().peer.role is Role.MANAGER

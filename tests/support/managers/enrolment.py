"""Managers that accept joins on loopback, and the first objects of their swarm."""

import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.basics.clock import SystemClock
from swarm.basics.ids import id_source
from swarm.enrolment.joining import join
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsFiles, TlsMaterial
from swarm.rpc.servers import RpcServer
from swarm.v1 import types_pb2
from swarm.v1.enrolment_pb2_grpc import add_CertificatesServicer_to_server, add_EnrolmentServicer_to_server

from orchestrator.api.forwarding.channels import PeerChannels
from orchestrator.api.forwarding.forwarder import Forwarder
from orchestrator.core.consensus import Leadership, Member
from orchestrator.core.identity.authority import RootAuthority, join_token
from orchestrator.core.identity.enrolment import CertificatesService, EnrolmentService
from orchestrator.core.identity.membership import bootstrap_changes
from orchestrator.core.identity.revocation import is_revoked
from orchestrator.core.store import Change, Store, Transactions
from orchestrator.manager.bootstrap import BOOTSTRAP_REQUEST
from tests.support.clock import ManualClock
from tests.support.consensus import LocalConsensus
from tests.support.managers.certificates import MANAGER, WORKER

NOW = 1_700_000_000.0


class _Follower(LocalConsensus):
    """A member that does not lead and knows who does."""

    leader = Member("m1", "")

    def leadership(self) -> Leadership:
        return Leadership(1, "m1", False, False)


class Manager:
    """One manager with its two ports. A follower shares the leader's store, as if it were always up to date."""

    def __init__(self, cluster: Cluster, node_id: str, *, leads: bool) -> None:
        keys = new_key_and_request(node_id)
        authority = cluster.authority
        chain = authority.issue_node_certificate(keys.csr_pem, node_id, MANAGER, now=time.time(), validity=3600)
        self.tls = TlsMaterial(keys.key_pem, chain, authority.certificate_pem)
        self.channels = PeerChannels(lambda: self.tls)
        log = cluster.log if leads else _Follower(cluster.store, node_id=node_id)
        self.forwarder = Forwarder(
            log,
            lambda member: self.channels.to(cluster.addresses[member.node_id], member.node_id),
            rng=random.Random(1),
        )
        log.members = cluster.log.members
        enrolment = EnrolmentService(
            cluster.store, cluster.transactions, clock=SystemClock(), ids=cluster.ids, is_current=log.is_current
        )
        certificates = CertificatesService(cluster.store, cluster.transactions, clock=ManualClock(time.time()))
        self.enrolment = RpcServer(anonymous=True)
        self.cluster = RpcServer(is_revoked=lambda peer: is_revoked(cluster.store.snapshot(), peer, time.time()))
        for server in (self.enrolment, self.cluster):
            self.forwarder.register(server, add_EnrolmentServicer_to_server, enrolment, admit=enrolment.admit)
        self.forwarder.register(
            self.cluster, add_CertificatesServicer_to_server, certificates, admit=certificates.admit
        )
        self.port = self.enrolment.listen_tls("127.0.0.1:0", lambda: self.tls)
        cluster.addresses[node_id] = f"127.0.0.1:{self.cluster.listen_tls('127.0.0.1:0', lambda: self.tls)}"

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def start(self) -> None:
        await self.enrolment.start()
        await self.cluster.start()

    async def stop(self) -> None:
        await self.channels.close()
        await self.enrolment.stop(0)
        await self.cluster.stop(0)


class Cluster:
    def __init__(self, cluster_id: str) -> None:
        self.ids = id_source(random.Random(5))
        self.store = Store()
        self.log = LocalConsensus(self.store, node_id="m1")
        self.transactions = Transactions(self.log, self.store, proposer="m1", clock=SystemClock())
        self.authority = RootAuthority.create(cluster_id, time.time())
        self.addresses: dict[str, str] = {}
        self.cluster_id = cluster_id

    async def begin(self) -> None:
        await self.transactions.commit(
            bootstrap_changes(
                types_pb2.ClusterSpec(),
                cluster_id=self.cluster_id,
                authority=self.authority,
                node_id="m1",
                hostname="host1",
                address="10.1.0.1",
                availability=types_pb2.AVAILABILITY_ACTIVE,
                ids=self.ids,
            ),
            request_id=BOOTSTRAP_REQUEST,
        )

    def token(self, role: types_pb2.NodeRole.ValueType = WORKER) -> str:
        cluster = self.store.snapshot().cluster
        assert cluster is not None
        secrets = cluster.join_secrets
        return join_token(self.authority.certificate_pem, secrets.manager if role == MANAGER else secrets.worker)


@asynccontextmanager
async def running(cluster_id: str = "c1") -> AsyncIterator[tuple[Cluster, Manager]]:
    cluster = Cluster(cluster_id)
    await cluster.begin()
    manager = Manager(cluster, "m1", leads=True)
    await manager.start()
    try:
        yield cluster, manager
    finally:
        await manager.stop()


async def joining(manager: Manager | str, token: str, directory: Path, *, request_id: str = "r1", host: str = "host2"):  # type: ignore[no-untyped-def]
    address = manager if isinstance(manager, str) else manager.address
    return await join(
        token,
        [address],
        files=TlsFiles(directory / host),
        hostname=host,
        advertise_address="10.1.0.2",
        request_id=request_id,
        rng=random.Random(1),
    )


def beginning(spec: types_pb2.ClusterSpec, address: str = "10.1.0.1") -> list[Change]:
    return bootstrap_changes(
        spec,
        cluster_id="c1",
        authority=RootAuthority.create("c1", NOW),
        node_id="m1",
        hostname="host1",
        address=address,
        availability=types_pb2.AVAILABILITY_UNSPECIFIED,
        ids=id_source(random.Random(1)),
    )

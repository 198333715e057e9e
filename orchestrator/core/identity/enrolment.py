"""The manager's side of joining and certificate renewal: the services `Enrolment` and `Certificates`.

Both services run on the leader, and `api.forwarding.forwarder` forwards calls to it. The secret of a joining host
decides its role. A join makes one transaction. A host can safely retry it, because the same request finds the node that
it created before. A renewal gives a node a certificate for its current role, which is how promotions and demotions reach it.

A join or renewal costs the leader a signature, and a join also makes a transaction. So the manager that receives a
request checks it first (`admit`): the secret of a join, or how often a node renews.
"""

import asyncio
import hmac
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any

from swarm.audit.calls import record_renewal
from swarm.audit.methods import ACCESS
from swarm.basics.clock import Clock
from swarm.basics.errors import (
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    ResourceExhausted,
    Unauthenticated,
)
from swarm.basics.ids import IdSource
from swarm.basics.names import is_node_address
from swarm.identity.authorization import Action, allowed
from swarm.identity.peers import Peer, Role
from swarm.rpc.limits import RateLimit
from swarm.rpc.servers import caller_address, current_peer
from swarm.rules.feature_levels import OLDEST
from swarm.rules.upgrade_routes import agent_refusal
from swarm.specs.networking.firewall import firewall_settings
from swarm.v1 import enrolment_pb2, types_pb2
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.enrolment_pb2_grpc import CertificatesServicer, EnrolmentServicer

from orchestrator.core.identity.authority import Subject
from orchestrator.core.identity.joins import check_host_may_join
from orchestrator.core.identity.membership import (
    join_changes,
    manager_addresses,
    require_cluster,
    split_advertised_address,
    validity_of_node_certificates,
    with_role,
)
from orchestrator.core.identity.rejoins import authorize_rejoin, authorize_tokenless_rejoin
from orchestrator.core.identity.signing import sign
from orchestrator.core.store import Change, Snapshot, Store, Transactions, Update, copy_of

log = logging.getLogger(__name__)

MAX_HOSTNAME = 253
WRONG_SECRET_DELAY = 0.5  # seconds after which a replica normally knows a new token
RENEWALS = (1 / 5, 10)  # renewals of one node: average per second, and burst

type CheckClock = Callable[
    [], Awaitable[None]
]  # raises Unavailable if this manager's clock must not date a certificate


async def _trust_clock() -> None:
    """The default `CheckClock`: it accepts this manager's clock, because a single manager has no other to compare with."""


@dataclass(eq=False)
class EnrolmentService(EnrolmentServicer):
    """Lets hosts join and rejoin. Hosts call this service on the enrolment port, and other managers on the cluster port."""

    store: Store
    transactions: Transactions
    _: KW_ONLY
    clock: Clock
    ids: IdSource
    is_current: Callable[[], bool]  # whether the store has caught up with the leader's
    live_managers: Callable[[], Collection[str]] = tuple  # the ids of the reachable members of Raft
    check_clock: CheckClock = _trust_clock

    def __post_init__(self) -> None:
        self._adding = asyncio.Lock()  # each join changes the cluster object, so concurrent ones would only conflict

    async def admit(self, request: enrolment_pb2.JoinRequest | enrolment_pb2.RejoinRequest) -> None:
        """Checks the secret of a host that wants to join.

        Raises Unauthenticated if the secret is wrong. A manager that is catching up leaves the check to the leader."""
        try:
            self._authenticate(request)
        except Unauthenticated, FailedPrecondition:
            # The token may be newer than this replica. The delay also slows down guessing.
            await asyncio.sleep(WRONG_SECRET_DELAY)
            if self.is_current():
                self._authenticate(request)

    def _authenticate(self, request: enrolment_pb2.JoinRequest | enrolment_pb2.RejoinRequest) -> None:
        if isinstance(request, enrolment_pb2.RejoinRequest) and not request.secret:
            authorize_tokenless_rejoin(self.store.snapshot(), request, self.clock.wall())
        else:
            role_of_secret(require_cluster(self.store.snapshot()), request.secret)

    async def GetSource(self, request: enrolment_pb2.SourceRequest, context: Any) -> enrolment_pb2.SourceResponse:
        return enrolment_pb2.SourceResponse(address=caller_address(context))

    async def Join(self, request: enrolment_pb2.JoinRequest, context: object) -> enrolment_pb2.JoinResponse:
        cluster = require_cluster(self.store.snapshot())
        role = role_of_secret(cluster, request.secret)
        _check_join_request_fields(request)
        if request.feature_level < OLDEST:
            raise agent_refusal(f'host "{request.hostname}"')
        # Sign first, so that a request that cannot be signed creates no node.
        node_id = self.ids()
        chain = await self._sign_node_certificate(cluster, request.csr_pem, node_id, role)
        node = await self._find_or_create_node(request, node_id, role)
        if node.id != node_id:  # a repeated request: the node already exists
            chain = await self._sign_node_certificate(cluster, request.csr_pem, node.id, role)
        return self._join_response(cluster, node.id, role, chain)

    async def Rejoin(self, request: enrolment_pb2.RejoinRequest, context: object) -> enrolment_pb2.JoinResponse:
        if not request.secret:
            return await self._replace_premature_certificate(request)
        snapshot = self.store.snapshot()
        cluster = require_cluster(snapshot)
        token_role = role_of_secret(cluster, request.secret)
        node_id, role = authorize_rejoin(snapshot, request, token_role, self.live_managers(), self.clock.wall())
        chain = await self._sign_node_certificate(cluster, request.csr_pem, node_id, role)
        detail = f"with the {'managers' if token_role == types_pb2.NODE_ROLE_MANAGER else 'workers'}' join token"
        await self.transactions.commit_audit_record(
            AuditRecord(type=ACCESS, action="node rejoin", target=node_id, detail=detail)
        )
        log.info("node %s rejoined with a token", node_id)
        return self._join_response(cluster, node_id, role, chain)

    async def _replace_premature_certificate(self, request: enrolment_pb2.RejoinRequest) -> enrolment_pb2.JoinResponse:
        """Replaces a node's certificate that is not valid yet with one that is valid from now.

        The new certificate expires no later than the old one, because this manager's clock may be wrong."""
        await self.check_clock()
        snapshot, now = self.store.snapshot(), self.clock.wall()
        cluster, (old, role) = require_cluster(snapshot), authorize_tokenless_rejoin(snapshot, request, now)
        chain = await sign(
            cluster, request.csr_pem, Subject.node(old.name, role), now=now, validity=old.expires_at - now
        )
        detail = "with a certificate that was not valid yet"
        await self.transactions.commit_audit_record(
            AuditRecord(type=ACCESS, action="node rejoin", target=old.name, detail=detail)
        )
        return self._join_response(cluster, old.name, role, chain)

    def _join_response(
        self, cluster: types_pb2.Cluster, node_id: str, role: types_pb2.NodeRole.ValueType, chain: bytes
    ) -> enrolment_pb2.JoinResponse:
        return enrolment_pb2.JoinResponse(
            node_id=node_id,
            cluster_id=cluster.id,
            role=role,
            certificate_pem=chain,
            ca_pem=cluster.ca.certificate_pem,
            managers=manager_addresses(self.store.snapshot()),
            firewall=firewall_settings(cluster),
        )

    async def _sign_node_certificate(
        self, cluster: types_pb2.Cluster, csr_pem: bytes, node_id: str, role: types_pb2.NodeRole.ValueType
    ) -> bytes:
        await self.check_clock()
        now, validity = self.clock.wall(), validity_of_node_certificates(cluster)
        return await sign(cluster, csr_pem, Subject.node(node_id, role), now=now, validity=validity)

    async def _find_or_create_node(
        self, request: enrolment_pb2.JoinRequest, node_id: str, role: types_pb2.NodeRole.ValueType
    ) -> types_pb2.Node:
        """Checks the host's addresses and creates its node. A retry returns the node that the first attempt created."""
        address = request.address

        def decide(snapshot: Snapshot) -> Sequence[Change]:
            check_host_may_join(snapshot, request, role)
            return join_changes(
                snapshot,
                node_id=node_id,
                role=role,
                hostname=request.hostname,
                address=address,
                availability=request.availability,
                data_path_address=request.data_path_address,
                behind_nat=request.behind_nat,
            )

        async with self._adding:
            result = await self.transactions.update(decide, request_id=request.request_id)
        for obj in result.objects:
            if isinstance(obj, types_pb2.Node) and obj.role == role:
                if not result.replayed:
                    log.info("host %s at %s joined as node %s", request.hostname, address, obj.id)
                return obj
        raise InvalidArgument(
            "request_id: the node that this request created was removed, or its role has changed; join again"
        )


class CertificatesService(CertificatesServicer):
    """Renews the certificates of members. It is served on the cluster port."""

    def __init__(
        self, store: Store, transactions: Transactions, *, clock: Clock, check_clock: CheckClock = _trust_clock
    ) -> None:
        self._check_clock = check_clock
        self._store = store
        self._transactions = transactions
        self._clock = clock
        self._renewals = RateLimit(*RENEWALS)

    async def admit(self, request: enrolment_pb2.RenewRequest) -> None:
        """Limits the rate of a node's renewals. Raises ResourceExhausted if the node renews too often."""
        node_id = current_peer().name
        wait = self._renewals.take(node_id, self._clock.monotonic())
        if wait:
            raise ResourceExhausted(f"node {node_id} renews its certificate too often; repeat in {wait:.0f} s")

    async def Renew(self, request: enrolment_pb2.RenewRequest, context: object) -> enrolment_pb2.RenewResponse:
        caller = current_peer()
        node_id = caller.name
        await self._check_clock()
        cluster = require_cluster(self._store.snapshot())
        if request.for_agent:
            await self._record_separate_agent_certificate(caller)
            role = types_pb2.NODE_ROLE_WORKER
        else:
            role = await self._record_promotion_and_get_role(caller)
        now, validity = self._clock.wall(), validity_of_node_certificates(cluster)
        chain = await sign(cluster, request.csr_pem, Subject.node(node_id, role), now=now, validity=validity)
        record_renewal(caller, self._store.snapshot().nodes.name_of(node_id))
        return enrolment_pb2.RenewResponse(certificate_pem=chain, ca_pem=cluster.ca.certificate_pem, role=role)

    async def _record_separate_agent_certificate(self, manager: Peer) -> None:
        """Records that the manager process and the agent of this node have separate certificates, as with autolock.

        The agent's certificate must then stay a worker's."""

        def decide(snapshot: Snapshot) -> Sequence[Change]:
            node = copy_of(_require_node(snapshot, manager.name))
            # It may have been demoted since the call began. On a worker, this record would block every promotion.
            if node.role != types_pb2.NODE_ROLE_MANAGER or not allowed(manager, Action.ACT_AS_MANAGER):
                raise PermissionDenied(
                    f"node {manager.name} is not a manager, so it cannot request a certificate for its agent"
                )
            if node.manager.has_own_certificate:
                return ()
            node.manager.has_own_certificate = True
            return [Update(node)]

        await self._transactions.update(decide)

    async def _record_promotion_and_get_role(self, caller: Peer) -> types_pb2.NodeRole.ValueType:
        """Returns the role for the node's next certificate. If its promotion is pending, first stores the node as a manager.

        A demoted manager stays a manager until it has left Raft, and `manager.roles` then writes its new role.
        Otherwise it would stop its manager process while it is still part of the quorum.
        """

        def decide(snapshot: Snapshot) -> Sequence[Change]:
            node = _require_node(snapshot, caller.name)
            promoted = node.spec.desired_role == types_pb2.NODE_ROLE_MANAGER != node.role
            if not promoted or keeps_worker_certificate(node):
                return ()
            return [Update(with_role(node, types_pb2.NODE_ROLE_MANAGER))]

        def keeps_worker_certificate(node: types_pb2.Node) -> bool:
            return caller.role is Role.WORKER and node.manager.has_own_certificate

        await self._transactions.update(decide)
        node = _require_node(self._store.snapshot(), caller.name)
        return types_pb2.NODE_ROLE_WORKER if keeps_worker_certificate(node) else node.role


def _require_node(snapshot: Snapshot, node_id: str) -> types_pb2.Node:
    node = snapshot.nodes.get(node_id)
    if node is None:
        raise Unauthenticated(
            f"node {node_id} was removed from the swarm; run `swarmctl swarm leave --force` on its host, and join again"
        )
    return node


def role_of_secret(cluster: types_pb2.Cluster, secret: str) -> types_pb2.NodeRole.ValueType:
    """The role that a join secret grants. Raises Unauthenticated if the secret is not valid."""
    for expected, role in (
        (cluster.join_secrets.worker, types_pb2.NODE_ROLE_WORKER),
        (cluster.join_secrets.manager, types_pb2.NODE_ROLE_MANAGER),
    ):
        if expected and hmac.compare_digest(expected.encode(), secret.encode()):
            return role
    raise Unauthenticated(
        "the join token belongs to this swarm but is not valid, probably because it was rotated; "
        "`swarmctl swarm join-token worker` on a manager prints the current one"
    )


def _check_join_request_fields(request: enrolment_pb2.JoinRequest) -> None:
    if not request.request_id:
        raise InvalidArgument("request_id: give a unique id, with which the host can safely repeat the request")
    if not 0 < len(request.hostname) <= MAX_HOSTNAME or not request.hostname.isprintable():
        raise InvalidArgument(
            f"hostname: {request.hostname[:MAX_HOSTNAME]!r} must be 1 to {MAX_HOSTNAME} printable characters; rename the host"
        )
    host, _ = split_advertised_address(request.address)
    if not is_node_address(host):
        raise InvalidArgument(
            f"address: {host[:MAX_HOSTNAME]!r} is no IP address that other nodes could reach; correct --advertise-addr"
        )
    if request.data_path_address and not is_node_address(request.data_path_address):
        raise InvalidArgument(
            f"--data-path-addr: {request.data_path_address[:MAX_HOSTNAME]!r} is no IP address that other nodes could reach"
        )
    if request.availability not in types_pb2.Availability.values():
        raise InvalidArgument("availability: say active, pause or drain")

"""Decides whether a host whose certificate has expired gets its identity back. Pure.

The host needs a current join token. The old certificate only says which node the host claims to be. It proves nothing,
because a discarded disk has one too.

The managers' token gives all rights anyway, so a host with it needs no further proof. The workers' token must not lead
to the secrets of another node, so a host with it must also have that worker's newest key. No token gives the identity
of a node that is alive.

A host whose certificate is not valid yet needs no token, only the certificate's key. A clock was ahead when that
certificate was signed, and TLS would accept it later anyway.
"""

from collections.abc import Collection

from swarm.basics.clock import seconds_of
from swarm.basics.errors import PermissionDenied, Unauthenticated
from swarm.identity.keys import is_signed_by_holder
from swarm.identity.peers import Peer, Role, peer_from_certificate
from swarm.rules.task_causes import is_out_of_service
from swarm.v1.enrolment_pb2 import RejoinRequest
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, NODE_ROLE_WORKER, NODE_STATE_READY, Node, NodeRole

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.store import Snapshot

_USE_MANAGER_TOKEN = "rejoin with the token of `swarmctl swarm join-token manager`, and rotate that token afterwards"


def authorize_rejoin(
    snapshot: Snapshot,
    request: RejoinRequest,
    token_role: NodeRole.ValueType,
    live_managers: Collection[str],
    now: float,
) -> tuple[str, NodeRole.ValueType]:
    """Checks a host that rejoins with a token, and returns the node id and the role for its new certificate.

    `live_managers` has the ids of the reachable members of Raft. Raises Unauthenticated if the node is not in the swarm.
    Raises PermissionDenied if the node is alive, or if the workers' token was given for a manager or without the newest key."""
    peer = peer_from_certificate(request.certificate_pem)
    node = snapshot.nodes.get(peer.name)
    if node is None or not peer.is_node:
        raise Unauthenticated(
            f"node {peer.name} was removed from this swarm, or never in it; "
            "run `swarmctl swarm leave --force` on its host, and join as a new node"
        )
    if token_role != NODE_ROLE_MANAGER:
        if NODE_ROLE_MANAGER in (node.role, node.spec.desired_role):
            raise PermissionDenied(f"node {node.id} is a manager; {_USE_MANAGER_TOKEN}")
        is_newest = peer.expires_at >= seconds_of(node.description.certificate_expires_at)
        ca_pem = require_cluster(snapshot).ca.certificate_pem
        if not (is_newest and is_signed_by_holder(request.csr_pem, request.signature, request.certificate_pem, ca_pem)):
            raise PermissionDenied(
                f"this host cannot prove that it is node {node.id}, because the CA or that node's key was replaced; "
                f"{_USE_MANAGER_TOKEN}"
            )
    if node.id in live_managers or _is_connected_to_managers(node, peer, now):
        raise PermissionDenied(
            f"node {node.id} is alive, so no host can rejoin as that node; "
            "if this is its host, repeat the command when `swarmctl node ls` shows it as down"
        )
    # The agent of a locked manager must keep a worker's certificate. A promotion follows with the next renewal.
    return node.id, node.role if peer.role is Role.MANAGER else NODE_ROLE_WORKER


def authorize_tokenless_rejoin(
    snapshot: Snapshot, request: RejoinRequest, now: float
) -> tuple[Peer, NodeRole.ValueType]:
    """Checks a node that rejoins without a token, because its certificate is not valid yet.

    Returns the identity in the old certificate, and the role for the new one. Raises Unauthenticated."""
    peer, ca_pem = peer_from_certificate(request.certificate_pem), require_cluster(snapshot).ca.certificate_pem
    node = snapshot.nodes.get(peer.name)
    if (
        node is None
        or not (peer.is_node and peer.is_premature(now))
        or not is_signed_by_holder(request.csr_pem, request.signature, request.certificate_pem, ca_pem)
    ):
        raise Unauthenticated(
            "without a join token, only a node whose certificate is not valid yet can rejoin; "
            "`swarmctl swarm join-token` on a manager prints a token"
        )
    return peer, node.role if peer.role is Role.MANAGER else NODE_ROLE_WORKER


def _is_connected_to_managers(node: Node, peer: Peer, now: float) -> bool:
    """Whether the process that `peer` claims to be, the node's agent or its manager, has a session with the managers.

    The node's state alone does not show that: after the whole swarm was off, all nodes are still marked as ready. So the
    result is also false if the node's newest certificate has expired, because it cannot connect with that."""
    if peer.role is Role.MANAGER and node.manager.has_own_certificate:
        return False  # with autolock, the session is the agent's
    has_expired = 0 < seconds_of(node.description.certificate_expires_at) <= now
    return (node.status.state == NODE_STATE_READY or is_out_of_service(node)) and not has_expired

"""Decides whether a host whose certificate has expired gets its identity back. Pure.

A current join token lets the host in. The old certificate only says what node it is, because a discarded disk has one too.
The managers' token gives all rights anyway, so it needs no proof. The workers' token must not lead to the secrets of another
node, so it needs that worker's newest key.
"""

from __future__ import annotations

from contextlib import suppress

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from swarm.clock import seconds_of
from swarm.enrolment.rejoining import SIGNATURE
from swarm.errors import PermissionDenied, Unauthenticated
from swarm.identity.peers import Role, peer_from_certificate
from swarm.v1.enrolment_pb2 import RejoinRequest
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, NODE_ROLE_WORKER, NodeRole

from orchestrator.identity.membership import require_cluster
from orchestrator.store import Snapshot

_NEEDS_MORE = "it needs the token of `swarmctl swarm join-token manager`, which you should rotate afterwards"


def returning_node(
    snapshot: Snapshot, request: RejoinRequest, token_role: NodeRole.ValueType
) -> tuple[str, NodeRole.ValueType]:
    """The id and the role for the new certificate. Raises Unauthenticated and PermissionDenied."""
    peer = peer_from_certificate(request.certificate_pem)
    node = snapshot.nodes.get(peer.name)
    if node is None or not peer.is_node:
        raise Unauthenticated(
            f"node {peer.name} was removed from this swarm, or never in it; "
            "run `swarmctl swarm leave --force` on its host, and join as a new node"
        )
    if token_role != NODE_ROLE_MANAGER:
        if NODE_ROLE_MANAGER in (node.role, node.spec.desired_role):
            raise PermissionDenied(f"node {node.id} is a manager; {_NEEDS_MORE}")
        is_newest = peer.expires_at >= seconds_of(node.description.certificate_expires_at)
        if not is_newest or not _is_proven(request, require_cluster(snapshot).ca.certificate_pem):
            raise PermissionDenied(
                f"this host cannot prove that it is node {node.id}, because the CA or that node's key was replaced; "
                f"{_NEEDS_MORE}"
            )
    # The agent of a locked manager must keep a worker's certificate. A promotion follows with the next renewal.
    return node.id, node.role if peer.role is Role.MANAGER else NODE_ROLE_WORKER


def _is_proven(request: RejoinRequest, ca_pem: bytes) -> bool:
    """Whether a trusted CA issued the certificate, and its key signed the request."""
    certificate = x509.load_pem_x509_certificate(request.certificate_pem)
    for authority in x509.load_pem_x509_certificates(ca_pem):
        with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
            certificate.verify_directly_issued_by(authority)
            if isinstance(key := certificate.public_key(), ec.EllipticCurvePublicKey):
                key.verify(request.signature, request.csr_pem, SIGNATURE)
                return True
    return False

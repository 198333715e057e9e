"""Checks whether a peer with a valid certificate is still a member. All servers of a manager use these checks.

A node is a member as long as the store contains it. A follower's replica may not know a new node yet. So an unknown
node is accepted for a short time after its certificate was issued. A removed node is never accepted: it stays on the
list of revoked nodes until all its certificates have expired.

A demoted manager gets only a worker's rights at once. Its old certificate would otherwise still let it act for other
nodes and take part in Raft.
"""

from swarm.basics.clock import seconds_of
from swarm.basics.errors import HistoryCut
from swarm.identity.peers import JOINING_GRACE, Peer, Role
from swarm.v1 import types_pb2

from orchestrator.core.identity.authority import NODE_VALIDITY
from orchestrator.core.store import Snapshot


def is_revoked(snapshot: Snapshot, peer: Peer, now: float) -> bool:
    """Whether `peer` belongs to another swarm, or is a node that is not a member any more. `now` is a Unix time."""
    if peer.role in (Role.LOCAL, Role.ANONYMOUS):
        return False
    cluster = snapshot.cluster
    if cluster is None:  # nothing is replicated yet, so accept every certificate from our CA
        return False
    if peer.cluster_id != cluster.id:
        return True
    if not peer.is_node or peer.name in snapshot.nodes:
        return False
    if any(revoked.node_id == peer.name for revoked in cluster.revoked_nodes):
        return True
    return peer.issued_at + JOINING_GRACE < now


def check_not_removed_by_recovery(snapshot: Snapshot, peer: Peer) -> None:
    """Raises HistoryCut if `peer` is a manager that was removed by a recovery, or by restoring a Raft snapshot."""
    cluster = snapshot.cluster
    if cluster is None or peer.name in snapshot.nodes:
        return
    for revoked in cluster.revoked_nodes:
        if revoked.node_id == peer.name and revoked.epoch:
            raise HistoryCut(
                f"the swarm was recovered or restored without manager {peer.name} (epoch {revoked.epoch}); "
                "let this host leave (`swarmctl swarm leave --force`) and join again"
            )


def is_demoted(snapshot: Snapshot, peer: Peer, now: float, *, leading: bool = False) -> bool:
    """Whether `peer` has a manager's certificate although its node is a worker.

    The peer is then treated as a worker, so that it can still renew its certificate. This also holds if the node was
    promoted again: its agent may still stop the old manager, which must not rejoin Raft before that. The node
    becomes a manager when its agent renews the certificate.

    A replica may not know a recent promotion yet, so new certificates are trusted for a while. The leader (`leading`)
    knows every promotion.
    """
    node = snapshot.nodes.get(peer.name)
    return (
        peer.role is Role.MANAGER
        and node is not None
        and node.role == types_pb2.NODE_ROLE_WORKER
        and (leading or peer.issued_at + JOINING_GRACE < now)
    )


def revoke_node(cluster: types_pb2.Cluster, node_id: str, now: float, *, epoch: int = 0) -> None:
    """Adds a node to `cluster.revoked_nodes`, and drops the entries of nodes whose certificates have all expired.

    `cluster` must be a copy, because it is modified. Each recovery or restore of the swarm begins a new *epoch*. If a
    recovery or restore removes the node, `epoch` is the number of the epoch that it begins.
    """
    validity = longest_node_certificate_validity(cluster)
    kept = [
        revoked
        for revoked in cluster.revoked_nodes
        if revoked.node_id != node_id and seconds_of(revoked.at) + validity > now
    ]
    entry = types_pb2.RevokedNode(node_id=node_id, epoch=epoch)
    entry.at.FromSeconds(int(now))
    del cluster.revoked_nodes[:]
    cluster.revoked_nodes.extend([*kept, entry])


def longest_node_certificate_validity(cluster: types_pb2.Cluster) -> float:
    """The longest time in seconds for which a node's certificate is valid: the configured or the default validity."""
    return max(NODE_VALIDITY, seconds_of(cluster.spec.node_certificate_validity))

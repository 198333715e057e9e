"""Says whether a restored swarm is on standby. Pure.

A saved copy of the managers' state has everything with which the original swarm acts on the outside: backup targets, the
webhook, the ACME account, file servers, and a CA that its nodes trust. A swarm that was restored on a new host cannot
know whether the original still runs. So it is *on standby*: it changes nothing through these until the operator runs
`swarm resume`. Its services do run. But if the swarm was restored at a new address, their outgoing connections are blocked
(`isolated_nodes`).

The standby is stored as a label of the cluster, not as a new field, because the saved state may be in any earlier format.
"""

from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import NODE_STATE_READY, Cluster, Node

from orchestrator.core.store.snapshot import Snapshot

RESUME = "if the original swarm is gone for good: " + swarmctl("swarm resume")
ON_STANDBY = f"this restored swarm is on standby; {RESUME}"


def is_on_standby(cluster: Cluster | None) -> bool:
    return cluster is not None and RESTORED_LABEL in cluster.spec.labels


def may_belong_to_original_swarm(snapshot: Snapshot, node: Node) -> bool:
    """Whether the swarm is on standby, and the node may still belong to the original swarm.

    That holds until the node has a session with the restored swarm. The managers must not call such a node."""
    cluster = snapshot.cluster
    if cluster is None or not is_on_standby(cluster):
        return False
    return node.status.state != NODE_STATE_READY or node.status.epoch != cluster.restored_epoch

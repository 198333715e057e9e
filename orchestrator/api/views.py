"""Builds responses from the state of consensus, and waits for changes of a service."""

from swarm.v1 import control_pb2, types_pb2

from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.store import Events, Snapshot, Watch, kinds


def info(snapshot: Snapshot, status: ConsensusStatus, node_id: str, version: str) -> control_pb2.GetInfoResponse:
    """This manager's own view of the cluster. It needs no leader."""
    return control_pb2.GetInfoResponse(
        node_id=node_id,
        cluster_id="" if snapshot.cluster is None else snapshot.cluster.id,
        leader_id=status.leader_id,
        raft=control_pb2.RaftInfo(
            role=status.role,
            term=status.term,
            commit_index=status.commit_index,
            applied_index=status.applied_index,
            members=members(status),
        ),
        version=version,
        nodes=len(snapshot.nodes),
        managers=len(snapshot.nodes.managers()),
        services=len(snapshot.services),
        tasks=len(snapshot.tasks),
        encryption=encryption(snapshot),
    )


def encryption(snapshot: Snapshot) -> types_pb2.EncryptionSummary:
    enabled = snapshot.cluster is not None and snapshot.cluster.spec.encryption.enabled
    return types_pb2.EncryptionSummary(enabled=enabled, networks=sum(one.encrypted for one in snapshot.networks))


def members(status: ConsensusStatus) -> list[control_pb2.RaftMemberInfo]:
    return [
        control_pb2.RaftMemberInfo(
            node_id=member.member.node_id,
            address=member.member.address,
            reachable=member.reachable,
            leader=member.leader,
            match_index=member.match_index,
        )
        for member in status.members
    ]


async def next_change_of(watch: Watch, service_id: str) -> Snapshot:
    """Waits until the service or one of its tasks changes, and returns the new snapshot. Also returns after a resync."""
    while True:
        events = await watch.next()
        if _concerns(events, service_id):
            return events.snapshot


def _concerns(events: Events, service_id: str) -> bool:
    if events.changes is None:
        return True
    for change in events.changes:
        obj = change.new if change.new is not None else change.old
        if change.kind is kinds.SERVICE and change.id == service_id:
            return True
        if isinstance(obj, types_pb2.Task) and obj.service_id == service_id:
            return True
    return False

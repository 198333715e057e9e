"""Finds the volumes of the members of clustered programs, such as etcd.

A member's volume holds its votes and the writes that it has confirmed. With an older copy, the member forgets them, and
the program may crash or lose confirmed writes. An empty member can even make the others copy its empty state. So the
volume of a member with the label `swarm.quorum` is only set back to an older state together with those of the other members.
If a service without the label looks like a member, the only effect is a warning in the advice that users get.
"""

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.declarations import Quorum, quorum_of
from swarm.specs.storage.replication import lookalikes
from swarm.specs.storage.writers import written_volumes
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import Service, ServiceSpec, Volume

from orchestrator.core.queries.quorums import (
    all_quorums,
    has_majority,
    members_of_quorum,
    services_of_quorum,
    services_replicating_data_of,
)
from orchestrator.core.queries.roles import role_recorded_by_upgrade
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.primary_nodes import services_using_volume, slots_with_own_volumes


class MemberSlot(NamedTuple):
    """The member of a clustered program that uses a volume: its service and its slot."""

    group: str  # the name of the group's first service
    service: str
    slot: int


def cluster_members_of(snapshot: Snapshot, spec: ServiceSpec) -> list[ServiceSpec]:
    """The services that form a cluster with `spec`, including it, sorted by name. Empty if it is in no cluster.

    The label `swarm.quorum` decides. Without it, the cluster is guessed from the specs. A guess may change advice or a
    forecast, but never the choice of a node."""
    if quorum := quorum_of(spec):
        return [each.spec for each in services_of_quorum(snapshot, quorum)]
    named = partial(snapshot.services.with_host_name, spec.labels.get(STACK_LABEL, ""))
    return lookalikes(spec, lambda name: (each.spec for each in named(name) if not each.removing))


def quorum_writing_to(snapshot: Snapshot, volume: Volume) -> Quorum | None:
    """The quorum (`swarm.quorum`) of the service that writes to the volume. None unless it has several members."""
    quorums = (quorum_of(service.spec) for service, _ in _slots_writing_to(snapshot, volume))
    return next((each for each in quorums if each and len(members_of_quorum(snapshot, each)) > 1), None)


def why_quorum_needs_volume(snapshot: Snapshot, volume: Volume) -> str:
    """Warns that a quorum without a majority may need the volume to regain one. Empty for other volumes."""
    quorum = quorum_writing_to(snapshot, volume)
    if quorum is None or has_majority(members_of_quorum(snapshot, quorum)):
        return ""
    return f"the quorum {quorum.name} has no majority, and may never regain it without the volume {volume.spec.name}"


def volumes_written_by_quorum(snapshot: Snapshot, quorum: Quorum) -> set[str]:
    """The names of the volumes that the quorum's members write to."""
    return {
        name
        for each in members_of_quorum(snapshot, quorum)
        for name in _written_volume_names(each.service.spec, each.slot)
    }


def written_volume_names_by_quorum(snapshot: Snapshot) -> dict[Quorum, set[str]]:
    return {quorum: volumes_written_by_quorum(snapshot, quorum) for quorum in all_quorums(snapshot)}


def cluster_member_writing_to(snapshot: Snapshot, volume: Volume) -> MemberSlot | None:
    """The slot that writes to the volume, if it is a cluster's member that should not share a node with other members."""
    for service, slot in _slots_writing_to(snapshot, volume):
        if cluster := role_recorded_by_upgrade(snapshot, service).cluster:
            return MemberSlot(cluster, service.spec.name, slot)
        if peers := services_replicating_data_of(snapshot, service):
            return MemberSlot(peers[0].spec.name, service.spec.name, slot)
    return None


def may_belong_to_cluster_member(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether a service that writes to the volume is a cluster's member, by its label `swarm.quorum` or by a guess."""
    return any(cluster_members_of(snapshot, service.spec) for service, _ in _slots_writing_to(snapshot, volume))


def _slots_writing_to(snapshot: Snapshot, volume: Volume) -> Iterator[tuple[Service, int]]:
    for service in services_using_volume(snapshot, volume):
        slots = slots_with_own_volumes(snapshot, service)
        yield from ((service, slot) for slot in slots if volume.spec.name in _written_volume_names(service.spec, slot))


def _written_volume_names(spec: ServiceSpec, slot: int) -> set[str]:
    return {in_slot(name, spec.name, slot) for name in written_volumes(spec)}

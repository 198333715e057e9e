"""Reports disks with too little free space to back up a volume, or to receive its first *copy*: a replica on another node.

Nothing is reported while a size is unknown.
"""

from collections.abc import Iterable, Iterator

from swarm.specs.storage.volumes import copy_holders
from swarm.specs.syntax.wording import memory
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_READY, Node, Volume, VolumeRoom, VolumeSpec

from orchestrator.core.queries.advice import node_reference
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import trusted_nodes_reporting_volume
from orchestrator.core.volumes.primary_nodes import complete_copies_of, services_using_volume
from orchestrator.features.findings.finding import NOTE, finding


def insufficient_disk_space_finding(snapshot: Snapshot, volume: Volume, spec: VolumeSpec) -> Finding | None:
    """Reports a volume whose backups or copies lack disk space.

    `spec` is the volume's current spec, or the new spec that a deployment is about to apply."""
    primary = snapshot.nodes.get(volume.home.node_id)
    holders = [primary] if primary else list(trusted_nodes_reporting_volume(snapshot, spec.name))
    if len(holders) != 1:
        return None
    (holder,), copied = holders, {copy.node.id for copy in complete_copies_of(snapshot, volume)}
    awaiting = filter(None, map(snapshot.nodes.get, sorted(set(copy_holders(volume)) - copied - {holder.id})))
    needs = [(holder, "a backup")] if spec.backups.target else []
    needs += [(node, "its copy") for node in awaiting if spec.copies.count or node.id == volume.home.next_node_id]
    size = _reported_size_and_free_space(holder, spec.name).size_bytes
    for node, purpose in needs:
        there = _reported_size_and_free_space(node, spec.name)
        if there.HasField("room_bytes") and size > there.room_bytes:
            needed, room = memory(size), memory(there.room_bytes)
            problem = f"needs {needed} on {node_name(node)} for {purpose}, but has room for {room}"
            advice = (
                f"enlarge the disk of {node_reference(snapshot, node)}, or free {memory(size - there.room_bytes)} on it"
            )
            if node is holder and (service := next(services_using_volume(snapshot, volume), None)):
                move = swarmctl("service move {} NODE", service.spec.name)
                advice += f". Or choose a node with room for twice the volume: {move}"
            return finding("volume", spec.name, "no-room", problem, advice, severity=NOTE)
    return None


def disk_space_warnings(snapshot: Snapshot, specs: Iterable[VolumeSpec]) -> Iterator[str]:
    """Yields the warnings for a deployment of these volumes, if their backups or copies would lack disk space."""
    for spec in specs:
        if lack := insufficient_disk_space_finding(snapshot, stored_volume_or_placeholder(snapshot, spec.name), spec):
            yield f'volume "{spec.name}" {lack.problem}; {lack.advice}'


def _reported_size_and_free_space(node: Node, volume: str) -> VolumeRoom:
    reports = node.description.volume_room if node.status.state == NODE_STATE_READY else ()
    return next((each for each in reports if each.name == volume), VolumeRoom())

"""What the removal of a node gives up, in sentences."""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.specs.scheduling.schedules import show_time
from swarm.v1.control_pb2 import STAY_CAUSE_GLOBAL
from swarm.v1.types_pb2 import Node

from orchestrator.core.images.catalog import images_losing_last_copy_without
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.failover import copy_for_failover
from orchestrator.core.volumes.members import quorum_writing_to, why_quorum_needs_volume
from orchestrator.core.volumes.node_data import NodeData, data_lost_with_node, describe_data

_WAYS = "`swarmctl status` names the ways out"
_TO_REPLACE_MEMBER = "`swarmctl status` says how to replace that member"


def removal_warnings(snapshot: Snapshot, node: Node) -> Iterator[str]:
    """A sentence for each volume or directory that services need, one for each kind of the others, and one for each image."""
    name, found = node_name(node), data_lost_with_node(snapshot, node)
    for image, digest in images_losing_last_copy_without(snapshot, {node.id}):
        yield f'image {image}@{digest[7:19]} was kept only on node "{name}"; build or push it again if it is still needed'
    yield from (_outlook(snapshot, each) for each in found if each.services)
    if replaced := [each for each in found if each.is_superseded]:
        yield f'only node "{name}" had the replaced contents of {describe_data(replaced)}'
    unused = [each for each in found if not each.services and not each.is_superseded]
    if idle := [each for each in unused if not each.is_elsewhere]:
        yield f'only node "{name}" had {describe_data(idle)}, which no service uses now'
    if idle := [each for each in unused if each.is_elsewhere]:
        yield f"only copies or backups are left of {describe_data(idle)}, which no service uses now"


def only_here(snapshot: Snapshot, node: Node) -> str:
    """Names all that exists only on the node. Empty if there is nothing."""
    data = describe_data([each for each in data_lost_with_node(snapshot, node) if not each.is_elsewhere])
    images = sorted({name for name, _ in images_losing_last_copy_without(snapshot, {node.id})})
    if not images:
        return data
    named = f"the {'images' if len(images) > 1 else 'image'} {some_of(images)}"
    return f"{data}; {named}" if data else named


def _outlook(snapshot: Snapshot, data: NodeData) -> str:
    name, services, volume = data.name, some_of(data.services), stored_volume_or_placeholder(snapshot, data.name)
    if data.is_directory:
        return f'service "{services}" waits for its directory {name.partition(":")[2]}; {_WAYS}'
    if volume.spec.copies.HasField("failover") and (copy := copy_for_failover(snapshot, volume)):
        at = show_time(seconds_of(copy.held.contents_at), "")
        return f'volume "{name}" continues with its contents of {at}, on node "{node_name(copy.node)}"'
    if data.is_anonymous or data.cause == STAY_CAUSE_GLOBAL:
        return f'service "{services}" continues without its volume {name}'
    if data.is_elsewhere:
        return f'the tasks of volume "{name}" wait: only older contents are left; {_WAYS}'
    if quorum_writing_to(snapshot, volume):
        advice = why_quorum_needs_volume(snapshot, volume) or _TO_REPLACE_MEMBER
        return f'service "{services}" loses its volume {name}; {advice}'
    return f'service "{services}" waits for its volume {name}; {_WAYS}'

"""Finds the node that a volume would leave, and refuses the moves that could not end well."""

from collections.abc import Sequence

from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.basics.names import some_of
from swarm.rules.stay_causes import why_stays
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import Node, Service

from orchestrator.api.volumes.checks import check_not_global, check_ready
from orchestrator.api.volumes.promotion import advice_without_primary, is_managed
from orchestrator.core.queries.advice import node_reference
from orchestrator.core.queries.node_filters import Refusals, all_node_requirements, explain_unsuitable_node
from orchestrator.core.queries.tallies import tally_node
from orchestrator.core.queries.volumes import stored_volume_or_placeholder, volume_pins_tasks
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import (
    contents_conflict_on_node,
    contents_reported_by,
    trusted_nodes_reporting_volume,
)
from orchestrator.core.volumes.directories import pinning_directories_on
from orchestrator.core.volumes.groups import GroupedVolume, MoveGroup, is_superseded_on_node
from orchestrator.core.volumes.primary_nodes import command_to_allow_node, describe_lost_primary, is_primary_lost
from orchestrator.core.volumes.room import FreeResources, SlotRequirements, requirements_of_slots
from orchestrator.core.volumes.targets import MoveTargets
from orchestrator.core.volumes.users import VolumeSlotIndex
from orchestrator.features.findings.storage.remedies import volume_recovery_commands


def holder_of(snapshot: Snapshot, users: VolumeSlotIndex, name: str) -> Node:
    """The one node that has the volume of this name. Raises NotFound, FailedPrecondition."""
    volume = stored_volume_or_placeholder(snapshot, name)
    if not volume_pins_tasks(snapshot, name, (each.spec for each in users.mounts(name))):
        raise FailedPrecondition(f'volume "{name}" is a cache, or has options or a plugin, so it never moves')
    check_not_global(snapshot, name)
    used = {user.node_id for user in users.slots_of_volume(name) if user.node_id in snapshot.nodes}
    node_ids = {volume.home.node_id} - {""} or used or _with_files(snapshot, name)
    if not node_ids:
        raise NotFound(
            f'no node has a volume "{name}" that could move; caches and volumes with options never do. '
            "`swarmctl volume ls` lists what is there"
        )
    if len(node_ids) > 1:
        nodes = some_of(sorted(map(snapshot.nodes.name_of, node_ids)))
        way = "to move one: swarmctl service move SERVICE.SLOT NODE" if used else "a drain moves the one of its node"
        raise FailedPrecondition(f'the volumes "{name}" on {nodes} are different ones; {way}')
    return ready_source(
        snapshot, name, node_ids.pop(), next((user.service for user in users.slots_of_volume(name)), None)
    )


def _with_files(snapshot: Snapshot, name: str) -> set[str]:
    """The nodes with current contents. Empty ones count only if there are no others."""
    nodes = [
        node
        for node in trusted_nodes_reporting_volume(snapshot, name)
        if not is_superseded_on_node(snapshot, name, node)
    ]
    filled = [node for node in nodes if not any(each.is_empty for each in contents_reported_by(node, name))]
    return {node.id for node in filled or nodes}


def ready_source(snapshot: Snapshot, name: str, node_id: str, user: Service | None) -> Node:
    """The node from which a volume can move. Raises FailedPrecondition if the node is lost, or has lost the volume."""
    volume = copy_of(snapshot.volumes.on_node(name, node_id) or stored_volume_or_placeholder(snapshot, name))
    volume.home.node_id = node_id
    if is_primary_lost(snapshot, volume):
        if user is None or is_managed(snapshot, name):
            remedy = volume_recovery_commands(snapshot, volume)
        else:
            remedy = advice_without_primary(snapshot, user, name)
        raise FailedPrecondition(
            f'volume "{name}" {describe_lost_primary(snapshot, volume)}; wait for it, or: {remedy}'
        )
    check_ready(snapshot.nodes[node_id])
    return snapshot.nodes[node_id]


def check_move(
    snapshot: Snapshot, users: VolumeSlotIndex, group: MoveGroup, target: Node, rooms: FreeResources
) -> None:
    """Raises FailedPrecondition if the group cannot leave its node, or the target cannot take it.

    Otherwise the group takes its room."""
    for member in group.members:
        _check_free(snapshot, group.node, member)
    for service in group.services or [Service()]:
        _check_runs(snapshot, service, target)
    if name := MoveTargets(snapshot, users, group, rooms).conflicting_volume_name(target):
        remove = swarmctl("volume rm --node {} {}", node_reference(snapshot, target), name)
        raise FailedPrecondition(
            f'node "{node_name(target)}" has another volume "{name}", which a move never overwrites; '
            f"choose another node, or if you no longer need that volume: {remove}"
        )
    take_room(rooms, target, requirements_of_slots(snapshot, group.users))


def take_room(rooms: FreeResources, target: Node, needs: Sequence[SlotRequirements]) -> None:
    """Counts tasks that will move to the target. Raises FailedPrecondition if it has no room for them."""
    if why := rooms.why_full(target, needs):
        raise FailedPrecondition(f'node "{node_name(target)}" {why}; choose another node, or make room there')
    rooms.reserve(target, needs)


def _check_free(snapshot: Snapshot, node: Node, member: GroupedVolume) -> None:
    name = member.name
    check_not_global(snapshot, name)
    if member.cause == control.STAY_CAUSE_MISSING:
        raise FailedPrecondition(
            f'volume "{name}" is missing on {node_name(node)}; `swarmctl status` says how to continue'
        )
    if member.cause and (conflict := contents_conflict_on_node(snapshot, name, node)):
        remedy = volume_recovery_commands(snapshot, stored_volume_or_placeholder(snapshot, name))
        raise FailedPrecondition(f'volume "{name}" {conflict}; choose its contents: {remedy}')
    services = {user.service.id for user in member.users} if member.cause == control.STAY_CAUSE_LINKED else set()
    if bound := sorted(
        {str(each) for each in pinning_directories_on(snapshot, node.id) if each.service.id in services}
    ):
        raise FailedPrecondition(
            f'volume "{name}" cannot leave {node_name(node)}: its tasks have written to {some_of(bound)}, and directories '
            f"of the host never move; remove that mount, or drain the node and follow `{swarmctl('status')}`"
        )
    if member.cause:
        raise FailedPrecondition(f'volume "{name}" cannot leave {node_name(node)}: {why_stays(member.cause)}')


def _check_runs(snapshot: Snapshot, service: Service, node: Node) -> None:
    """Raises FailedPrecondition if the node cannot run the service's tasks. A blank service stands for any."""
    if allow := command_to_allow_node(service, node):
        raise FailedPrecondition(
            f'constraints keep service "{service.spec.name}" off "{node_name(node)}", and it must move too; '
            f"to allow it: {allow}"
        )
    refusals, demand = Refusals(), all_node_requirements(snapshot, service.id, service.spec.task)
    if reason := demand.why_node_is_unsuitable(node, refusals):
        raise FailedPrecondition(f'node "{node_name(node)}" {explain_unsuitable_node(reason, refusals, demand)}')
    if names := tally_node(snapshot, node).conflicting_services(service.spec.name, demand.avoid):
        raise FailedPrecondition(
            f'node "{node_name(node)}" runs service "{names[0]}", which must stay apart from "{service.spec.name}"; '
            "move that first"
        )

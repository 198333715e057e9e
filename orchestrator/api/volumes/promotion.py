"""`volume promote`: chooses the contents with which the tasks of a volume continue.

These functions only write the operator's decision into `Volume.home`. `orchestrator.core.controllers.volumes.primaries`
carries it out.
"""

from collections.abc import Sequence

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.ids import IdSource
from swarm.basics.names import some_of
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.storage.volumes import DRIVER, has_primary
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api.volumes.checks import check_not_global, check_ready
from orchestrator.api.volumes.releasing import places_named, release
from orchestrator.core.queries.advice import node_reference
from orchestrator.core.queries.lookup import find, find_node
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.scheduler.empty_volumes import node_for_empty_volume
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import contents_on_node, known_contents
from orchestrator.core.volumes.copies import volumes_mounted_with
from orchestrator.core.volumes.dependents import describe_dependents_at_risk
from orchestrator.core.volumes.primary_nodes import (
    best_reachable_copy,
    commands_to_allow_node_for_volume,
    complete_copies_of,
    create_or_update,
    default_copy_to_promote,
    is_missing_on_primary,
    is_primary_lost,
    services_using_volume,
    uncopied_sibling_volume,
)
from orchestrator.core.volumes.promotion import apply_promotion
from orchestrator.core.volumes.removal import check_volume_unused
from orchestrator.core.volumes.removed_nodes import clear_primary
from orchestrator.core.volumes.sets import volumes_promoted_with
from orchestrator.core.volumes.stranded import (
    SlotDataLocation,
    do_all_tasks_share_files,
    lost_or_stranded_locations,
    slot_locations_of_volume,
)
from orchestrator.core.volumes.usage import mounts_volume
from orchestrator.features.findings.storage.remedies import (
    commands_to_unpin,
    empty_start_warning,
    volume_recovery_commands,
)


def promote(
    snapshot: Snapshot, request: control_pb2.PromoteVolumeRequest, now: float, *, ids: IdSource
) -> list[Change]:
    """Chooses the contents of a volume whose tasks wait: its node is lost or cannot run them, or its contents conflict.

    Raises NotFound, FailedPrecondition, InUse, InvalidArgument."""
    if releases_slots(snapshot, request):
        return release(snapshot, request, _places(snapshot, request.reference))
    name = request.reference.rpartition(":")[2]
    volume = stored_volume_or_placeholder(snapshot, name)
    if (
        request.empty
        and not request.node
        and volume.home.HasField("removed")
        and not do_all_tasks_share_files(snapshot, volume)
    ):
        clear_primary(forgotten := copy_of(volume))  # its services came later, and want a volume on each node
        return [Update(forgotten)]
    whole = control_pb2.PromoteVolumeRequest(reference=name, node=request.node, empty=request.empty, own=request.own)
    return _promote_volume(snapshot, whole, now, ids=ids)


def taken_along(changes: Sequence[Change]) -> list[str]:
    """The names of the other volumes that the changes of `promote` affect. The first change is that of the volume itself."""
    others = (each.object for each in changes[1:] if isinstance(each, Update))
    return sorted(each.spec.name for each in others if isinstance(each, types_pb2.Volume))


def releases_slots(snapshot: Snapshot, request: control_pb2.PromoteVolumeRequest) -> bool:
    """Whether the request is about data that each node has by itself. Raises NotFound."""
    places = _places(snapshot, request.reference)
    if not places or places[0].data.kind != types_pb2.SlotData.KIND_VOLUME:
        return bool(places)
    volume = stored_volume_or_placeholder(snapshot, places[0].data.name)
    return (request.empty or ":" in request.reference) and not (
        volume.home.node_id or do_all_tasks_share_files(snapshot, volume)
    )


def _places(snapshot: Snapshot, reference: str) -> list[SlotDataLocation]:
    return places_named(snapshot, reference) if ":" in reference else slot_locations_of_volume(snapshot, reference)


def _promote_volume(
    snapshot: Snapshot, request: control_pb2.PromoteVolumeRequest, now: float, *, ids: IdSource
) -> list[Change]:
    volume = _to_promote(snapshot, request)
    name, primary = volume.spec.name, volume.home
    left = {
        each.data.node_id for each in lost_or_stranded_locations(snapshot, slot_locations_of_volume(snapshot, name))
    }
    is_usable = bool(primary.node_id) and not (is_primary_lost(snapshot, volume) or primary.conflict)
    if is_usable and not (request.empty and left):
        raise FailedPrecondition(
            f'volume "{name}" is on node "{snapshot.nodes.name_of(primary.node_id)}", which is up; to move it with all its '
            f"data: {swarmctl('volume move {} NODE', name)}"
        )
    if is_missing_on_primary(snapshot, volume):  # its tasks may still have the files open
        check_volume_unused(snapshot, snapshot.nodes[primary.node_id], name)
    node = _node_to_promote(snapshot, volume, request)
    check_ready(node)
    found = known_contents(snapshot, name, also=node.id)
    copies, has_copy = complete_copies_of(snapshot, volume), contents_on_node(found, node.id, own=False) is not None
    is_own = not request.empty and (request.own or not has_copy)
    is_kept_copy = any(copy.node.id == node.id for copy in copies)
    if (request.empty and (request.own or is_kept_copy)) or (is_own and not contents_on_node(found, node.id, own=True)):
        having = some_of([node_name(copy.node) for copy in copies]) or "no node"
        raise FailedPrecondition(f'copies of volume "{name}" are on: {having}; --empty is for a node without one')
    if not primary.node_id:
        _check_can_be_primary(snapshot, volume, node, left)
    together = _promoted_together(snapshot, volume, node, is_empty=request.empty)
    together[0].home.promoted_own, together[0].home.promoted_empty = is_own, request.empty
    if is_usable or not primary.node_id:  # no lease must expire first
        together[0].id = volume.id or ids()
        apply_promotion(snapshot, together[0], now)
    return [create_or_update(snapshot, each) for each in together]


def _to_promote(snapshot: Snapshot, request: control_pb2.PromoteVolumeRequest) -> types_pb2.Volume:
    """The volume's object, or a new one. Raises NotFound, and FailedPrecondition if there is nothing to choose from."""
    name = request.reference
    if not is_managed(snapshot, name):
        volume = stored_volume_or_placeholder(snapshot, name)
        is_known = known_contents(snapshot, name) or (request.empty and slot_locations_of_volume(snapshot, name))
        if (request.node or request.empty) and is_known:
            new = types_pb2.Volume(spec=types_pb2.VolumeSpec(name=name, driver=DRIVER), model=types_pb2.VolumeSpec())
            return volume if volume.id else new
        for service in snapshot.services:
            if mounts_volume(service.spec.task, name):
                remedy = advice_without_primary(snapshot, service, name)
                raise FailedPrecondition(f'volume "{name}" has no copies; to continue elsewhere: {remedy}')
    volume = find(snapshot, kinds.VOLUME, name)
    if not volume.home.node_id and not known_contents(snapshot, volume.spec.name):
        raise FailedPrecondition(f'volume "{volume.spec.name}" has no primary node yet, because no task has used it')
    return volume


def _node_to_promote(
    snapshot: Snapshot, volume: types_pb2.Volume, request: control_pb2.PromoteVolumeRequest
) -> types_pb2.Node:
    """The node that a promotion makes the primary.

    Without a choice of the operator, it is the node with the newest copy, unless better contents are known."""
    if request.node:
        return find_node(snapshot, request.node)
    if request.own:
        raise InvalidArgument("node: say where the volume is")
    if request.empty:
        if (node := node_for_empty_volume(snapshot, volume)) is None:
            unpin = commands_to_unpin(
                snapshot, services_using_volume(snapshot, volume), *_last_node(snapshot, volume)
            ).removesuffix(" && ")
            raise FailedPrecondition(
                f'no node without a copy can run the tasks of volume "{volume.spec.name}"; '
                + (f"first: {unpin}" if unpin else "they need an active node that meets their constraints")
            )
        return node
    if (copy := default_copy_to_promote(snapshot, volume)) is None:
        problem = (
            "has other contents than its copies"
            if best_reachable_copy(snapshot, volume)
            else "has no copy that can take over"
        )
        raise FailedPrecondition(
            f'volume "{volume.spec.name}" {problem}; to continue: {volume_recovery_commands(snapshot, volume)}'
        )
    return copy.node


def _last_node(snapshot: Snapshot, volume: types_pb2.Volume) -> tuple[str, str]:
    """The id of the node where tasks have used the volume, and its host name if it was removed."""
    used = (each.data.node_id for each in slot_locations_of_volume(snapshot, volume.spec.name))
    return next(used, ""), volume.home.removed.hostname


def _check_can_be_primary(snapshot: Snapshot, volume: types_pb2.Volume, node: types_pb2.Node, left: set[str]) -> None:
    """Checks that all tasks that use the volume can run on `node` from now on.

    They wait for the nodes in `left`, and give these up.

    Raises FailedPrecondition, InUse."""
    name = volume.spec.name
    check_not_global(snapshot, name)
    for other in snapshot.nodes.with_volume(name):
        if other.id != node.id and other.id not in left:
            check_volume_unused(snapshot, other, name)


def _promoted_together(
    snapshot: Snapshot, volume: types_pb2.Volume, node: types_pb2.Node, *, is_empty: bool
) -> list[types_pb2.Volume]:
    """The volume, its siblings and its set, promoted to the node. Raises FailedPrecondition if its tasks cannot run there."""
    name = volume.spec.name
    if allow := commands_to_allow_node_for_volume(snapshot, volume, node):
        raise FailedPrecondition(
            f'constraints keep the tasks of volume "{name}" off "{node_name(node)}"; first: {allow}'
        )
    if (
        not is_empty
        and is_primary_lost(snapshot, volume)
        and (other := uncopied_sibling_volume(snapshot, volume, node))
    ):
        restore = swarmctl("volume restore --restart --node {} {}", node_reference(snapshot, node), other)
        empty = swarmctl("volume promote --empty --node {} {}", node_reference(snapshot, node), other)
        others = describe_dependents_at_risk(
            snapshot, services_using_volume(snapshot, stored_volume_or_placeholder(snapshot, other))
        )
        raise FailedPrecondition(
            f'the tasks of volume "{name}" also need "{other}", which has no copy; {others}'
            f"{'First' if others else 'first'} restore it: {restore} < ARCHIVE, or give it up: {empty}"
        )
    together = [copy_of(volume)]
    of_set = [
        each
        for each in volumes_promoted_with(snapshot, volume)
        if not commands_to_allow_node_for_volume(snapshot, each, node)
    ]
    # A task needs all its volumes on one node.
    for sibling in {each.id: each for each in (*volumes_mounted_with(snapshot, volume), *of_set)}.values():
        copy = (
            default_copy_to_promote(snapshot, sibling, node.id) if sibling.home.node_id == volume.home.node_id else None
        )
        if copy is not None:
            together.append(copy_of(sibling))
    for each in together:
        each.home.promoted_node_id, each.home.promoted_own, each.home.promoted_empty = node.id, False, False
    return together


def is_managed(snapshot: Snapshot, name: str) -> bool:
    return has_primary(snapshot.table(kinds.VOLUME).by_name(name) or types_pb2.Volume())


def advice_without_primary(snapshot: Snapshot, service: types_pb2.Service, name: str) -> str:
    """Like `volume_recovery_commands`, for a volume that has no copies or backups and was never moved."""
    unpin = commands_to_unpin(snapshot, [service], *_last_node(snapshot, stored_volume_or_placeholder(snapshot, name)))
    empty = unpin + swarmctl("volume promote --empty {}", name)
    restore = unpin + swarmctl("volume restore --restart --node NODE {} < ARCHIVE", name)
    commands = empty if quorum_of(service.spec) else f"{restore}, or without a backup: {empty}"
    return empty_start_warning(snapshot, service) + commands

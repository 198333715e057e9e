"""Begins and cancels the moves of volumes to other nodes. `controllers.volumes.moving` carries them out.

A volume gets its stored `Volume` object and its primary node with its first move. A *namesake* is one of several
unrelated volumes that have the same name on different nodes. A namesake has a `Volume` object only while it moves.
Afterwards the record of its slot (`slot_data`) says where it is.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use.
"""

from collections.abc import Iterator

from swarm.basics.ids import IdSource
from swarm.rules.volume_versions import NAMESAKE
from swarm.specs.storage.volumes import DRIVER, has_contents
from swarm.v1.types_pb2 import NODE_STATE_READY, Namesake, SlotData, UsedVolume, Volume, VolumeHome, VolumeSpec

from orchestrator.core.store import Change, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.volumes.contents import contents_reported_by
from orchestrator.core.volumes.departures import volume_moving_away_from
from orchestrator.core.volumes.groups import GroupedVolume, MoveGroup, is_volume_known_absent_from, move_groups_of
from orchestrator.core.volumes.primary_nodes import set_primary
from orchestrator.core.volumes.slot_data import with_slot_data
from orchestrator.core.volumes.users import VolumeSlotIndex


def begin_group_move(
    snapshot: Snapshot, users: VolumeSlotIndex, group: MoveGroup, node_id: str, now: float, *, ids: IdSource
) -> Iterator[Volume]:
    """Yields the `Volume` objects to store so that the group's volumes begin to move to that node."""
    for member in group.members:
        known = snapshot.volumes.on_node(member.name, group.node.id)
        if known is not None and (known.home.node_id or not member.is_namesake):
            volume = copy_of(known)
        else:
            volume = _new_volume_object(users, group, member, ids())
        if not volume.home.node_id:
            set_primary(snapshot, volume, group.node.id, now, keeps_own=True)
        cancel_move(volume.home)
        volume.home.next_node_id = node_id
        if volume.HasField("namesake"):
            volume.namesake.source_node_id = group.node.id
        yield volume


def _new_volume_object(users: VolumeSlotIndex, group: MoveGroup, member: GroupedVolume, id_: str) -> Volume:
    labels = users.labels(member.name)
    volume = Volume(id=id_, spec=VolumeSpec(name=member.name, driver=DRIVER, labels=labels), model=VolumeSpec())
    if member.is_namesake:
        used = next((each for each in group.node.description.used_volumes if each.name == member.name), UsedVolume())
        volume.id = NAMESAKE + id_
        volume.namesake.CopyFrom(Namesake(source_node_id=group.node.id, used_at=used.used_at))
        for user in member.users:
            volume.namesake.slot = user.slot
            volume.namesake.services.append(user.service.spec.name)
    return volume


def cancel_move(home: VolumeHome) -> None:
    home.next_node_id, home.rate, home.for_drain = "", 0, False
    home.ClearField("leaving_since")


def cancel_group_moves(snapshot: Snapshot, group: MoveGroup) -> Iterator[Change]:
    """Cancels the moves of the group's volumes, so that they stay on their node."""
    for volume in map(
        copy_of, filter(None, (volume_moving_away_from(snapshot, name, group.node) for name in group.names))
    ):
        cancel_move(volume.home)
        yield Update(volume)


def finish_namesake_move(snapshot: Snapshot, volume: Volume) -> list[Change]:
    """The changes that remove a namesake's temporary `Volume` object, and record the node where its slot now has it.

    The list is empty while the move still needs the object."""
    node, namesake = snapshot.nodes.get(volume.home.node_id), volume.namesake
    removal: list[Change] = [Remove(kinds.VOLUME, volume.id)]
    if node is None:
        return removal
    if volume.home.next_node_id:  # a move ends by the rule that begins it, or it would begin again
        is_needed = not is_volume_known_absent_from(node, volume.spec.name) or any(
            move_groups_of(snapshot, VolumeSlotIndex(snapshot), node, [volume.spec.name])
        )
        return [] if is_needed else removal
    if volume.home.keeps_own or is_volume_known_absent_from(
        node, volume.spec.name
    ):  # it has not moved, or a user has removed it
        return removal
    if not has_contents(node, volume) or _is_source_unaware_of_move(snapshot, volume):
        return []
    entry = SlotData(slot=namesake.slot, kind=SlotData.KIND_VOLUME, name=volume.spec.name, node_id=node.id)
    services = filter(None, map(snapshot.services.by_name, namesake.services))
    return [*removal, *(Update(with_slot_data(snapshot, service, [entry])) for service in services)]


def _is_source_unaware_of_move(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether the node that a volume has left is up, and does not know yet that the moved volume has replaced its files."""
    source = snapshot.nodes.get(volume.namesake.source_node_id)
    if source is None or source.status.state != NODE_STATE_READY or source.id == volume.home.node_id:
        return False
    own = (each.contents for each in contents_reported_by(source, volume.spec.name) if each.is_own)
    return any(each.volume_id == volume.id and not each.successor.HasField("term") for each in own)

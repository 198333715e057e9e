"""Makes sure that containers mount the current files of a volume, and that no copy overwrites files with newer writes.

A volume's *contents* are one set of its files: those in use, a copy, or what a move left behind. The managers raise the
volume's *generation* when they choose other contents, as in a failover or move. The new *primary node*, which is the
one that uses the volume, then puts its copy, its own files, or an empty directory into use.

The previous contents are never merged. They are renamed to the volume `NAME.before-TIME`. If the copy has all their
writes, that volume is removed after their checksums were compared (`comparison.leftovers`).
"""

import asyncio

from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import Conflict, FailedPrecondition
from swarm.basics.names import superseded_volume
from swarm.host.paths import exists, is_dir
from swarm.rules import volume_versions
from swarm.rules.volume_versions import ContentsSource, Relation
from swarm.v1 import types_pb2 as types

from agent.host.disk import disk_error
from agent.volumes.copies import VolumeMetadata
from agent.volumes.inventory import is_empty
from agent.volumes.store import VolumeStore

SAME_AGE = 180.0  # seconds; the managers know the time of a copy without a version only roughly


def unused_name_for_replaced_files(store: VolumeStore, name: str, now: float) -> str:
    """An unused volume name `NAME.before-TIME` for the replaced contents of a volume. `now` is in seconds since the
    epoch."""
    while exists(store.path(aside := superseded_volume(name, now))):
        now += 1
    return aside


def check_usable_on(volume: types.Volume, node_id: str) -> None:
    """Raises FailedPrecondition unless the node is the volume's primary node, and the volume is not leaving it."""
    if volume.home.node_id != node_id or volume.home.HasField("leaving_since"):
        raise FailedPrecondition(f"the volume {volume.spec.name} belongs to another node now, or is moving to one")


async def put_chosen_files_into_use(store: VolumeStore, volume: types.Volume, node_id: str, clock: Clock) -> None:
    """Makes the volume's directory hold the contents that the managers chose: this node's copy, its own files, or none.

    The node `node_id` calls this before a container uses the volume. It can be interrupted at any point and repeated.
    Raises SwarmError if the volume belongs to another node, the chosen files are gone, or they cannot be put in place."""
    if not volume.home.node_id:
        return
    check_usable_on(volume, node_id)
    async with store.lock_for_choosing_files(volume.spec.name):
        try:
            await _put_into_use(store, volume, clock)
        except OSError as error:
            raise disk_error(error, store.path(volume.spec.name)) from error


async def _put_into_use(store: VolumeStore, volume: types.Volume, clock: Clock) -> None:
    name, place = volume.spec.name, store.path(volume.spec.name)
    own, copy = store.history.read(name), store.copies.metadata(name)
    place.parent.mkdir(parents=True, exist_ok=True)
    if volume.home.filled:
        _check_files_not_lost(store, volume, own)
    source = ContentsSource.OWN if volume.home.filled else volume_versions.choose(volume, own, copy)
    if source is ContentsSource.OWN:
        await asyncio.to_thread(
            _write_metadata_of_chosen_files, store, volume, None if exists(place) else VolumeMetadata()
        )
        return
    if source is ContentsSource.EMPTY:
        await save_copy_if_newer(
            store, volume, metadata_when_put_into_use(VolumeMetadata(), volume, store.swarm.epoch()), clock
        )
    duplicate = ""
    async with store.lock_unused(name), store.copies.locked(name, interrupt_after=0):
        await store.expected.discard(name)
        copy = store.copies.metadata(name) if source is ContentsSource.COPY else None
        if copy is None or exists(store.copies.complete_directory(name)):  # else an earlier attempt has moved it
            if exists(place):
                aside = unused_name_for_replaced_files(store, name, clock.wall())
                if _copy_has_all_local_writes(copy, store.history.read(name)):
                    duplicate = aside
                await store.change_on_disk(store.rename, name, aside)
            if copy is not None:
                spec = types.VolumeSpec(name=name, labels=volume.spec.labels)
                used_at = seconds_of(volume.namesake.used_at) or None
                await store.change_on_disk(store.replace, name, store.copies.complete_directory(name), spec, used_at)
        store.history.branch_at_next_advance(name)
        await asyncio.to_thread(
            _write_metadata_of_chosen_files, store, volume, copy or VolumeMetadata(), is_copy=copy is not None
        )
        await store.copies.remove_while_locked(name)
    if duplicate:  # last, so that an interruption loses nothing
        store.duplicates[duplicate] = name
        store.swarm.changed()


def _copy_has_all_local_writes(copy: VolumeMetadata | None, own: VolumeMetadata | None) -> bool:
    """Whether this node's copy (`copy`) certainly has all writes of the local volume that it replaces (`own`).

    False if the managers never gave the local volume a primary node, because its writes were then not recorded."""
    if copy is None or own is None or not (own.volume_id and own.version.branches):
        return False
    return volume_versions.contains(copy.version, own.version)


def metadata_when_put_into_use(
    taken: VolumeMetadata, volume: types.Volume, epoch: int, *, is_copy: bool = False
) -> VolumeMetadata:
    """The metadata that a volume gets when its primary node starts to use the files with the metadata `taken`.

    If these files are a copy (`is_copy`), the new version supersedes the files from which that copy was made."""
    version = volume_versions.on_primary(taken.version, volume, epoch)
    about = VolumeMetadata(volume=volume.spec.name, volume_id=volume.id, generation=volume.home.generation)
    about.version.CopyFrom(volume_versions.superseding(version, [taken.version.term] if is_copy else []))
    if taken.volume_id == volume.id:  # after a snapshot restore, the managers may count from a lower generation
        about.generation = max(about.generation, taken.generation)
    about.successor.CopyFrom(taken.successor)
    if not volume_versions.is_left_behind(about):
        about.ClearField("successor")
    return about


def _write_metadata_of_chosen_files(
    store: VolumeStore, volume: types.Volume, taken: VolumeMetadata | None, *, is_copy: bool = False
) -> None:
    """Writes the volume's metadata after this node has put the contents `taken` into use.

    If `taken` is None, the files that were in the volume's directory stay in use."""
    name = volume.spec.name
    with store.history.edit_metadata(name) as about:
        about.CopyFrom(
            metadata_when_put_into_use(about if taken is None else taken, volume, store.swarm.epoch(), is_copy=is_copy)
        )
        lacks_branch = not about.version.branches
    if lacks_branch and exists(store.path(name)):
        store.history.advance_before_writes(name)


def mark_as_replaced(store: VolumeStore, volume: types.Volume, node_name: str) -> None:
    """Records in the metadata of this node's old contents that the volume is now used on the node `node_name`.

    The record is on this node's disk, so restoring a snapshot of the managers' state cannot undo it. Raises OSError."""
    with store.history.edit_metadata(volume.spec.name) as about:
        if (successor := successor_of(about, volume, node_name, store.swarm.epoch())) != about.successor:
            about.successor.CopyFrom(successor)


def successor_of(own: VolumeMetadata, volume: types.Volume, node_name: str, epoch: int) -> types.Successor:
    """Returns the `successor` field for `own`, the metadata of this node's old files of the volume.

    If the managers have chosen other files, the result names the current primary node (`node_name`), and the term and time
    of that choice. Otherwise the result is `own.successor`, unchanged."""
    current = metadata_when_put_into_use(VolumeMetadata(), volume, epoch)
    if not is_replaced_by(own, current):
        return own.successor
    return types.Successor(node_name=node_name, term=current.version.term, since=volume.home.since)


async def rename_moved_namesakes(store: VolumeStore, clock: Clock) -> None:
    """Renames the old files of each namesake that has moved to another node to `NAME.before-TIME`.

    *Namesakes* are unrelated volumes with the same name on several nodes, such as one for each replica of a service. The
    rename frees the name, so that another replica can get a volume on this node.

    Volumes that a container uses are skipped. Raises InUse if a container starts to use one meanwhile, and OSError if the
    rename fails."""
    for about in await asyncio.to_thread(store.metadata_of_own_volumes):
        name, is_namesake = about.volume, about.volume_id.startswith(volume_versions.NAMESAKE)
        if is_namesake and volume_versions.is_left_behind(about) and not store.users(name):
            async with store.lock_for_choosing_files(name), store.lock_unused(name):
                if store.history.read(name) == about:
                    await store.expected.discard(name)
                    await store.change_on_disk(
                        store.rename, name, unused_name_for_replaced_files(store, name, clock.wall())
                    )


def is_replaced_by(own: VolumeMetadata, current: VolumeMetadata) -> bool:
    """Whether the managers have replaced this node's files of a volume (`own`) with those that are now in use
    (`current`)."""
    is_earlier = own.volume_id == current.volume_id and own.generation < current.generation
    return is_earlier or (
        volume_versions.has_version(own) and volume_versions.supersedes(current.version, own.version.term)
    )


def _check_files_not_lost(store: VolumeStore, volume: types.Volume, own: VolumeMetadata | None) -> None:
    """Raises FailedPrecondition if this node should have the volume's current files, but they are gone or outdated."""
    place = store.path(volume.spec.name)
    is_current = own is not None and own.volume_id == volume.id and own.generation >= volume.home.generation
    is_unknown = own is None or not own.volume_id
    was_put_back = is_unknown and is_dir(place) and not is_empty(place)
    if not (is_dir(place) and (is_current or was_put_back)):
        raise FailedPrecondition(
            f"the volume {volume.spec.name} is missing on this node; `swarmctl status` says what to do"
        )


async def save_copy_if_newer(store: VolumeStore, volume: types.Volume, incoming: VolumeMetadata, clock: Clock) -> None:
    """Saves this node's copy as a volume `NAME.before-TIME` if it has writes that the `incoming` files lack.

    Call this before `incoming` replaces the copy. Raises Conflict if the managers have not decided to give up those
    writes, and another SwarmError if the copy cannot be saved."""
    name = volume.spec.name
    async with store.copies.locked(name, interrupt_after=0):
        copy = store.copies.metadata(name)
        if copy is None or not must_save_copy(copy, incoming, volume):
            return
        try:
            if exists(store.copies.complete_directory(name)):  # else an earlier attempt has moved it
                await store.change_on_disk(
                    store.keep_as_volume,
                    unused_name_for_replaced_files(store, name, clock.wall()),
                    store.copies.complete_directory(name),
                )
        except OSError as error:
            raise disk_error(error, store.path(name)) from error
        finally:
            if not exists(store.copies.complete_directory(name)):  # a copy without its files must not become the volume
                await store.copies.remove_while_locked(name)


def must_save_copy(copy: VolumeMetadata, incoming: VolumeMetadata, volume: types.Volume) -> bool:
    """Whether a copy must be saved under another name before `incoming` replaces it.

    Raises Conflict if the copy has writes that `incoming` lacks, and the managers have not decided to give them up."""
    sent = VolumeMetadata(volume_id=volume.id, generation=incoming.generation, version=incoming.version)
    relation = volume_versions.compare(sent, copy)
    if relation in (Relation.NEWER, Relation.DIVERGED):
        raise Conflict(
            f"a copy of the volume {volume.spec.name} has writes that the volume lacks, so that copy was not overwritten; "
            "`swarmctl status` says what to do"
        )
    if relation is Relation.SUPERSEDED and not (
        volume_versions.has_version(sent) and volume_versions.has_version(copy)
    ):
        began_with = volume.home.contents_at
        is_later = seconds_of(copy.contents_at) > seconds_of(began_with) + SAME_AGE
        return volume.home.HasField("contents_at") and is_later
    return relation is not Relation.OLDER

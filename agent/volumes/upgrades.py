"""Takes and restores the volume snapshots that make a rollback possible.

A node takes them before a service gets another version, or before a stack gets a one-way release, whose changes to the
data the earlier release cannot read. A volume snapshot is an ordinary volume, `NAME.before-TIME`. A database is stopped
for its snapshot. Any other service, here called an *application*, may keep serving. A restore copies the snapshot and
never changes it, so a power cut at any step leaves the snapshot whole. A snapshot's label holds a *fingerprint*, a digest of
the names and times of its files. A snapshot that a user has written to no longer matches its fingerprint, and is never pruned.
"""

import hashlib
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from pathlib import Path

from swarm.basics.clock import Clock
from swarm.basics.errors import AlreadyExists, InUse, ResourceExhausted
from swarm.host import durable
from swarm.host.paths import exists

from agent.host.disk import make_room, within_room
from agent.volumes.additions import DataFiles, data_files_from_records
from agent.volumes.file_lists import list_files_and_apply
from agent.volumes.replication.capture import Limits, Quiesce, capture_together, has_reflinks
from agent.volumes.replication.generations import unused_name_for_replaced_files
from agent.volumes.replication.snapshots import CONTENT
from agent.volumes.store import VolumeStore

SNAPSHOT = "swarm.before-upgrade"  # the label of a database's volume snapshot
FAILED = "swarm.failed-upgrade"  # the label of the files that a rollback has replaced with a volume snapshot
RELEASE = "swarm.before-release"  # the label of a snapshot before a one-way release; upgrades do not displace it
APPLICATION = "swarm.before-version"  # the label of an application's snapshot; it displaces none of a database
KEPT = {SNAPSHOT: 2, FAILED: 1, RELEASE: 2, APPLICATION: 2}  # for each volume
_LIMITS = Limits(max_frozen=3600.0)  # the database is down anyway
_WHILE_SERVING = Limits(max_frozen=2.0)  # requests wait meanwhile
MAX_COPIED = 1 << 30  # bytes of an application's volumes, without reflinks


async def fingerprint(path: Path) -> str:
    """A digest that changes if any file below `path` changes. Raises OSError, SwarmError.

    It ignores the times of directories, so a lock file that was created and removed again does not change it."""
    return await list_files_and_apply(path, lambda records: _fingerprint_of_records(records()))


async def fingerprint_and_data_files(path: Path, target: str) -> tuple[str, DataFiles]:
    """The results of `fingerprint` and `list_data_files`, from one list of the files. Raises OSError, SwarmError."""
    return await list_files_and_apply(
        path, lambda records: (_fingerprint_of_records(records()), data_files_from_records(records(), target))
    )


def _fingerprint_of_records(records: Iterable[bytes]) -> str:
    """Computes the fingerprint from the records of a file list.

    The labels of snapshots store this digest, so the algorithm must stay the same in all releases."""
    combined = 0
    for record in records:  # in any order
        _, kind, name = record.split(b" ", 2)
        combined ^= int.from_bytes(hashlib.sha256(name if kind == b"d" else record).digest())
    return f"{combined:064x}"


async def take_database_snapshots(
    store: VolumeStore, snapshots: Mapping[str, str], quiesce: Quiesce, clock: Clock
) -> None:
    """Takes snapshots of a database's volumes at one instant. `snapshots` maps each volume to the name of its snapshot.

    It first prunes the oldest snapshots. It copies most files before it enters `quiesce`, which stops all writers. Raises
    OSError, SwarmError."""
    for name in snapshots:
        await _prune_snapshots(store, name, SNAPSHOT)
    async with _copy_to_scratch(store, snapshots, quiesce, clock) as contents:
        for name, content in contents.items():
            await store.change_on_disk(
                store.keep_as_volume, snapshots[name], content, {SNAPSHOT: await fingerprint(content)}
            )


async def reasons_to_skip_snapshots(store: VolumeStore, names: Collection[str], *, is_bounded: bool) -> dict[str, str]:
    """Finds the volumes whose snapshot would take too much space or time. Returns the reason for each, by volume name.

    A volume on a file system with reflinks is never skipped. The others get a snapshot, smallest first, as long as the disk
    has room for twice their total size and, if `is_bounded`, that total is below MAX_COPIED."""
    sizes = {}
    for name in names:
        if not has_reflinks(store.local_directory(name), store.path(name).parent):
            size = await store.size(name)
            sizes[name] = MAX_COPIED if size is None else size
    found, total = {}, 0
    for name in sorted(sizes, key=sizes.__getitem__):
        total += sizes[name]
        if is_bounded and total >= MAX_COPIED:
            found[name] = "the file system has no reflinks (copy-on-write), and a full copy would take 1 GiB or more"
            continue
        try:
            await make_room(store.path(name), 2 * total)  # the new version needs room too
        except ResourceExhausted:
            found[name] = (
                "the disk has too little room for a copy of the volume; free some space before the next update"
            )
    return found


async def take_application_snapshots(
    store: VolumeStore, snapshots: Mapping[str, str], quiesce: Quiesce, clock: Clock
) -> None:
    """Takes snapshots of an application's volumes at one instant, while the application may still serve requests.

    `snapshots` maps each volume to the name of its snapshot. The freeze may last at most 2 s. The earlier snapshots
    stay if the copy fails."""
    async with _copy_to_scratch(store, snapshots, quiesce, clock, _WHILE_SERVING) as contents:
        for name, content in contents.items():
            await _prune_snapshots(store, name, APPLICATION)
            await store.change_on_disk(
                store.keep_as_volume, snapshots[name], content, {APPLICATION: await fingerprint(content)}
            )


async def store_directory_as_release_snapshot(store: VolumeStore, volume: str, name: str, content: Path) -> None:
    """Turns the directory `content` into `name`, the snapshot of `volume` from before a one-way release.

    It replaces a snapshot of that name from an earlier attempt. Raises OSError, SwarmError."""
    await durable.sync_trees(content)
    if exists(store.path(name)):
        if not await _matches_fingerprint(store, name, RELEASE):
            raise AlreadyExists(
                f"the snapshot of the volume {volume} cannot be stored, because the volume {name} exists already "
                "with other files; remove that one if you no longer need it"
            )
        await store.remove(name)
    await _prune_snapshots(store, volume, RELEASE)
    await store.change_on_disk(store.keep_as_volume, name, content, {RELEASE: await fingerprint(content)})


async def restore_database_snapshots(
    store: VolumeStore, snapshots: Mapping[str, str], is_alone: Callable[[], bool], clock: Clock
) -> None:
    """Replaces each volume with a copy of its snapshot. Its current files are kept as a volume `NAME.before-TIME`.

    `is_alone` returns whether no other container has used the volumes since the snapshots. Raises InUse if one has, or
    if a snapshot was changed. Also raises OSError and other SwarmErrors."""
    for name in snapshots:
        await _prune_snapshots(store, name, FAILED)
    async with _copy_to_scratch(store, snapshots.values(), nullcontext, clock) as contents:
        touched = {name: await fingerprint(store.path(name)) for name in snapshots}
        are_as_kept = all([await _matches_fingerprint(store, each, SNAPSHOT) for each in snapshots.values()])

        def swap_in_snapshots() -> None:
            for name, snapshot in snapshots.items():
                store.history.record_restore(name, None, None)  # so the copies on other nodes follow
                aside = unused_name_for_replaced_files(store, name, clock.wall())
                store.replace_keeping_old(name, contents[snapshot], aside, {FAILED: touched[name]})

        async with store.locked(snapshots):
            if not are_as_kept or not is_alone():
                raise InUse(
                    "the volumes were not restored from their snapshots, because another container has used the volumes "
                    "or changed the snapshots, and its writes could be lost"
                )
            await store.change_on_disk(swap_in_snapshots)


@asynccontextmanager
async def _copy_to_scratch(
    store: VolumeStore, names: Collection[str], quiesce: Quiesce, clock: Clock, limits: Limits = _LIMITS
) -> AsyncIterator[dict[str, Path]]:
    """Copies the volumes, as they are at one instant, into scratch directories. Syncs those, and yields them by volume
    name."""
    async with AsyncExitStack() as stack:
        contents = {name: await stack.enter_async_context(store.scratch()) / CONTENT for name in names}
        place = next(iter(contents.values())).parent
        sizes = [await store.size(name) or 0 for name in names if not has_reflinks(store.local_directory(name), place)]
        await make_room(place, sum(sizes))
        targets = {store.local_directory(name): content for name, content in contents.items()}
        await within_room(place, capture_together(targets, quiesce, clock, limits))
        await durable.sync_trees(*contents.values())
        yield contents


async def _prune_snapshots(store: VolumeStore, name: str, label: str) -> None:
    """Removes the volume's oldest snapshots with this label, to make room for a new one within the limit in KEPT.

    A snapshot stays if it was changed, or if a container uses it."""
    aside = sorted((path.name for path in store.path(name).parent.glob(f"{name}.before-*")), reverse=True)
    labelled = [each for each in aside if each.rpartition(".")[0] == name and label in store.labels(each)]
    for old in labelled[KEPT[label] - 1 :]:
        if await _matches_fingerprint(store, old, label) and not store.users(old):
            await store.remove(old)


async def _matches_fingerprint(store: VolumeStore, name: str, label: str) -> bool:
    """Whether the files of the volume snapshot `name` are unchanged since their digest was stored in its `label`."""
    return store.labels(name).get(label) == await fingerprint(store.path(name))

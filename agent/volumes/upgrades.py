"""The snapshots that a node keeps before a service gets another version or a stack a one-way release, and their return.

A snapshot is an ordinary volume, `NAME.before-TIME`. It returns as a copy and never changes, so a power cut at any step leaves
it whole. Its label has a fingerprint of its files: a snapshot to which a user has written is never pruned.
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
from agent.volumes.additions import Inventory, inventory_of
from agent.volumes.file_lists import read_files
from agent.volumes.replication.capture import Limits, Quiesce, capture_together, has_reflinks
from agent.volumes.replication.generations import superseded_name
from agent.volumes.replication.snapshots import CONTENT
from agent.volumes.store import VolumeStore

SNAPSHOT, FAILED = (
    "swarm.before-upgrade",
    "swarm.failed-upgrade",
)  # labels; the second marks the files that were set aside
RELEASE = "swarm.before-release"  # the label of a snapshot before a one-way release; upgrades do not displace it
APPLICATION = "swarm.before-version"  # the label of an application's snapshot; it displaces none of a database
KEPT = {SNAPSHOT: 2, FAILED: 1, RELEASE: 2, APPLICATION: 2}  # for each volume
_LIMITS = Limits(max_frozen=3600.0)  # the database is down anyway
_WHILE_SERVING = Limits(max_frozen=2.0)  # requests wait meanwhile
MAX_COPIED = 1 << 30  # bytes of an application's volumes, without reflinks


async def fingerprint(path: Path) -> str:
    """A digest that changes with any file below `path`.

    A lock file that came and went does not count. Raises OSError, SwarmError."""
    return await read_files(path, lambda records: _digest(records()))


async def fingerprint_and_inventory(path: Path, target: str) -> tuple[str, Inventory]:
    """The results of `fingerprint` and `take_inventory`, from one list of the files. Raises OSError, SwarmError."""
    return await read_files(path, lambda records: (_digest(records()), inventory_of(records(), target)))


def _digest(records: Iterable[bytes]) -> str:
    """The labels of snapshots store this digest, so it must stay the same in all releases."""
    combined = 0
    for record in records:  # in any order
        _, kind, name = record.split(b" ", 2)
        combined ^= int.from_bytes(hashlib.sha256(name if kind == b"d" else record).digest())
    return f"{combined:064x}"


async def take_snapshots(store: VolumeStore, snapshots: Mapping[str, str], quiesce: Quiesce, clock: Clock) -> None:
    """Snapshots several volumes at one instant.

    `snapshots`: their names by volume. Copies most files before it enters `quiesce`. Raises OSError, SwarmError."""
    for name in snapshots:
        await _prune(store, name, SNAPSHOT)
    async with _copied(store, snapshots, quiesce, clock) as contents:
        for name, content in contents.items():
            await store.change(store.keep, snapshots[name], content, {SNAPSHOT: await fingerprint(content)})


async def too_costly(store: VolumeStore, names: Collection[str], *, is_bounded: bool) -> dict[str, str]:
    """The volumes that get no snapshot, each with the reason. Small ones get theirs first.

    If the copy `is_bounded`, it must be cheap. Otherwise it only needs room."""
    sizes = {}
    for name in names:
        if not has_reflinks(store.local(name), store.path(name).parent):
            size = await store.size(name)
            sizes[name] = MAX_COPIED if size is None else size
    found, total = {}, 0
    for name in sorted(sizes, key=sizes.__getitem__):
        total += sizes[name]
        if is_bounded and total >= MAX_COPIED:
            found[name] = "the file system has no reflinks, and the copy would take 1 GiB or more"
            continue
        try:
            await make_room(store.path(name), 2 * total)  # the new version needs room too
        except ResourceExhausted:
            found[name] = "the disk has too little room"
    return found


async def take_for_application(
    store: VolumeStore, snapshots: Mapping[str, str], quiesce: Quiesce, clock: Clock
) -> None:
    """Like `take_snapshots`, for volumes that may be in use. The earlier snapshots stay if it fails."""
    async with _copied(store, snapshots, quiesce, clock, _WHILE_SERVING) as contents:
        for name, content in contents.items():
            await _prune(store, name, APPLICATION)
            await store.change(store.keep, snapshots[name], content, {APPLICATION: await fingerprint(content)})


async def keep_for_release(store: VolumeStore, volume: str, name: str, content: Path) -> None:
    """Makes the captured `content` the volume's snapshot `name`. It replaces an earlier attempt. Raises OSError, SwarmError."""
    await durable.sync_trees(content)
    if exists(store.path(name)):
        if not await _is_as_kept(store, name, RELEASE):
            raise AlreadyExists(f"the volume {name} exists already")
        await store.remove(name)
    await _prune(store, volume, RELEASE)
    await store.change(store.keep, name, content, {RELEASE: await fingerprint(content)})


async def restore(store: VolumeStore, snapshots: Mapping[str, str], is_alone: Callable[[], bool], clock: Clock) -> None:
    """Puts the snapshots in the place of their volumes, whose files are set aside. Raises OSError, SwarmError.

    `is_alone`: whether no other container has used the volumes since the snapshots."""
    for name in snapshots:
        await _prune(store, name, FAILED)
    async with _copied(store, snapshots.values(), nullcontext, clock) as contents:
        touched = {name: await fingerprint(store.path(name)) for name in snapshots}
        are_as_kept = all([await _is_as_kept(store, each, SNAPSHOT) for each in snapshots.values()])

        def put_back() -> None:
            for name, snapshot in snapshots.items():
                store.history.restored(name, None, None)  # so the copies on other nodes follow
                aside = superseded_name(store, name, clock.wall())
                store.displace(name, contents[snapshot], aside, {FAILED: touched[name]})

        async with store.locked(snapshots):
            if not are_as_kept or not is_alone():
                raise InUse("another container has used the volumes or their snapshots")
            await store.change(put_back)


@asynccontextmanager
async def _copied(
    store: VolumeStore, names: Collection[str], quiesce: Quiesce, clock: Clock, limits: Limits = _LIMITS
) -> AsyncIterator[dict[str, Path]]:
    """Synced scratch directories with the files that the volumes have at one moment."""
    async with AsyncExitStack() as stack:
        contents = {name: await stack.enter_async_context(store.scratch()) / CONTENT for name in names}
        place = next(iter(contents.values())).parent
        sizes = [await store.size(name) or 0 for name in names if not has_reflinks(store.local(name), place)]
        await make_room(place, sum(sizes))
        targets = {store.local(name): content for name, content in contents.items()}
        await within_room(place, capture_together(targets, quiesce, clock, limits))
        await durable.sync_trees(*contents.values())
        yield contents


async def _prune(store: VolumeStore, name: str, label: str) -> None:
    """Makes room for one more volume with this label."""
    aside = sorted((path.name for path in store.path(name).parent.glob(f"{name}.before-*")), reverse=True)
    labelled = [each for each in aside if each.rpartition(".")[0] == name and label in store.labels(each)]
    for old in labelled[KEPT[label] - 1 :]:
        if await _is_as_kept(store, old, label) and not store.users(old):
            await store.remove(old)


async def _is_as_kept(store: VolumeStore, name: str, label: str) -> bool:
    return store.labels(name).get(label) == await fingerprint(store.path(name))

"""Makes the volumes for a clone of a stack, which is a second stack that starts with a copy of the first one's data.

The files come from other volumes of this node, or from their backups."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from pathlib import Path

from swarm.basics.clock import Clock
from swarm.basics.errors import AlreadyExists, DeadlineExceeded, FailedPrecondition, ResourceExhausted
from swarm.basics.names import STACK_LABEL
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host import durable
from swarm.host.paths import exists, is_dir
from swarm.host.restic import Restic
from swarm.v1.control_pb2 import Backup, BackupRepository
from swarm.v1.node_pb2 import CloneVolumesRequest, CloneVolumesResponse
from swarm.v1.types_pb2 import VolumeSpec

from agent.host.disk import disk_error, make_room, tree_sizes, within_room
from agent.volumes.replication.capture import capture_together, has_reflinks
from agent.volumes.replication.freezing import Frozen
from agent.volumes.replication.snapshots import CONTENT
from agent.volumes.store import VolumeStore

FIRST_REPORT = 2.0  # seconds; later reports come less often, because each one counts the files and adds a line
MAX_REPORT_INTERVAL = 60.0  # seconds
# Takes the name of a volume, the name of its volume snapshot, and the directory with the files.
type KeepAsSnapshot = Callable[[str, str, Path], Awaitable[None]]


async def clone(
    store: VolumeStore, request: CloneVolumesRequest, frozen: Frozen, clock: Clock, keep: KeepAsSnapshot | None = None
) -> AsyncGenerator[CloneVolumesResponse]:
    """Creates the requested volumes from other volumes or from backups. Yields the progress, and then the result.

    No volume appears before all are complete. A repeated call replaces the volumes that the first call created. If `keep` is
    given, it is called to store each copy as a volume snapshot for a rollback, instead of as a clone. Raises SwarmError."""
    response = CloneVolumesResponse()
    async with AsyncExitStack() as stack:
        places = {each.name: await stack.enter_async_context(store.scratch()) for each in request.volumes}
        live = {each.source: places[each.name] for each in request.volumes if not each.HasField("repository")}
        sizes = {name: await store.size(name) or 0 for name in live}
        unshared = [name for name, place in live.items() if not has_reflinks(store.local_directory(name), place)]
        response.shares_blocks = bool(live) and not unshared
        if unshared:
            await _make_room(live[unshared[0]], sum(sizes[name] for name in unshared))

        async def fill_scratch_directories() -> None:
            if live:
                response.frozen_seconds = await _capture_volumes(store, live, frozen, clock)
            if backups := await _restore_backups(request, places):
                response.contents_at.CopyFrom(min((each.contents_at for each in backups), key=lambda at: at.seconds))

        filling = asyncio.create_task(fill_scratch_directories())
        stack.push_async_callback(cancel_and_wait, filling)
        async with aclosing(_report_progress(filling, list(places.values()), sum(sizes.values()), clock)) as reports:
            async for report in reports:
                yield report
        await filling
        response.size_bytes = await _install_volumes_or_snapshots(store, request, places, keep)
    yield response


async def _report_progress(
    filling: asyncio.Task[None], places: list[Path], total: int, clock: Clock
) -> AsyncGenerator[CloneVolumesResponse]:
    """Regularly yields how many bytes the directories `places` have, until `filling` is done.

    `total` is the expected number of bytes, or 0 if it is unknown."""
    began = clock.monotonic()
    if total:
        yield CloneVolumesResponse(copied_bytes=0, size_bytes=total)
    while True:
        interval = min(max(FIRST_REPORT, (clock.monotonic() - began) / 5), MAX_REPORT_INTERVAL)
        await asyncio.wait([filling], timeout=interval)
        if filling.done():
            return
        with suppress(DeadlineExceeded):
            copied = sum(await tree_sizes(places))
            yield CloneVolumesResponse(copied_bytes=copied, size_bytes=total and max(total, copied))


async def _restore_backups(request: CloneVolumesRequest, places: Mapping[str, Path]) -> list[Backup]:
    """Restores each requested volume that starts from a backup into its directory in `places`. Returns the backups."""
    from_backups = (each for each in request.volumes if each.HasField("repository"))
    return [await _restore_backup(each.repository, each.backup_id, places[each.name]) for each in from_backups]


async def _install_volumes_or_snapshots(
    store: VolumeStore, request: CloneVolumesRequest, places: Mapping[str, Path], keep: KeepAsSnapshot | None
) -> int:
    """Turns the filled directories `places` into volumes, or with `keep` into volume snapshots.

    Returns their total size in bytes."""
    size = 0
    for each in request.volumes:
        content = places[each.name] / CONTENT
        try:
            if keep is None:
                await _install_volume(store, VolumeSpec(name=each.name, labels={STACK_LABEL: request.stack}), content)
            else:
                await keep(each.source, each.name, content)
        except OSError as error:
            raise disk_error(error, store.path(each.name)) from error
        size += await store.size(each.name) or 0
    return size


async def _make_room(place: Path, needed: int) -> None:
    try:
        await make_room(place, needed)
    except ResourceExhausted as error:
        raise ResourceExhausted(f"copying the volumes needs {needed / 1e6:,.0f} MB, but {error}") from None


async def _capture_volumes(store: VolumeStore, places: Mapping[str, Path], frozen: Frozen, clock: Clock) -> float:
    """Copies each volume into its directory in `places`, all at one instant. Returns the seconds for which containers
    were frozen."""
    targets = {store.local_directory(name): place / CONTENT for name, place in places.items()}
    scratch, seconds = next(iter(places.values())), 0.0

    @asynccontextmanager
    async def quiesce() -> AsyncIterator[None]:
        nonlocal seconds
        async with frozen(lambda: sorted({user for name in places for user in store.users(name)})):
            began = clock.monotonic()
            yield
        seconds = clock.monotonic() - began

    await within_room(scratch, capture_together(targets, quiesce, clock))
    return seconds


async def _restore_backup(repository: BackupRepository, backup_id: str, place: Path) -> Backup:
    """Restores a backup into `place`: the one with this id, or without an id the newest."""
    restic = Restic(repository)
    backups = [each for each in await restic.backups() if backup_id in ("", each.id)]
    if backup_id and not backups:
        raise FailedPrecondition(
            f"the backup {backup_id} of the volume {repository.volume} no longer exists; try again"
        )
    if not backups:
        raise FailedPrecondition(f"the volume {repository.volume} has no backup yet; wait for the first one")
    await within_room(place, restic.restore(backups[-1].id, place))
    if (place / CONTENT).is_symlink() or not is_dir(place / CONTENT):
        raise FailedPrecondition(
            f"the restic snapshot {backups[-1].id} is not a backup of the volume {repository.volume}; "
            "remove that snapshot from the volume's backup repository"
        )
    return backups[-1]


async def _install_volume(store: VolumeStore, spec: VolumeSpec, content: Path) -> None:
    """Makes the directory `content` the volume `spec.name`.

    It replaces an existing volume of that name that has the same labels. Raises AlreadyExists if the labels differ."""

    def put_in_place() -> None:
        store.replace(spec.name, content, spec)
        store.history.record_restore(spec.name, None, None)

    await durable.sync_trees(content)
    async with store.lock_unused_local(spec.name) as path:
        if exists(path) and store.labels(spec.name) != dict(spec.labels):
            raise AlreadyExists(f"the volume {spec.name} exists already; choose another name for the stack")
        await store.change_on_disk(put_in_place)

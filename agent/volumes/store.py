"""Stores the volumes of this node.

If a container uses a volume that does not exist yet, `VolumeStore` creates it, fills it from the image and mounts it if
it has options or a plugin. As in Docker, a new container also fills a volume that exists, but is empty. Its base class,
`VolumeInventory`, finds the volumes and their records on the disk.

A *standalone* container is one that belongs to no service, as after `docker run`. The managers give a replicated or
moved volume a *primary node*, which uses it. Other nodes may keep a *copy*.

Each volume has a lock. Creating, removing, copying or replacing a volume takes it, and containers that need it wait.

The node reports its most recently used volumes to the managers. So they know where the data of a re-created service is,
even while this node is down.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from weakref import WeakValueDictionary

from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition, InUse, NotFound, ResourceExhausted
from swarm.basics.names import FRESH_LABEL, SINGLE_WRITER_LABEL
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.pulse import Pulse
from swarm.host import durable
from swarm.host.paths import exists
from swarm.host.threads import in_own_thread
from swarm.rules.volume_versions import is_left_behind, summary
from swarm.specs.storage.volumes import (
    binds,
    differences,
    is_directory,
    is_single_writer,
    owner_of,
    plugin_of,
)
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from agent.host.disk import chown_tree, discard_tree, exchange, remove_tree, scratch
from agent.host.layout import Directories
from agent.host.mounting import unmount
from agent.volumes.accepted import AcceptedOptions
from agent.volumes.copies import CopyStore, VolumeMetadata
from agent.volumes.expected import ExpectedVolumes
from agent.volumes.history import VersionHistory
from agent.volumes.inventory import SCRATCH, VolumeInventory, is_empty, is_named_volume
from agent.volumes.mounting import (
    CHECK_TIMEOUT,
    COPY_TIMEOUT,
    check_same_driver_and_options,
    fill_from_image_directory,
    is_mounted,
    mount_volume,
)
from agent.volumes.plugins.drivers import Drivers
from agent.volumes.plugins.mounts import Kill, PluginVolumes
from agent.volumes.subpaths import fill_subpath, open_empty_subpath, release_subpaths

RELEASE_TIMEOUT = 10.0  # for tasks that are stopping
SHARED_PREFIX = "shared-"  # of the last part in the name of an anonymous volume that sidecars mount too
# The labels that a volume `NAME.before-TIME` does not inherit, because it must not pass for NAME.
_NOT_INHERITED = (FRESH_LABEL, "com.docker.compose.", "com.docker.volume.")


@dataclass(frozen=True)
class SwarmHooks:
    """The callbacks through which the volume store reaches the swarm. The defaults apply while this node is in no
    swarm."""

    node_id: str = ""
    epoch: Callable[[], int] = lambda: 0
    declared: Callable[[str], types.Volume | None] = lambda name: None  # the managers' declaration of a volume
    changed: Callable[[], None] = lambda: None  # called when the node's report of its volumes may have changed
    admit: Callable[[str], Awaitable[None]] = lambda name: asyncio.sleep(0)  # waits for the volume's lease
    stop_copying: Callable[[str], Awaitable[None]] = lambda name: asyncio.sleep(0)  # called after a removal
    catch_up: Callable[[str], Awaitable[None]] = lambda name: asyncio.sleep(0)  # updates the volume's copies


class VolumeStore(VolumeInventory):
    """Creates, mounts, replaces and removes the volumes of tasks and of standalone containers.

    `kill` kills a container that has lost the mount of a plugin's volume."""

    def __init__(
        self,
        directories: Directories,
        release_timeout: float = RELEASE_TIMEOUT,
        *,
        drivers: Drivers | None = None,
        kill: Kill = lambda _: asyncio.sleep(0),
        emit: Callable[[str, str, str, Mapping[str, str]], None] = lambda *_: None,
    ) -> None:
        """`emit` publishes an event, such as the creation of a volume, to the node's `EventFeed`."""
        super().__init__(directories)
        self._emit = emit
        self._release_timeout = release_timeout
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._released = Pulse()
        self._provided: set[str] = set()  # the containers that got volumes from this process
        self.skipped_snapshots: dict[str, tuple[str, str]] = {}  # volume → the last one that it did not get, and why
        self.sole_users: dict[str, str] = {}  # volume → a container; the entry goes when another one gets the volume
        # `NAME.before-TIME` → the volume that has all its writes. The former is removed if their checksums match.
        self.duplicates: dict[str, str] = {}
        self.set_aside: set[str] = set()  # the names in `Node.set_aside`
        self.copies = CopyStore(self._directory)
        self.history = VersionHistory(self._directory)
        self._accepted = AcceptedOptions(self._directory)
        self.expected = ExpectedVolumes(directories.state / "volumes-expected")
        self.plugins = PluginVolumes(self._directory, drivers or Drivers(), self.users, kill)
        self.swarm = SwarmHooks()

    @asynccontextmanager
    async def in_swarm(self, hooks: SwarmHooks) -> AsyncIterator[None]:
        """Uses these callbacks to the swarm while the block runs. Afterwards the store again works as on a host in no
        swarm."""
        self.swarm = hooks
        try:
            yield
        finally:
            self.swarm = SwarmHooks()

    # ------------------------------------------------------------------------------------------------------ for containers

    async def provide(
        self,
        container_id: str,
        spec: types.VolumeSpec,
        image: Path | None,
        *,
        writes: bool = True,
        mode: int = 0,
        is_new: bool = True,
    ) -> None:
        """Makes the volume `spec.name` ready for a container: creates it if it is missing, and mounts it. Raises
        SwarmError.

        A new volume is filled from the directory `image`, and gets that directory's owner and mode. `mode` overrides
        the mode. `writes` says that the container is about to start, and may write to the volume. The options are
        compared with those of the existing volume only if the container `is_new`: an older container has passed that
        check already."""
        async with self._lock(spec.name):
            try:
                if writes:
                    await asyncio.to_thread(self._check_may_write, container_id, spec)
                await asyncio.to_thread(self.record_use, container_id, spec.name, writes=writes)
                if self.sole_users.get(spec.name) != container_id:
                    self.sole_users.pop(spec.name, None)
                await self.swarm.admit(spec.name)
                # `Path.exists` would hang if the volume is mounted and its file server is gone.
                if spec.name not in await asyncio.to_thread(self._names):
                    await self._create(
                        spec,
                        image if is_directory(spec) else None,
                        standalone=self.is_standalone(container_id),
                        mode=mode,
                    )
                elif is_single_writer(spec) and not is_single_writer(stored := self._spec(spec.name)):
                    stored.labels[SINGLE_WRITER_LABEL] = "true"  # standalone containers must find it here
                    await run_shielded(asyncio.to_thread(self._write_spec, stored))
                if is_new:
                    self._check_same_options(spec)
                await self._mount_if_needed(container_id, spec.name, image)
                if writes and self._needs_version_history(spec.name):
                    await asyncio.to_thread(self.history.advance_before_writes, spec.name)
                self._provided.add(container_id)
                if not self.is_standalone(container_id):
                    self._record_time_of_use(spec.name)
                    self._mark_as_expected_if_data_volume(spec.name)
            except OSError as error:
                raise ResourceExhausted(f"the volume {spec.name} cannot be prepared: {error}") from error
            finally:
                self.swarm.changed()

    def accept_options_that_task_ran_with(self, task_id: str, wanted: types.VolumeSpec, at: float) -> None:
        """Lets mounts with the driver options of `wanted` use the existing volume, although it was created with other options.

        The task `task_id` has run with `wanted` until the time `at`. Nothing is recorded if that task used an earlier
        volume of the same name. Reads and writes files."""
        existing = self._spec(wanted.name)
        if not differences(wanted, existing) or wanted.name not in self._names():
            return
        is_older = self.created_at(wanted.name) <= at
        if is_older or wanted.name in self.used_by(task_id):  # else the task had another volume of this name
            self._accepted.add(wanted, existing)

    async def fill_if_empty(self, container_id: str, wanted: types.VolumeSpec, subpath: str, image: Path) -> None:
        """Fills an empty volume, or its empty `subpath`, from the directory `image`. Call this after `provide`.

        Other containers may use the volume already. A volume that a user has restored as empty stays empty. Raises
        SwarmError, OSError."""
        name = wanted.name

        def fill_from_image() -> bool:
            with open_empty_subpath(self.path(name), subpath) as target:
                if target is None or exists(self._restored_marker(name)):
                    return False
                spec, has_files = self._spec(name), not is_empty(image)
                if has_files:
                    self._check_may_write(container_id, spec)
                    if self._needs_version_history(name):
                        self.history.advance_before_writes(name)
                declared = (self.swarm.declared(name) or types.Volume()).spec
                owner = owner_of(spec) or owner_of(declared) or owner_of(wanted)
                fill_subpath(image, target, owner if is_directory(spec) else None)
                return has_files

        may_hang = not (
            subpath or self.is_directory(name)
        )  # its file server may be gone, and `change_on_disk` never gives up
        if may_hang and not await in_own_thread(partial(is_empty, self.path(name)), CHECK_TIMEOUT):
            return
        async with self._lock(name):
            if await self.change_on_disk(fill_from_image):
                await durable.sync_file_system(self.path(name))

    def record_if_restored_empty(self, name: str, content: Path) -> None:
        """Records whether the restored directory `content` is empty, so that no container fills the volume from its image
        again.

        Call this before `content` replaces the volume. Raises OSError."""
        if is_empty(content):
            durable.write_atomically(self._restored_marker(name), b"")
        else:
            self._restored_marker(name).unlink(missing_ok=True)

    def metadata_of_own_volumes(self) -> Sequence[VolumeMetadata]:
        """The metadata of the volumes whose primary node is or was this one."""
        names = set(self._names())
        return [about for about in self.history.all() if about.volume_id and about.volume in names]

    def version_reports(self) -> list[types.Contents]:
        """Reports the versions of this node's volumes and copies, for the managers. Reads files.

        Volumes without a primary node come last."""
        names = set(self._names())
        known = [about for about in self.history.all() if about.volume in names]
        users = self.all_users() if known else {}
        found = [summary(about.volume, about) for about in self.copies.all_metadata()]
        found += [self.history.version_report(about.volume, about, in_use=about.volume in users) for about in known]
        return sorted(found, key=lambda each: not each.volume_id)

    def is_single_writer(self, name: str, *specs: types.VolumeSpec) -> bool:
        """Whether the volume allows only one container to write, by its own labels or by those that a mount asks for
        (`specs`).

        If the managers store a spec for the volume, its labels replace those that the volume was created with."""
        declared = self.swarm.declared(name)
        return is_single_writer(*specs, self._spec(name) if declared is None else declared.spec)

    def has_provided_volumes_to(self, container_id: str) -> bool:
        """Whether the container got its volumes since swarmd last started."""
        return container_id in self._provided

    def lost_volumes(self) -> list[str]:
        """The volumes that tasks have used here, and whose files are gone. Reads files."""
        return self.expected.missing(self._names())

    def lock_for_choosing_files(self, name: str) -> asyncio.Lock:
        """The lock to hold while deciding where the files of the volume `name` come from, and while putting them in place.

        For example, they may come from this node's copy. This is not the lock that `locked` and `lock_unused` take."""
        return self._lock(f".{name}")

    def subpaths(self, container_id: str) -> Path:
        """The directory in which a container's volume subpaths are mounted while the container is created."""
        return self._directory / ".subpaths" / container_id

    async def release(self, container_id: str) -> None:
        """Releases the volumes of a container that is gone, and unmounts those that no other container uses.

        It also removes the container's anonymous volumes, except those that sidecars mount too."""
        release_subpaths(self.subpaths(container_id))  # an earlier agent process may have been killed meanwhile
        await self.plugins.release_mounts(container_id)
        used = await asyncio.to_thread(self.used_by, container_id)
        self.record_uses_ended(container_id)
        for name in used:
            async with self._lock(name):
                if not self.is_standalone(container_id):
                    # The task of an earlier process may have exited long ago, as in a power cut.
                    is_recent = container_id in self._provided or not is_directory(self._spec(name))
                    self._record_time_of_use(
                        name, None if is_recent else await asyncio.to_thread(self._estimate_last_use, name)
                    )
                if not self.users(name):
                    await self._unmount_unless_plugin_volume(name)
            self.swarm.changed()
        self._provided.discard(container_id)
        for name in self.anonymous_volumes_of(container_id):
            await self._remove_anonymous(self.path(name))
        self._released.beat()

    def anonymous_volumes_of(self, container_id: str) -> list[str]:
        """The names of the anonymous volumes that are removed with the container. Reads files."""
        names = self._names()
        return [
            each for each in names if each.startswith(f"anonymous.{container_id}.") and f".{SHARED_PREFIX}" not in each
        ]

    async def remove_unused_shared_pod_volumes(self, lasting: Callable[[], Container[str]]) -> None:
        """Removes the unused anonymous volumes that a task shared with its sidecars.

        `lasting` returns the ids of the pods (a task with its sidecars) whose volumes must stay."""
        volumes = list(self._directory.glob(f"anonymous.*.{SHARED_PREFIX}*"))
        kept = lasting() if volumes else ()
        for volume in volumes:
            if volume.name.split(".")[1] not in kept:
                async with self._lock(volume.name):
                    if exists(volume) and not self.users(volume.name):
                        await self._remove_anonymous(volume)

    async def _remove_anonymous(self, volume: Path) -> None:
        driver = self.plugin_of(volume.name) or "local"
        await self._remove_from_plugin(volume.name)
        await self._unmount_unless_plugin_volume(volume.name)  # before anything below it is removed
        self._spec_file(volume.name).unlink(missing_ok=True)
        await discard_tree(volume)
        self.swarm.changed()
        self._emit("volume", "destroy", volume.name, {"driver": driver})

    # ----------------------------------------------------------------------------------------------------- for users

    async def create(self, spec: types.VolumeSpec) -> containers.LocalVolume:
        """Creates an empty volume, or returns the existing one of that name. Raises SwarmError."""
        async with self._lock(spec.name):
            try:
                if spec.name not in await asyncio.to_thread(self._names):
                    await self._create(spec, None, standalone=True)
                    self.swarm.changed()
            except OSError as error:
                raise ResourceExhausted(f"the volume {spec.name} cannot be created: {error}") from error
            self._check_same_options(spec)
            made = containers.LocalVolume(spec=self._spec(spec.name), mountpoint=str(self.path(spec.name)))
            made.created_at.CopyFrom(timestamp(self._spec_file(spec.name).stat().st_mtime))
            made.users.extend(self.users(spec.name))
            return made

    def has_trace_of(self, name: str) -> bool:
        """Whether this node has any trace of the volume: its files, a copy, a record about it, or a container that uses
        it."""
        has_files = exists(self.path(name)) or name in self.copies.names()
        has_notes = name in self.expected or self.history.read(name) is not None or bool(self.plugin_of(name))
        return has_files or has_notes or bool(self.users(name))

    async def remove(self, name: str, *, keep_copy: bool = False, force: bool = False, counts: bool = False) -> int:
        """Removes a volume that no task uses. Unless `keep_copy` is set, it also removes this node's copy of that
        volume.

        With `counts`, it returns the number of bytes removed, and the space is free when it returns. With `force`, the
        node forgets a plugin's volume even if the plugin fails. Raises NotFound, InUse, FailedPrecondition."""
        async with self.lock_unused(name) as path:
            driver = self.plugin_of(name) or "local"
            await self._remove_from_plugin(name, force=force)
            had_copy = not keep_copy and name in self.copies.names()
            was_expected = await self.expected.discard(name)
            if not exists(path):
                self.history.forget(name)
            size = 0 if keep_copy else await self.copies.remove(name)
            if had_copy or was_expected or not exists(path):
                self.swarm.changed()
            if not exists(path):
                if had_copy or was_expected:
                    return size
                raise NotFound(f"there is no volume {name} on this node")
            await self._unmount_unless_plugin_volume(name)
            if counts:
                size += await self.size(name) or 0
            async with scratch(self._directory / SCRATCH, remove_tree if counts else discard_tree) as directory:
                path.rename(self._place_in_scratch(directory, name))
                self._remove_spec_and_markers(name)
                self.history.forget(name)
                self._accepted.forget(name)
                await self.swarm.stop_copying(name)
                await asyncio.to_thread(durable.sync, self._directory)
            self.swarm.changed()
            self._emit("volume", "destroy", name, {"driver": driver})
            return size

    @asynccontextmanager
    async def lock_unused(self, name: str) -> AsyncIterator[Path]:
        """Locks a volume that no container uses, and yields its directory. Containers that start meanwhile wait.

        It first waits a while for stopping tasks. Raises InUse if a container still uses the volume."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._release_timeout):
                released = self._released.upcoming
                while await asyncio.to_thread(self.users, name):
                    await released.wait()
                    released = self._released.upcoming
        async with self._lock(name):
            users = await asyncio.to_thread(self.users, name)
            self._check_no_standalone_users(name, users)
            if users:
                raise InUse(f"the volume {name} is used on this node by {', '.join(users)}; stop these tasks first")
            yield self.path(name)

    def local_directory(self, name: str) -> Path:
        """The volume's directory. Raises NotFound, or FailedPrecondition if a plugin or a mounted device stores its
        files."""
        if name not in self._names():
            raise NotFound(f"there is no volume {name} on this node")
        self._check_stored_locally(name)
        return self.path(name)

    @asynccontextmanager
    async def lock_unused_local(self, name: str) -> AsyncIterator[Path]:
        """Locks an unused volume whose files are stored on this node, and yields its directory.

        Raises InUse if a container uses it, and FailedPrecondition if a plugin or a mounted device stores its files."""
        async with self.lock_unused(name) as path:
            self._check_stored_locally(name)
            yield path

    def check_replaceable(self, name: str) -> None:
        """Checks that the volume's files could be replaced once its tasks have stopped. Reads files.

        Raises InUse if a standalone container uses the volume, and FailedPrecondition if a plugin or a mounted device
        stores its files."""
        self._check_no_standalone_users(name, self.users(name))
        self._check_stored_locally(name)

    def _check_no_standalone_users(self, name: str, users: Iterable[str]) -> None:
        if standalone := ", ".join(user[:12] for user in users if self.is_standalone(user)):
            raise InUse(f"the volume {name} is used on this node by {standalone}; remove these containers first")

    def _check_stored_locally(self, name: str) -> None:
        if plugin := self.plugin_of(name):
            raise FailedPrecondition(
                f"the plugin {plugin} stores the volume {name}, so swarmctl cannot copy, back up or restore it; "
                "use the tools of that storage"
            )
        device = self._spec(name).options.get("device")
        if device:
            raise FailedPrecondition(
                f"the files of the volume {name} are on {device}, which its driver options mount, so swarmctl cannot copy, "
                "back up or restore them; use the tools of that storage"
            )

    @asynccontextmanager
    async def locked(self, names: Iterable[str]) -> AsyncIterator[None]:
        """Holds the locks of these volumes, so that no container gets them meanwhile."""
        async with AsyncExitStack() as stack:
            for name in sorted(names):
                await stack.enter_async_context(self._lock(name))
            yield

    async def change_on_disk[**P, T](self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Runs `work`, which changes volumes on the disk, in a thread. Then it triggers a new report of this node's
        volumes.

        `work` is `replace`, `rename`, `keep_as_volume`, or a function that calls them. It runs to its end even if the caller is
        cancelled."""
        try:
            return await run_shielded(asyncio.to_thread(work, *args, **kwargs))
        finally:
            self.swarm.changed()

    def replace(
        self, name: str, content: Path, spec: types.VolumeSpec | None = None, used_at: float | None = None
    ) -> None:
        """Replaces a volume's files with the synced directory `content`, in one step. The old files end up in `content`.

        The caller is inside `lock_unused_local`. If the volume does not exist, it is created with `spec`. `used_at` is
        recorded as the time of its last use, and is now by default."""
        if exists(self.path(name)):
            exchange(content, self.path(name))
            durable.sync(self._directory, content.parent)
        else:
            self._write_spec(spec or types.VolumeSpec(name=name))
            durable.rename(content, self.path(name))
        self._record_time_of_use(name, used_at)
        self._mark_as_expected_if_data_volume(name)

    def add_labels(self, name: str, labels: Mapping[str, str]) -> None:
        """Adds or overwrites labels of a volume. That rewrites its spec file, and so changes its `created_at`. Raises
        OSError."""
        spec = self._spec(name)
        spec.labels.update(labels)
        self._write_spec(spec)

    def rename(self, name: str, new: str) -> None:
        """Gives a volume another name. The caller is inside `lock_unused`. Raises OSError."""
        spec = self._spec(name)
        spec.name = new
        self._write_spec(spec)
        durable.rename(self.path(name), self.path(new))
        self._spec_file(name).unlink(missing_ok=True)
        self._last_use_marker(name).unlink(missing_ok=True)
        self.history.forget(name)

    def keep_as_volume(self, name: str, content: Path, labels: dict[str, str] | None = None) -> None:
        """Turns the directory `content` into the new volume `name`, which has the form `NAME.before-TIME`.

        The new volume inherits most labels of the volume NAME, and also gets `labels`. Raises OSError, also if a volume
        `name` with files exists already."""
        original = name.rpartition(".")[0]
        own = {**(self.swarm.declared(original) or types.Volume()).spec.labels, **self.labels(original)}
        inherited = {key: value for key, value in own.items() if not key.startswith(_NOT_INHERITED)}
        durable.rename(content, self.path(name))
        self._write_spec(types.VolumeSpec(name=name, labels=inherited | (labels or {})))

    def replace_keeping_old(self, name: str, content: Path, aside: str, labels: dict[str, str] | None = None) -> None:
        """Replaces a volume with `content`, and keeps its old files as the volume `aside`. Raises OSError."""
        self.keep_as_volume(aside, content, labels)  # first, so that the old files are never in a scratch directory
        self.replace(name, self.path(aside))

    def scratch(self) -> AbstractAsyncContextManager[Path]:
        """A context with a temporary directory on the disk of the volumes, from which files can be renamed into a
        volume."""
        return scratch(self._directory / SCRATCH)

    # ---------------------------------------------------------------------------------------------------------- parts

    def _lock(self, name: str) -> asyncio.Lock:
        return self._locks.setdefault(name, asyncio.Lock())

    def _mark_as_expected_if_data_volume(self, name: str) -> None:
        """Records that the volume must exist on this node, so that its loss is noticed.

        It does nothing for anonymous volumes, caches, and volumes with driver options or a plugin."""
        if is_named_volume(name) and binds(self._spec(name)):
            self.expected.add(name)

    def _needs_version_history(self, name: str) -> bool:
        return (is_named_volume(name) and binds(self._spec(name))) or self.history.read(name) is not None

    def _check_same_options(self, wanted: types.VolumeSpec) -> None:
        """Raises FailedPrecondition if the existing volume has another driver or other driver options than `wanted`.

        Other options cause only a warning if this host is in no swarm, as in Docker, or if a task has already run with them."""
        existing = self._spec(wanted.name)
        check_same_driver_and_options(
            wanted, existing, is_lenient=not self.swarm.node_id or self._accepted.has(wanted, existing)
        )

    def _check_may_write(self, container_id: str, spec: types.VolumeSpec) -> None:
        """Checks that the container may write to the volume.

        Raises FailedPrecondition if a standalone container would write to outdated files. Raises InUse if the volume
        allows only one container to write, and another one does. Conflicts between two tasks are left to the
        managers."""
        name, is_standalone = spec.name, self.is_standalone(container_id)
        if is_standalone and self.swarm.node_id:
            about, declared = self.history.read(name), self.swarm.declared(name) or types.Volume()
            if declared.home.conflict or (about is not None and is_left_behind(about) and exists(self.path(name))):
                raise FailedPrecondition(
                    f"this node's files of the volume {name} are outdated, because another node or a backup has newer ones; "
                    "mount the volume read-only, or find the newer files with `swarmctl status` and `swarmctl volume ls`"
                )
        if not self.is_single_writer(name, spec):
            return
        for user in self.users(name):
            is_writing = name in self.written_by(user) if self.is_standalone(user) else is_standalone
            if is_writing and user != container_id:
                kind = "container" if self.is_standalone(user) else "task"
                raise InUse(
                    f"the volume {name} allows a single writer, and {kind} {user[:12]} uses it; "
                    f"stop that {kind} first, or mount the volume read-only"
                )

    async def _remove_from_plugin(self, name: str, *, force: bool = False) -> None:
        if self.plugin_of(name):
            await self.plugins.remove(self._spec(name), force=force)

    async def _create(self, spec: types.VolumeSpec, image: Path | None, *, standalone: bool, mode: int = 0) -> None:
        if binds(spec):
            self.expected.check_not_lost(spec.name, self.swarm.node_id)
        if plugin_of(spec):
            await self.plugins.create(spec)
        async with self.scratch() as directory:
            content = self._place_in_scratch(directory, spec.name)
            content.mkdir(mode=0o755)
            if image is not None:
                await fill_from_image_directory(image, content)
            if owner := owner_of(spec):
                await chown_tree(content, *owner, timeout=COPY_TIMEOUT)
            if mode:
                content.chmod(mode)
            if (image or owner or mode) and not spec.name.startswith("anonymous."):  # most go with their task
                await durable.sync_trees(content)
            await run_shielded(asyncio.to_thread(self._write_spec, spec))
            if (lost := self.history.read(spec.name)) is not None and lost.version.branches:
                self.history.forget(spec.name)  # its files were deleted, and the new ones must not pass for them
            if standalone and is_named_volume(spec.name):
                self._standalone_marker(spec.name).touch()
            self._restored_marker(spec.name).unlink(missing_ok=True)
            content.rename(self.path(spec.name))
            await asyncio.to_thread(durable.sync, self._directory)
        self._emit("volume", "create", spec.name, {"driver": spec.driver or "local"})

    async def _mount_if_needed(self, container_id: str, name: str, image: Path | None) -> None:
        """Mounts a volume that has options or a plugin, unless it is mounted already. An empty one is filled from the image."""
        if self.plugin_of(name):
            await self.plugins.mount_for_container(container_id, self._spec(name), image)
        elif (spec := self._spec(name)).options:
            await mount_volume(spec, self.path(name), image)

    async def _unmount_unless_plugin_volume(self, name: str) -> None:
        if is_mounted(self.path(name)) and not self.plugin_of(name):
            await asyncio.to_thread(unmount, self.path(name))  # it first writes to the file server, which may be gone

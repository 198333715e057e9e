"""Makes a *capture*: a local copy of a directory tree that shows one instant, although containers write to the tree. The
containers are frozen (paused) only for the last changes.

It starts from a list of the files with their inodes and ctimes (`listing`). A partial capture has only the files that
have changed since the list.

1. While containers run, each settled file (see below) is copied into a staging directory (`pool`), which records its
   version: the inode and its ctime.
2. While containers are frozen, the tree is compared with the list. Only versions that the pool lacks are copied. An unchanged
   file costs one `stat`, and an unchanged directory is not read.
3. After the thaw, the new tree is built from the pool. The source is not read again.

A file is settled if its ctime is older than the last sync, and no write to it was still running then (`running_writes`).
Any later change gives it a new ctime, even a write to a mapped page. So a file that changes during step 1 has another
version in step 2, and its torn copy is never used.
Copies are reflinks if the file system has them (XFS, btrfs). Those share their blocks with the source.

The files of a database never settle. Step 1 copies large ones anyway, and step 2 copies only their changed blocks (`blocks`).
If the changed blocks are not known, step 2 compares each file with its copy. Step 1 runs up to MAX_PASSES times, and the
duration of its last run predicts that of step 2.

The changed files are sent only after the thaw, because rsync takes many times longer for each file than `stat`.
"""

import asyncio
import math
import tempfile
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import IO

from swarm.basics.clock import Clock
from swarm.basics.errors import DeadlineExceeded, InternalError, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host import durable
from swarm.host.process import run
from swarm.host.threads import in_own_thread

from agent.host.disk import disk_error, remove_tree
from agent.volumes.blocks.changes import why_writes_are_not_traced
from agent.volumes.blocks.patches import BlockPatches
from agent.volumes.file_lists import change_detector, write_list
from agent.volumes.listing import SettledFiles
from agent.volumes.replication.pool import Limits as Limits  # noqa: PLC0414
from agent.volumes.replication.pool import StagedFiles
from agent.volumes.replication.pool import has_reflinks as has_reflinks  # noqa: PLC0414
from agent.volumes.running_writes import await_writes

MAX_PASSES = 4
SYNC_TIMEOUT = 600.0

type Quiesce = Callable[[], AbstractAsyncContextManager[None]]  # in this context no container changes the files


LIMITS = Limits()


async def sync_running_writes(source: Path, clock: Clock, limits: Limits) -> SettledFiles:
    """Waits for running writes, and syncs the file system of `source`. Raises SwarmError.

    The result says which files are now settled: any further change gives them a new ctime."""
    before = clock.wall() - limits.clock_tick
    try:
        writing = await in_own_thread(lambda: await_writes(source, before, before - limits.longest_write), SYNC_TIMEOUT)
    except TimeoutError as error:
        raise DeadlineExceeded(
            f"the volume {source.name} cannot be copied, because a write has been hanging for {SYNC_TIMEOUT:g} s; "
            f"check the disk of {source}"
        ) from error
    except (OSError, RuntimeError) as error:  # the latter if the host has no thread left
        raise InternalError(f"the volume {source.name} cannot be copied: {error}") from error
    await durable.sync_file_system(source)
    return SettledFiles(before, writing)


async def freeze_too_long_error(source: Path, limits: Limits, expected: float, cause: str = "") -> DeadlineExceeded:
    """Returns the error that says that freezing the containers would take `expected` seconds, which exceeds the limit.

    `cause` is the reason and the advice for the user. If it is empty, this function chooses them."""
    kind = (await run(["findmnt", "--noheadings", "--output=FSTYPE", "--target", source], check=False)).text.split()
    if not cause and (reason := why_writes_are_not_traced(source)) and not has_reflinks(source, source.parent):
        cause = (
            f"its large files must be read in full to find their changes, because {reason}; "
            f"put {source.parent} on XFS or btrfs, or on ext4 on a plain disk, LVM, LUKS or software RAID"
        )
    return DeadlineExceeded(
        f"the containers of the volume {source.name} (on {''.join(kind[-1:])}) would be frozen for about {expected:.0f} s, "
        f"and the limit is {limits.max_frozen:g} s: "
        + (
            cause
            or "it changes too fast or has too many files; give it a faster disk, or split it into several volumes"
        )
    )


async def capture(source: Path, target: Path, quiesce: Quiesce, clock: Clock, limits: Limits = LIMITS) -> None:
    """Creates `target` as a point-in-time copy of `source`. The last changes are copied inside `quiesce()`, which stops
    all writers.

    The parent of `target` is a scratch directory that the caller removes. Raises ResourceExhausted if the disk is full,
    or another SwarmError."""
    await capture_together({source: target}, quiesce, clock, limits)


async def capture_together(
    targets: Mapping[Path, Path], quiesce: Quiesce, clock: Clock, limits: Limits = LIMITS
) -> None:
    """Copies several directories as they are at one instant. `targets` maps each source to its target.

    Each target needs a scratch directory of its own as its parent. Otherwise it works like `capture`."""
    async with AsyncExitStack() as stack:
        captures = {}
        for source, target in targets.items():
            listing = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 – the stack closes it
            await write_list(source, await sync_running_writes(source, clock, limits), listing)
            made = Capture(source, target.parent, clock, listing, limits, whole=True)
            captures[target] = await stack.enter_async_context(made)
            await made.prepare()
        async with quiesce():
            for made in captures.values():
                await made.copy_last_changes()
        for target, made in captures.items():
            await made.build(target)


class Capture:
    """Makes a point-in-time copy of `source` in a scratch directory, in three steps.

    Call `prepare` while the containers run, `copy_last_changes` while they are frozen, and `build` afterwards. Unless
    `whole` is true, the copy has only the files that have changed since the file list `listing` was written. If only a file's
    changed blocks are collected, in `patches`, the copy leaves that file out.

    The steps raise ResourceExhausted if the disk is full, or another SwarmError."""

    def __init__(
        self,
        source: Path,
        scratch: Path,
        clock: Clock,
        listing: IO[bytes],
        limits: Limits,
        *,
        whole: bool,
        patches: BlockPatches | None = None,
    ) -> None:
        self._source, self._clock, self._listing, self._limits = source, clock, listing, limits
        self._pool = StagedFiles(source, scratch / "pool", listing, limits, patches, whole=whole)
        self._keeping_up: list[asyncio.Task[None]] = []
        self._thread = ThreadPoolExecutor(1)
        self._processes = AsyncExitStack()

    async def __aenter__(self) -> Capture:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._pool.abandoned = True
        async with self._processes:
            await cancel_and_wait(*self._keeping_up)
            await asyncio.to_thread(self._thread.shutdown)  # the thread must not write while the files are removed

    async def prepare(self, unsent: Iterable[bytes] = ()) -> None:
        """Copies most files while the containers still run.

        Raises DeadlineExceeded if copying the remaining files would freeze the containers for longer than `limits.max_frozen`.

        The files in `unsent` are captured even if they have not changed since the file list."""
        async with self._with_timeout_and_volume_errors(SYNC_TIMEOUT):
            self._changed = await self._processes.enter_async_context(change_detector(self._source, self._listing))
        async with self._with_timeout_and_volume_errors():
            await self._run_in_thread(self._pool.add_listed, unsent)
        took = math.inf
        for _ in range(MAX_PASSES):
            began, settled = self._clock.monotonic(), await sync_running_writes(self._source, self._clock, self._limits)
            synced = self._clock.monotonic()
            async with self._with_timeout_and_volume_errors(SYNC_TIMEOUT):
                changed = await self._changed()
            async with self._with_timeout_and_volume_errors():
                await self._run_in_thread(self._pool.add_before_freeze, changed, settled)
            took, before = self._clock.monotonic() - began, took
            expected = self._clock.monotonic() - synced
            if expected <= self._limits.max_frozen and (took <= self._limits.short_pass or took > before / 2):
                break
        if expected > self._limits.max_frozen:
            raise await freeze_too_long_error(self._source, self._limits, expected)
        self._keeping_up.append(asyncio.create_task(self._copy_changed_blocks_until_freeze()))

    async def _copy_changed_blocks_until_freeze(self) -> None:
        """Keeps copying the changed blocks of files that are still being written, so that little is left for the freeze.

        Other volumes or nodes may need minutes until they are ready for the freeze."""
        with suppress(OSError, SwarmError):  # `copy_last_changes` repeats the work
            while self._pool.followed:
                await asyncio.sleep(self._limits.keep_up)
                await self._run_in_thread(self._pool.update_tracked_files)

    async def copy_last_changes(self) -> None:
        """Copies the rest of the files. Call this while no container writes. Raises DeadlineExceeded if it takes too long."""
        async with self._with_timeout_and_volume_errors(self._limits.max_frozen):
            await cancel_and_wait(*self._keeping_up)
            await self._run_in_thread(self._pool.add_during_freeze, await self._changed())

    async def build(self, target: Path) -> None:
        """Builds the directory `target` from the captured files, and updates `listing` to the captured instant."""
        async with self._with_timeout_and_volume_errors():
            await self._run_in_thread(self._pool.build, target)
        await remove_tree(self._pool.directory)

    async def _run_in_thread(self, work: Callable[..., None], *arguments: object) -> None:
        await asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)

    @asynccontextmanager
    async def _with_timeout_and_volume_errors(self, timeout: float | None = None) -> AsyncIterator[None]:
        """Limits the block to `timeout` seconds, and turns a timeout or an OSError into an error that names the volume."""
        name = self._source.name
        try:
            async with asyncio.timeout(timeout) as deadline:
                yield
        except OSError as error:
            if deadline.expired():
                raise DeadlineExceeded(
                    f"the volume {name} changes too fast or has too many files: "
                    f"copying its last changes took longer than {timeout:g} s; "
                    "give it a faster disk, or split it into several volumes"
                ) from error
            raise disk_error(
                error, self._source, InternalError(f"the volume {name} cannot be copied: {error}")
            ) from error

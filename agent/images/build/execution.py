"""Executes the graph of one build. Each step waits for the trees that it reads, and then runs unless it is cached."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from swarm.basics.errors import InternalError, InvalidArgument, SwarmError, kind_named
from swarm.builds.dockerfile.instruction import Location
from swarm.concurrency.task_groups import first_failure

from agent.host.disk import disk_error, within_room
from agent.images.build import graph, keys
from agent.images.build.cache import BuildCache, CacheEntry
from agent.images.build.files import copying
from agent.images.build.files.digests import Digests
from agent.images.build.files.sources import hint_for
from agent.images.build.patching import Series, series_of
from agent.images.build.progress import BuildReporter, StepReport, printable
from agent.images.build.retention import STEP
from agent.images.build.run.runner import Runner
from agent.images.build.snapshots import MAX_LAYERS, BuildSnapshot, BuildWorkspace
from agent.images.build.sources import BuildSources, Fetched, context_patterns

MAX_PARALLEL = max(4, 2 * (os.cpu_count() or 1))  # steps of one build
MAX_REMEMBERED = 2000  # digests of files in snapshots and contexts
_LONGEST_DESCRIPTION = 200


class SourceDigests:
    """The digests of what steps read, for all builds. The files of one identity never change, so they are read only once."""

    def __init__(self, files: Digests) -> None:
        self.files = files
        self._known: dict[str, str] = {}

    async def of_copy(self, sources: BuildSources, copy: graph.Copy) -> str:
        trees = [source.tree for source in copy.sources]
        return await self._digest(sources, trees, copy, lambda roots: self.files.of_copy(copy, roots))

    async def of_mount(self, sources: BuildSources, tree: graph.Tree, path: str) -> str:
        if tree in sources.snapshots and not path.strip("/."):
            return sources.snapshots[tree].identity  # reading a whole image would take longer than most steps
        return await self._digest(sources, [tree], path, lambda roots: self.files.of(roots[0], path, hint_for(tree)))

    async def _digest(
        self,
        sources: BuildSources,
        trees: Sequence[graph.Tree],
        selection: object,
        read: Callable[[list[Path]], Awaitable[str]],
    ) -> str:
        identities = [sources.identity_of(tree) for tree in trees]
        key = keys.digest_of(identities, selection) if all(identities) else ""
        if key in self._known:
            return self._known[key]
        async with AsyncExitStack() as stack:
            digest = await read(await _roots(sources, trees, stack))
        if key:
            if len(self._known) >= MAX_REMEMBERED:
                del self._known[next(iter(self._known))]
            self._known[key] = digest
        return digest


class Execution:
    """Executes the steps of one build.

    The steps in `fresh` run although they are cached. The entries in `taken` must be released.

    Only builds with the same `scope` share cached steps, whose keys do not cover the secrets that they read.
    `repositories` are those of the image's names. With `may_patch`, steps may have two layers (`patching`)."""

    def __init__(
        self,
        cache: BuildCache,
        digests: SourceDigests,
        workspace: BuildWorkspace,
        sources: BuildSources,
        runner: Runner,
        *,
        progress: BuildReporter,
        fresh: Collection[graph.Step],
        scope: str,
        repositories: Collection[str] = (),
        may_patch: bool = False,
        ignore_times: bool = False,
    ) -> None:
        self._cache = cache
        self._digests = digests
        self._workspace = workspace
        self._sources = sources
        self._runner = runner
        self._progress = progress
        self._fresh = fresh
        self._scope = scope
        self.read_files: set[str] = set()  # digests of those that came from no image or stage
        self._repositories = repositories
        self._may_patch = may_patch
        self._ignore_times = ignore_times
        self._slots = asyncio.Semaphore(MAX_PARALLEL)
        self._group: asyncio.TaskGroup
        self._tasks: dict[graph.Tree, asyncio.Task[None]] = {}
        self._patterns: Mapping[str, Sequence[str]] = {}
        self._executed: set[str] = set()  # keys of steps
        self._emptied: set[str] = set()  # keys of cache mounts
        self.taken: list[CacheEntry] = []

    async def snapshot_of(self, result: graph.Tree) -> BuildSnapshot:
        """Builds `result`. The first failure cancels all other steps. Call it once."""
        self._patterns = context_patterns(result)
        result = _as_root(result)
        copies = sum(isinstance(step.operation, graph.Copy) for step in keys.steps_of(result))
        if _count_layers(result, self._sources.snapshots) + copies > MAX_LAYERS:
            self._may_patch = False
        async with first_failure() as self._group:
            await self._ready([result])
        return self._sources.snapshots[result]

    async def _ready(self, trees: Collection[graph.Tree]) -> None:
        missing = [tree for tree in trees if tree not in self._sources.snapshots]
        for tree in missing:
            if tree not in self._tasks:
                self._tasks[tree] = self._group.create_task(self._provide(tree))
        for tree in missing:
            await asyncio.shield(self._tasks[tree])  # other steps may wait for it too

    async def _provide(self, tree: graph.Tree) -> None:
        if isinstance(tree, graph.Step):
            parent = _as_root(tree.parent)
            await self._ready([parent, *keys.inputs(tree)])
            with self._progress.step(tree.title) as report, _located(tree.location, self._workspace.directory):
                self._sources.snapshots[tree] = await self._step(tree, self._sources.snapshots[parent], report)
        else:
            assert isinstance(tree, Fetched), "base images are resolved before the build"
            async with self._slots:
                await self._sources.fetch(tree, self._patterns[tree.name] if isinstance(tree, graph.Context) else ())

    async def _step(self, step: graph.Step, parent: BuildSnapshot, report: StepReport) -> BuildSnapshot:
        async with self._slots:
            digests, mounts = await self._read(step.operation)
        settings = self._runner.settings.in_key if isinstance(step.operation, graph.Run) else None
        key = keys.step_key(self._scope + parent.identity, step.operation, digests, settings)
        name = series_of(step, self._scope + parent.identity, self._repositories)
        series = Series(self._cache, self._workspace, name, key) if name and self._may_patch else None
        # Another build may be running the same step. Its result then serves both.
        async with self._cache.lock(key):
            # Equal steps of two stages share one result even without the cache, because the next build finds only one.
            is_fresh = step in self._fresh and key not in self._executed
            if is_fresh and name:
                self._cache.end_series(name)
            entries = [] if is_fresh else self._cached(key, series)
            report.cached = bool(entries)
            self.taken += entries
            if not entries:
                async with self._slots:
                    entries = await self._new_result(step, parent, mounts, report, key=key, series=series)
                self._executed.add(key)
        self._note_files(step, digests, mounts)
        inputs = keys.step_key(parent.inputs, step.operation, self._portable(step, digests, mounts), settings)
        return replace(self._workspace.after(parent, *entries), inputs=inputs)

    def _cached(self, key: str, series: Series | None) -> list[CacheEntry]:
        """Takes the cached entries of a step.

        The series goes first, so that another kind of build does not change the id of the deployed image."""
        if series is not None and (entries := series.cached()):
            return entries
        entry = self._cache.take(key)
        return [entry] if entry else []

    async def _new_result(
        self,
        step: graph.Step,
        parent: BuildSnapshot,
        mounts: Mapping[graph.Mount, str],
        report: StepReport,
        *,
        key: str,
        series: Series | None,
    ) -> list[CacheEntry]:
        """Returns a whole result, or a base and its patch, and adds them to `taken`."""
        listing = None
        if series is not None and isinstance(copy := step.operation, graph.Copy):
            async with self._sources.mounted(copy.sources[0].tree) as source:
                listing = await self._digests.files.listing(copy, source, ignore_times=self._ignore_times)
                if listing and (entries := await series.patched(copy, source, listing, parent)):
                    self.taken += entries
                    return entries
        async with self._cache.new(STEP, key, printable(step.title)[:_LONGEST_DESCRIPTION]) as entry:
            await within_room(entry.files, self._execute(step, parent, entry, mounts, report))
            if series is not None and listing:
                await series.make_base(entry, listing)
        self.taken.append(entry)
        return [entry]

    def _note_files(self, step: graph.Step, digests: list[str], mounts: Mapping[graph.Mount, str]) -> None:
        snapshots = self._sources.snapshots
        if isinstance(step.operation, graph.Copy) and not all(tree in snapshots for tree in keys.inputs(step)):
            self.read_files.update(digests)
        for mount, digest in mounts.items():
            if isinstance(mount, graph.BindMount) and mount.tree not in snapshots:
                self.read_files.add(digest)

    def _portable(self, step: graph.Step, digests: list[str], mounts: Mapping[graph.Mount, str]) -> list[str]:
        """`digests`, with the inputs of other stages in place of their files, which may differ from node to node."""
        trees, snapshots = keys.inputs(step), self._sources.snapshots
        if isinstance(step.operation, graph.Run):
            sources = (
                (mount.tree, mounts[mount]) for mount in mounts if isinstance(mount, graph.BindMount | graph.CacheMount)
            )
            return [snapshots[tree].inputs if isinstance(tree, graph.Step) else digest for tree, digest in sources]
        return [snapshots[tree].inputs for tree in trees] if all(tree in snapshots for tree in trees) else digests

    async def _read(self, operation: graph.Operation) -> tuple[list[str], dict[graph.Mount, str]]:
        """The digests of the files that the operation reads, and that of each mount that has files."""
        if isinstance(operation, graph.Run):
            mounts: dict[graph.Mount, str] = {
                mount: await self._digests.of_mount(self._sources, mount.tree, mount.path)
                for mount in operation.mounts
                if isinstance(mount, graph.BindMount | graph.CacheMount) and mount.tree
            }
            return [mounts.get(mount, "") for mount in operation.mounts], mounts
        digests = [await self._digests.of_copy(self._sources, operation)] if isinstance(operation, graph.Copy) else []
        return digests, {}

    async def _execute(
        self,
        step: graph.Step,
        parent: BuildSnapshot,
        entry: CacheEntry,
        mounts: Mapping[graph.Mount, str],
        report: StepReport,
    ) -> None:
        operation = step.operation
        async with AsyncExitStack() as stack:
            root = await stack.enter_async_context(self._workspace.writing(parent.directories, entry.files))
            if isinstance(operation, graph.Copy):
                await copying.copy(operation, await _roots(self._sources, keys.inputs(step), stack), root)
            elif isinstance(operation, graph.MakeDirectory):
                await copying.make_directory(operation, root)
            else:
                if step in self._fresh:
                    await self._empty_cache_mounts(operation, mounts)
                await self._runner.run(operation, root, mounts, report)

    async def _empty_cache_mounts(self, run: graph.Run, digests: Mapping[graph.Mount, str]) -> None:
        """Discards the step's cache mounts, once in a build.

        As in Docker, a build without the cache starts with empty ones."""
        for mount in run.mounts:
            key = keys.mount_key(mount, digests.get(mount, "")) if isinstance(mount, graph.CacheMount) else ""
            if key and key not in self._emptied:
                self._emptied.add(key)
                await self._cache.discard(key)


def _count_layers(result: graph.Tree, bases: Mapping[graph.Tree, BuildSnapshot]) -> int:
    """The layers of the highest stage. Raises InvalidArgument for the step that would be one layer too many."""
    layers = {tree: base.layers for tree, base in bases.items()}
    for last in keys.steps_of(result):
        tree: graph.Tree = last
        uncounted = []
        while isinstance(tree, graph.Step) and tree not in layers:
            uncounted.append(tree)
            tree = tree.parent
        below = 1 if isinstance(tree, Fetched) else layers.get(tree, 0)
        for count, step in enumerate(reversed(uncounted), below + 1):
            if count > MAX_LAYERS:
                problem = f"a stage can have at most {MAX_LAYERS} layers, with those of its base; join some steps"
                raise InvalidArgument(printable(f"{step.location}: {problem}"))
            layers[step] = count
    return max(layers.values(), default=0)


def _as_root(tree: graph.Tree) -> graph.Tree:
    """The tree as the root filesystem of a stage.

    If a stage starts from a context, its first layer is a copy of that context."""
    if not isinstance(tree, Fetched):
        return tree
    copy = graph.Copy((graph.Selection(tree, "/"),), "/")
    return graph.Step(graph.Scratch(), copy, Location("--build-context", 1), "[internal] copy the build context")


async def _roots(sources: BuildSources, trees: Sequence[graph.Tree], stack: AsyncExitStack) -> list[Path]:
    roots = {tree: await stack.enter_async_context(sources.mounted(tree)) for tree in dict.fromkeys(trees)}
    return [roots[tree] for tree in trees]


@contextmanager
def _located(location: Location, place: Path) -> Iterator[None]:
    """Adds the file and line of a step to its errors."""
    try:
        try:
            yield
        except OSError as error:
            raise disk_error(error, place, InternalError(f"the step cannot be executed: {error}")) from error
    except SwarmError as error:
        raise kind_named(error.kind)(printable(f"{location}: {error}")) from error

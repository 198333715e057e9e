"""Gives a large COPY of a directory a patch (`files.patches`) instead of a whole new layer.

The results of one COPY on one parent, for the same team and the same repositories, form a *series*. Its whole results keep a
listing of their files, and the newest one is the base of the next patch. So an image never holds files of another repository
or team. The cache key of a patch covers its base, so other builds and earlier releases do not find it.

The base still has the old contents of changed files, which may be secrets. So only images that stay in the swarm get
patches, and `storage.flattening` merges the two layers if a user pushes or saves such an image.
"""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from agent.host.disk import within_room
from agent.images.build import graph, keys
from agent.images.build.cache import BuildCache, CacheEntry
from agent.images.build.files import copying, patches
from agent.images.build.files.patches import Listing
from agent.images.build.retention import STEP
from agent.images.build.snapshots import BuildSnapshot, BuildWorkspace


def series_of(step: graph.Step, parent: str, repositories: Collection[str]) -> str:
    """The name of the series whose base the step may patch.

    `parent` is as in `keys.step_key`. Returns "" for a step that never gets a patch."""
    copy = step.operation
    if not isinstance(copy, graph.Copy) or len(copy.sources) != 1 or copy.parents or not repositories:
        return ""
    tree = copy.sources[0].tree
    if isinstance(tree, graph.Text | graph.Download):
        return ""
    source = tree.stage if isinstance(tree, graph.Step) else tree
    return keys.digest_of("series", parent, copy, source, sorted(repositories))


@dataclass(frozen=True)
class Series:
    """One step of a build in its series. `key` is its cache key. The methods that return entries have taken them."""

    cache: BuildCache
    workspace: BuildWorkspace
    name: str
    key: str

    def cached(self) -> list[CacheEntry]:
        """A whole result, or a base and its patch, or nothing."""
        for base in self.cache.in_series(self.name):
            if base.key == self.key:
                return [self.cache.hold(base)]
            if patch := self.cache.take(self._patch_key(base)):
                return [self.cache.hold(base), patch]
        return []

    async def patched(
        self, copy: graph.Copy, source: Path, listing: Listing, parent: BuildSnapshot
    ) -> list[CacheEntry]:
        """The base and a new patch, or nothing if the step needs a whole layer. Raises SwarmError and OSError."""
        base = next(self.cache.in_series(self.name), None)
        if base is None:
            return []
        self.cache.hold(base)
        try:
            entry = await self._write_patch(base, copy, source, listing, parent)
            return [self.cache.hold(base), entry] if entry else []
        finally:
            self.cache.release([base])

    async def _write_patch(
        self, base: CacheEntry, copy: graph.Copy, source: Path, listing: Listing, parent: BuildSnapshot
    ) -> CacheEntry | None:
        before = await asyncio.to_thread(patches.read_listing, base.listing)
        if before is None:
            return None
        patched = await asyncio.to_thread(patches.read_names, base.patched_names)
        patch = await asyncio.to_thread(patches.patch_between, before, listing, base.patched_bytes, patched)
        if patch is None:
            return None
        async with self.workspace.writing(parent.directories) as below:
            place = await copying.place_of_patch(copy, below)
        await asyncio.to_thread(patches.add_names, set(patch.written) - patched, base.patched_names)
        async with (
            self.cache.new(STEP, self._patch_key(base), base.description) as entry,
            self.workspace.writing((base.files, *parent.directories), entry.files) as root,
        ):
            await within_room(entry.files, copying.copy_patch(copy, patch, place, source, root))
        base.patched_bytes += patch.size
        return entry

    async def make_base(self, entry: CacheEntry, listing: Listing) -> None:
        """Makes a result the base of later patches.

        Call it before the whole result `entry` is added to the cache. Raises OSError."""
        await asyncio.to_thread(patches.write_listing, listing, entry.listing)
        entry.series = self.name

    def _patch_key(self, base: CacheEntry) -> str:
        """The cache key of a patch for `base`.

        Up to level 10, patches could delete files; they have other keys, so no build finds them."""
        return keys.digest_of("patch without deletions", base.id, self.key)

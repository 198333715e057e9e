"""Measures the old files of volumes that a move, failover or restore has replaced, so that `status` can show their size.

The managers also need the sizes of the anonymous volumes that are retained for a rollback, because they keep the largest.

Adding up the file sizes takes long, and nothing writes to these volumes. So each volume is measured once, in the background.
"""

from collections.abc import Sequence
from contextlib import suppress

from swarm.basics.errors import SwarmError
from swarm.basics.names import is_superseded_volume
from swarm.rules.volume_versions import is_left_behind
from swarm.v1.types_pb2 import Contents, UsedVolume

from agent.volumes.store import VolumeStore

type _Key = tuple[str, int]  # a volume's name, and when it was last used


class ReplacedVolumeSizes:
    """Caches the sizes of the volumes that no task uses any more, because they were replaced or are kept only for a
    rollback."""

    def __init__(self, store: VolumeStore) -> None:
        self._store = store
        self._sizes: dict[_Key, int] = {}

    def fill_in_known_sizes(self, used: Sequence[UsedVolume], contents: Sequence[Contents]) -> list[_Key]:
        """Writes the known sizes into `used`. Returns the keys of the volumes that `measure` must still count."""
        left = {each.name for each in contents if is_left_behind(each)}
        replaced = {
            (each.name, each.used_at.ToNanoseconds()): each
            for each in used
            if each.name in left or each.name in self._store.set_aside or is_superseded_volume(each.name)
        }
        self._sizes = {key: size for key, size in self._sizes.items() if key in replaced}
        for key, size in self._sizes.items():
            replaced[key].size_bytes = size
        return [key for key in replaced if key not in self._sizes]

    async def measure(self, keys: Sequence[_Key]) -> None:
        for key in keys:
            size = None
            with suppress(SwarmError):
                size = await self._store.size(key[0])
            self._sizes[key] = size or 0

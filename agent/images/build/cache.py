"""The build cache: the results of steps, and the directories of cache mounts.

    ID/files        what the step changed (an overlay's upper directory; with vfs the whole tree), or the mount's files.
                    While the image store has this directory as a layer, it is a link (`storage.loans`)
    ID/entry.json   its key. It is written last and removed first. Its modification time is the last use
    ID/synced       the size of the files. It is written after they have reached the disk
    ID/layer        the digest of the step's layer, once an image has needed it
    ID/listing      the copied files, if the entry is in a series (`patching`)
    ID/patched      the names that its patches have written

Builds do not wait for the disk. So an entry counts only if it is synced, or if the host has not restarted since it was
written. `tidy` syncs new entries, and keeps the cache within its size.
"""

import asyncio
import contextlib
import json
import os
import re
import secrets
import shutil
import time
import weakref
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from itertools import batched
from pathlib import Path

from swarm.concurrency.cancellation import run_shielded
from swarm.host import durable

from agent.host.disk import remove_tree, tree_sizes
from agent.images.build.retention import CACHE_MOUNT, size_limit, to_remove
from agent.images.interface import CacheRecord

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_MEASURED_AT_ONCE = 200


@dataclass(eq=False)
class CacheEntry:
    directory: Path
    type: str
    key: str
    description: str
    created_at: float
    used_at: float
    size_bytes: int | None = None  # None: not measured yet
    synced: bool = False
    layer: str = ""
    users: int = 0
    series: str = ""
    patched_bytes: int = 0  # of the patches that this process has made on it

    @property
    def id(self) -> str:
        """Identifies the entry. It differs for each run of a step, because a command may give another result each time."""
        return self.directory.name

    @property
    def files(self) -> Path:
        return self.directory / "files"

    @property
    def listing(self) -> Path:
        return self.directory / "listing"

    @property
    def patched_names(self) -> Path:
        return self.directory / "patched"

    @property
    def is_lent(self) -> bool:
        return bool(self.layer) and self.files.is_symlink()


class BuildCache:
    """The entries below `directory`. Call `open` first. `max_bytes`: by default a share of the disk."""

    def __init__(
        self,
        directory: Path,
        *,
        max_bytes: int = 0,
        now: Callable[[], float] = time.time,
        boot_id: Callable[[], str],
    ) -> None:
        self._directory = directory
        self._max_bytes = max_bytes
        self._now = now
        self._boot_id = boot_id
        self._entries: dict[str, CacheEntry] = {}  # by id, oldest first
        self._locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()
        self._abandoned: list[Path] = []

    async def open(self) -> None:
        """Reads the entries. Those that an earlier process left unfinished are removed by `tidy`."""
        entries, self._abandoned = await asyncio.to_thread(_read_all, self._directory, self._boot_id())
        self._entries = {entry.id: entry for entry in sorted(entries, key=lambda entry: entry.created_at)}

    # ------------------------------------------------------------------------------------------------------ for builds

    def lock(self, key: str) -> asyncio.Lock:
        """The same lock for all builds that ask for this key at the same time."""
        return self._locks.setdefault(key, asyncio.Lock())

    def take(self, key: str, *, unused: bool = False) -> CacheEntry | None:
        """Returns the newest entry with this key. It is not removed before `release`.

        Sync the directory of a cache mount before a step changes it."""
        for entry in reversed(self._entries.values()):
            # The files are gone if the store has dropped them as damaged.
            if entry.key == key and not (unused and entry.users) and entry.files.is_dir():
                if entry.type == CACHE_MOUNT:  # the step will change it
                    (entry.directory / "synced").unlink(missing_ok=True)
                    entry.synced = False
                    self._write(entry)
                return self.hold(entry)
        return None

    def hold(self, entry: CacheEntry) -> CacheEntry:
        """Like `take`, for a step's entry that the caller has just found."""
        entry.users += 1
        return entry

    def in_series(self, series: str) -> Iterator[CacheEntry]:
        """Yields the entries of a series, newest first."""
        return (each for each in reversed(self._entries.values()) if each.series == series and each.files.is_dir())

    def end_series(self, series: str) -> None:
        """Takes all entries out of the series, so that no later build uses its patches or adds one. Raises OSError."""
        for entry in list(self.in_series(series)):
            entry.series = ""
            self._write(entry)

    @contextlib.asynccontextmanager
    async def new(self, type_: str, key: str, description: str) -> AsyncIterator[CacheEntry]:
        """Yields an entry whose `files` are empty. If the block succeeds, the entry is added and taken. Raises OSError."""
        entry = CacheEntry(self._directory / secrets.token_hex(12), type_, key, description, 0, 0, users=1)
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)  # the files may be setuid root
            entry.files.mkdir(parents=True)
            entry.files.chmod(0o755)
            yield entry
            entry.created_at = entry.used_at = self._now()
            self._write(entry)
        except BaseException:
            await run_shielded(remove_tree(entry.directory))
            raise
        self._entries[entry.id] = entry

    def _write(self, entry: CacheEntry) -> None:
        fields = {name: getattr(entry, name) for name in ("type", "key", "description", "created_at", "series")}
        draft = entry.directory / "entry.new"
        draft.write_text(json.dumps({**fields, "boot_id": self._boot_id()}))
        draft.rename(entry.directory / "entry.json")

    def release(self, entries: Iterable[CacheEntry]) -> None:
        """Ends a use of each entry. The first one counts as the least recently used."""
        for entry in entries:
            entry.users -= 1
            entry.used_at = self._now()
            if entry.type == CACHE_MOUNT:
                entry.size_bytes = None
            with contextlib.suppress(OSError):
                os.utime(entry.directory / "entry.json", (entry.used_at, entry.used_at))

    def set_layer(self, entry: CacheEntry, digest: str, size_bytes: int | None = None) -> None:
        """Records which layer was made from the entry. Call it before the files are lent. Raises OSError."""
        entry.layer, entry.size_bytes = digest, size_bytes or entry.size_bytes
        self._write(entry)
        (entry.directory / "layer").write_text(digest)

    async def discard(self, key: str) -> None:
        """Removes the unused entries with this key."""
        await self.remove([entry.id for entry in self._entries.values() if entry.key == key])

    # ---------------------------------------------------------------------------------------------------- housekeeping

    async def records(self, stored_layers: Collection[str] = (), needed: Collection[str] = ()) -> list[CacheRecord]:
        """Lists the entries with their sizes. `needed` has the ids of the entries from which stored images were built."""
        unmeasured = [entry for entry in self._entries.values() if entry.size_bytes is None]
        for some in batched(unmeasured, _MEASURED_AT_ONCE, strict=False):
            for entry, size in zip(some, await tree_sizes([entry.files.resolve() for entry in some]), strict=True):
                entry.size_bytes = size
        lent = {entry for entry in self._entries.values() if entry.is_lent}
        return [
            CacheRecord(
                entry.id,
                entry.type,
                entry.description,
                0 if entry in lent else entry.size_bytes or 0,
                entry.created_at,
                entry.used_at,
                in_use=entry.users > 0,
                shared=entry.layer in stored_layers or entry.id in needed,
                is_lent=entry in lent,
            )
            for entry in self._entries.values()
        ]

    async def remove(self, ids: Iterable[str]) -> list[str]:
        """Removes the entries that no build uses, and returns their ids."""
        removed = []
        for id_ in ids:
            entry = self._entries.get(id_)
            if entry is not None and not entry.users:
                del self._entries[id_]
                with contextlib.suppress(OSError):
                    (entry.directory / "entry.json").unlink()
                await run_shielded(remove_tree(entry.directory))
                removed.append(id_)
        return removed

    @property
    def is_tidy(self) -> bool:
        return not self._abandoned and all(entry.synced for entry in self._entries.values())

    async def tidy(self) -> None:
        """Removes unfinished entries and those beyond the size limit, and syncs the others. Raises SwarmError, OSError."""
        while self._abandoned:
            await remove_tree(self._abandoned.pop())
        if not self._entries:
            return
        limit = self._max_bytes or size_limit(shutil.disk_usage(self._directory).total)
        await self.remove(record.id for record in to_remove(await self.records(), keep_bytes=limit))
        written = {entry: entry.used_at for entry in self._entries.values() if not entry.synced and not entry.users}
        if written:
            await durable.sync_file_system(self._directory)
        for entry, used_at in written.items():
            unchanged = not entry.users and entry.used_at == used_at
            if unchanged and entry.id in self._entries and entry.size_bytes is not None:
                (entry.directory / "synced").write_text(f"{entry.size_bytes}\n")
                entry.synced = True


def _read_all(directory: Path, boot_id: str) -> tuple[list[CacheEntry], list[Path]]:
    """Returns the entries, and the directories that hold none."""
    found = {path: _read(path, boot_id) for path in directory.glob("*")}
    return [entry for entry in found.values() if entry], [path for path, entry in found.items() if not entry]


def _read(directory: Path, boot_id: str) -> CacheEntry | None:
    try:
        path = directory / "entry.json"
        fields = json.loads(path.read_bytes())
        same_boot = fields["boot_id"] == boot_id
        key = fields.get("layer_key") or fields["key"]  # up to level 10, the key of a layer had its own name
        entry = CacheEntry(
            directory, fields["type"], key, fields["description"], fields["created_at"], path.stat().st_mtime
        )
        entry.series = fields.get("series", "")
    except OSError, ValueError, KeyError, TypeError:
        return None
    with contextlib.suppress(OSError, ValueError):
        entry.size_bytes, entry.synced = int((directory / "synced").read_text()), True
    with contextlib.suppress(OSError, ValueError):
        layer = (directory / "layer").read_text()
        entry.layer = layer if _DIGEST.fullmatch(layer) else ""
    return entry if (entry.synced or same_boot) and entry.files.is_dir() else None

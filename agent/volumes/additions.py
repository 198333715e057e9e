"""Finds out whether a task has only added files, so that an earlier version of its program can still read the others.

Logs, lock files and the like do not count. A new journal does: a store such as SQLite keeps its changes there for a while,
and leaves its other files as they are.
"""

import asyncio
import math
import os
import re
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from swarm.specs.storage.writers import is_data_file

from agent.volumes import listing
from agent.volumes.file_lists import write_list

_JOURNAL = re.compile(r"(^|[/._-])(wal|journal)([/._-]?\d*$|/)|(^|/)\d+\.log$", re.IGNORECASE)


class Inventory(NamedTuple):
    """The data files below a path. Each is a hash of its name, inode and time of modification, so a new owner is no change."""

    files: frozenset[int]
    journals: frozenset[int]

    def only_adds_to(self, earlier: Inventory) -> bool:
        return earlier.files <= self.files and self.journals <= earlier.journals


async def take_inventory(path: Path, target: str) -> Inventory:
    """`target` is the path by which its files are judged. Raises OSError, SwarmError."""
    if not await asyncio.to_thread(path.is_dir):
        status = await asyncio.to_thread(path.stat)
        return _inventory([listing.record(b"", status, listing.Settled(math.inf))], target)
    with tempfile.TemporaryFile() as listed:
        await write_list(path, listing.Settled(math.inf), listed)
        return await asyncio.to_thread(_inventory, listing.records(listed.fileno()), target)


def _inventory(records: Iterable[bytes], target: str) -> Inventory:
    files, journals = set[int](), set[int]()
    for record in records:
        version, time, name = os.fsdecode(record).removesuffix("\0").split(" ", 2)
        if time != "d" and is_data_file(f"{target}/{name}"):
            files.add(identity := hash((name, version.partition(":")[0], time)))
            if _JOURNAL.search(name):
                journals.add(identity)
    return Inventory(frozenset(files), frozenset(journals))

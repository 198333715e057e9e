"""Finds out whether a task has only added files, so that an earlier version of its program can still read the others.

Logs, lock files and the like do not count. A new journal does: a store such as SQLite keeps its changes there for a while,
and leaves its other files as they are.
"""

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from swarm.specs.storage.writers import is_data_file

from agent.volumes.file_lists import read_files

_JOURNAL = re.compile(r"(^|[/._-])(wal|journal)([/._-]?\d*$|/)|(^|/)\d+\.log$", re.IGNORECASE)


class Inventory(NamedTuple):
    """The data files below a path. Each is a hash of its name, inode and time of modification, so a new owner is no change."""

    files: frozenset[int]
    journals: frozenset[int]

    def only_adds_to(self, earlier: Inventory) -> bool:
        return earlier.files <= self.files and self.journals <= earlier.journals


async def take_inventory(path: Path, target: str) -> Inventory:
    """`target` is the path by which its files are judged. Raises OSError, SwarmError."""
    return await read_files(path, lambda records: inventory_of(records(), target))


def inventory_of(records: Iterable[bytes], target: str) -> Inventory:
    """The inventory of a list of files (`listing`)."""
    files, journals = set[int](), set[int]()
    for record in records:
        version, time, name = os.fsdecode(record).split(" ", 2)
        if time != "d" and is_data_file(f"{target}/{name}"):
            files.add(identity := hash((name, version.partition(":")[0], time)))
            if _JOURNAL.search(name):
                journals.add(identity)
    return Inventory(frozenset(files), frozenset(journals))

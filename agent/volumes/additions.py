"""Finds out whether a task has only added files to a volume, and changed none. If so, a rollback is safe for the
earlier version of the program, because all files that it wrote are unchanged.

Only *data files* count: changes to logs, lock files and the like are ignored. A new journal file is treated as a change
of existing data. A store such as SQLite keeps its changes there for a while, and leaves its other files as they are.
"""

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from swarm.specs.storage.writers import is_data_file

from agent.volumes.file_lists import list_files_and_apply

_JOURNAL = re.compile(r"(^|[/._-])(wal|journal)([/._-]?\d*$|/)|(^|/)\d+\.log$", re.IGNORECASE)


class DataFiles(NamedTuple):
    """The data files below a path, and the journal files among them.

    Each file is represented by a hash of its name, inode and mtime. So a file that only got a new owner keeps its hash."""

    files: frozenset[int]
    journals: frozenset[int]

    def only_adds_to(self, earlier: DataFiles) -> bool:
        """Whether all files of `earlier` are unchanged, and no journal file is new."""
        return earlier.files <= self.files and self.journals <= earlier.journals


async def list_data_files(path: Path, target: str) -> DataFiles:
    """Lists the data files below `path`. Raises OSError, SwarmError.

    `target` is where the container mounts `path`. A file's path in the container decides whether it is a data file."""
    return await list_files_and_apply(path, lambda records: data_files_from_records(records(), target))


def data_files_from_records(records: Iterable[bytes], target: str) -> DataFiles:
    """Picks the data files and journal files from the records of a file list (see `listing`). `target` is the mount's
    path in the container."""
    files, journals = set[int](), set[int]()
    for record in records:
        version, time, name = os.fsdecode(record).split(" ", 2)
        if time != "d" and is_data_file(f"{target}/{name}"):
            files.add(identity := hash((name, version.partition(":")[0], time)))
            if _JOURNAL.search(name):
                journals.add(identity)
    return DataFiles(frozenset(files), frozenset(journals))

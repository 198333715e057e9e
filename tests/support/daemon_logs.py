"""Finds tracebacks and errors of asyncio in the logs of daemons. tests/cluster/conftest.py fails a test that caused one.

Whatever starts daemons uses `watching` for as long as their logs exist. Daemons that outlive a test belong to a fixture
(`owned_by`), and only the tests that use this fixture answer for them.
"""

import contextlib
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

_ENTRY = re.compile(r"^(?=\d{4}-\d\d-\d\d[ T]\d\d:)", re.MULTILINE)
_ERROR = re.compile(
    r"Traceback \(most recent call last\)|(?:ERROR  |\]:) asyncio: |Exception ignored |was never awaited|Fatal Python error"
    r"|a file is synced on the event loop"
)


@dataclass(eq=False)
class _Watch:
    find: Callable[[], list[str]]
    owner: str
    seen: set[str] = field(default_factory=set)

    def new_errors(self) -> list[str]:
        new = [error for error in self.find() if error not in self.seen]
        self.seen.update(new)
        return new


_watches: list[_Watch] = []
_of_ended_watches: list[str] = []
_owners = [""]


def errors_in(log: str) -> list[str]:
    """The entries that no daemon should log. An entry begins with its time, and may have further lines."""
    return [entry.rstrip() for entry in _ENTRY.split(log) if _ERROR.search(entry)]


def files(directory: Path, *patterns: str) -> dict[str, str]:
    """The text of the files that match, by their paths in the directory."""
    paths = sorted(path for pattern in patterns for path in directory.glob(pattern))
    return {str(path.relative_to(directory)): path.read_text(errors="replace") for path in paths}


def watching(read: Callable[[], Mapping[str, str]]) -> contextlib.AbstractContextManager[None]:
    """`read` returns the text of each log, by a name. It is called a last time when the block ends."""
    return reporting(lambda: [f"{name}: {entry}" for name, text in read().items() for entry in errors_in(text)])


@contextlib.contextmanager
def reporting(find: Callable[[], list[str]]) -> Iterator[None]:
    """Like `watching`, for errors that are in no log. `find` returns all of them so far."""
    watch = _Watch(find, _owners[-1])
    _watches.append(watch)
    try:
        yield
    finally:
        _watches.remove(watch)
        where = f"(of the fixture {watch.owner}, at its end) " if watch.owner else ""
        _of_ended_watches.extend(where + error for error in watch.new_errors())


@contextlib.contextmanager
def owned_by(fixture: str) -> Iterator[None]:
    """The watches that begin in the block belong to this fixture."""
    _owners.append(fixture)
    try:
        yield
    finally:
        _owners.pop()


def new_errors(fixtures: Collection[str] = ()) -> list[str]:
    """What the watched daemons have logged since the last call. Leaves out the running ones of other fixtures."""
    ours = [watch for watch in _watches if not watch.owner or watch.owner in fixtures]
    found = [*_of_ended_watches, *(error for watch in ours for error in watch.new_errors())]
    _of_ended_watches.clear()
    return found

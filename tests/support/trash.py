"""Opens the agent's trash for a test. Without that, removals delete at once."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from agent.host import disk
from agent.host.layout import Directories
from agent.host.trash import TRASH

NEVER = 3600.0


@contextmanager
def trash_of(state: Path, delay: float = NEVER) -> Iterator[Callable[[], list[str]]]:
    """Yields a function that returns the names of the files in the trash. It takes them however full this machine is."""
    directories = Directories(state, state / "run").trash
    with TRASH.opened(directories, delay), patch.object(disk, "MAX_PERCENT_FOR_TRASH", 101):
        yield lambda: sorted(name for each in directories for _, _, names in each.walk() for name in names)

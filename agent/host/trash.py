"""Deletes removed containers, images and volumes in the background, because a rename is much faster than a deletion.

A tree leaves its place by one rename into a directory of the trash. A thread deletes it a moment later, and then exits.
The next process deletes what a crash has left. Secrets must never come here.

The trash holds space that counts as used. So code that finds a disk short must empty the trash, and then look again.
`disk` does that for most callers, and decides what may come here. A process has one `TRASH`, as it has one set of disks.
"""

import logging
import secrets
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from swarm.host.threads import in_own_thread

from agent.host import trees

log = logging.getLogger(__name__)

DELAY = 2.0  # seconds until the deletion, which would slow down the next removals of the same command
TIMEOUT = 600.0  # seconds that a caller waits for the deletion


class Trash:
    """It takes nothing unless it is `opened`, so other programs than the daemon delete at once."""

    def __init__(self) -> None:
        self._directories: Sequence[Path] = ()
        self._delay = DELAY
        self._timer: threading.Timer | None = None  # set while files wait for their deletion
        self._scheduling, self._emptying = threading.Lock(), threading.Lock()

    @contextmanager
    def opened(self, directories: Sequence[Path], delay: float = DELAY) -> Iterator[None]:
        """Each of the `directories` takes the trees below its parent. The first one that fits counts."""
        self._directories, self._delay = directories, delay
        try:
            self._schedule()
            yield
        finally:
            self._directories = ()
            self._cancel_timer()

    def put(self, path: Path) -> bool:
        """Moves a file or tree into the trash, without a sync. Returns False if it stays, as on another file system."""
        directory = next((each for each in self._directories if path.is_relative_to(each.parent)), None)
        if directory is None:
            return False
        try:
            directory.mkdir(0o700, exist_ok=True)
            path.rename(directory / secrets.token_hex(8))
        except OSError:
            return False
        self._schedule()
        return True

    def empty(self) -> None:
        """Deletes all that is in the trash. Blocks."""
        with self._emptying:
            self._cancel_timer()
            for path in [path for directory in self._directories for path in directory.glob("*")]:
                try:
                    trees.remove(str(path))
                except OSError as error:
                    log.warning("some of %s cannot be deleted yet: %s", path, error)

    async def until_empty(self) -> None:
        """Like `empty`, for the event loop. It gives up if the disk hangs, or if the host has no thread left."""
        if self._timer is not None or self._emptying.locked():
            with suppress(TimeoutError, RuntimeError):
                await in_own_thread(self.empty, TIMEOUT)

    def _schedule(self) -> None:
        with self._scheduling, suppress(RuntimeError):  # the host has no thread left, and the next removal tries again
            if self._timer is None:
                timer = threading.Timer(self._delay, self.empty)
                timer.daemon = True
                timer.start()
                self._timer = timer

    def _cancel_timer(self) -> None:
        with self._scheduling:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None


TRASH = Trash()

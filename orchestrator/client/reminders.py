"""Reminds users that a long step is still running.

A step that usually takes a second can take minutes on a slow host.
"""

import threading
import time
from collections.abc import Callable

PERIOD = 15.0  # seconds


class Reminders:
    """Reminds the user what a long command waits for.

    `begin` announces each step. Inside the `with` block, a thread repeats the current step every `period`
    seconds: `Still waiting after 30 s: Joining m2, m3`."""

    def __init__(self, say: Callable[[str], None], step: str = "", *, period: float = PERIOD) -> None:
        self._say = say
        self._period = period
        self._step = (step, time.monotonic())
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._remind, name="reminders", daemon=True)

    def begin(self, step: str) -> None:
        self.follow(step)
        self._say(step)

    def follow(self, step: str) -> None:
        """Like `begin`, but without the announcement. An empty step gets no reminders."""
        self._step = step, time.monotonic()

    def __enter__(self) -> Reminders:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()

    def _remind(self) -> None:
        reminded = 0.0
        while not self._stopped.wait(self._period / 10):
            step, began = self._step
            now = time.monotonic()
            if step and now - max(began, reminded) >= self._period:
                reminded = now
                self._say(f"Still waiting after {now - began:.0f} s: {step}")

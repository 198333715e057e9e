"""Repeats a step until it is done, and says what it waits for."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from swarm.basics.errors import DeadlineExceeded, ManagerDemoted, ManagerLocked, OutcomeUnknown, Unavailable

POLL_INTERVAL = 1.0  # seconds
# Seconds for which the swarm must stay complete. A task that has just started may fail, or take its role a little later.
SETTLE_TIME = 10.0


@dataclass(frozen=True)
class Waiter:
    say: Callable[[str, str], None]  # shows a text about a node
    timeout: float  # seconds
    now: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep

    def until_done(self, name: str, attempt: Callable[[], str], lasting: float = 0.0) -> None:
        """Repeats an attempt until nothing is left to do.

        `attempt` returns what is left to do. It must return "" for `lasting` seconds. Raises DeadlineExceeded."""
        began = last_busy = self.now()
        shown = ""
        while True:
            try:
                left = attempt()
            except (DeadlineExceeded, ManagerDemoted, ManagerLocked, OutcomeUnknown, Unavailable) as error:
                left = f"Waiting: {error}"  # hosts and managers come and go meanwhile
            if not left and self.now() - last_busy >= lasting:
                return
            if left:
                last_busy = self.now()
                if last_busy - began >= self.timeout:
                    raise DeadlineExceeded(
                        f"{name} is not done after {self.timeout:g} s. {left}\n"
                        "See `swarmctl status`, and run the same command again to continue."
                    )
                if left != shown:
                    self.say(name, f"{left}…")
                shown = left
            self.sleep(POLL_INTERVAL)

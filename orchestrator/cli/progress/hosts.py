"""Shows the progress of work on several hosts: one line for each step, so that it also reads well in a log."""

import textwrap
import threading
from collections.abc import Iterable

from swarm.basics.names import some_of

from orchestrator.cli.formatting import output
from orchestrator.client.reminders import Reminders

WIDTH = 80
MAX_NAME_WIDTH = 30  # longer names push their own text to the right


class HostProgress:
    """A text that ends with `…` begins a step, which lasts until the host's next text. Inside the `with` block, a
    reminder names the hosts whose steps take long."""

    def __init__(self, names: Iterable[str]) -> None:
        self._width = min(max(map(len, names), default=0), MAX_NAME_WIDTH)
        self._lock = threading.Lock()
        self._steps: dict[str, str] = {}  # of the busy hosts, the oldest first
        self._reminders = Reminders(lambda text: output.note(textwrap.fill(text, WIDTH)))

    def say(self, name: str, text: str) -> None:
        """Prints a line about a host. Any thread may call it."""
        head = f"{name:{self._width}}  "
        lines = textwrap.fill(
            text, WIDTH, initial_indent=head, subsequent_indent=" " * (self._width + 2), break_on_hyphens=False,
            break_long_words=False,
        )  # fmt: skip
        with self._lock:
            self._steps.pop(name, None)
            if text.endswith("…"):
                self._steps[name] = text
            oldest = next(iter(self._steps.values()), "")
            hosts = sorted(host for host, step in self._steps.items() if step == oldest)
            self._reminders.follow(oldest and f"{some_of(hosts, 3)}: {oldest}")
            output.note(lines)

    def __enter__(self) -> HostProgress:
        self._reminders.__enter__()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._reminders.__exit__()
        if kind is KeyboardInterrupt:
            output.note("Interrupted; run the same command again to continue.")

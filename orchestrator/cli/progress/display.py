"""Shows the progress of a service. A terminal is redrawn, a pipe gets a line for each change, and `--quiet` shows nothing."""

import sys
import time
from typing import Any

from swarm.rules import traffic
from swarm.v1 import types_pb2 as types
lazy from rich.console import Console
lazy from rich.live import Live
lazy from rich.text import Text

from orchestrator.cli.formatting import output
from orchestrator.cli.progress.comparison import comparison_lines
from orchestrator.cli.progress.tracker import Tracker
from orchestrator.wording import words
from orchestrator.wording.objects import task_label

COMPARE_INTERVAL = 10.0  # seconds between two tables of responses in a pipe


def display(quiet: bool) -> Display:
    """The display that suits stdout. Use it as a context manager."""
    return Display() if quiet else Redrawn() if output.is_terminal() else Lines()


class Display:
    """The display of `--quiet`, and the base of the others."""

    def __enter__(self) -> Display:
        return self

    def __exit__(self, *_: object) -> None:
        """Leaves the last state on the screen."""

    def show(self, tracker: Tracker) -> None:
        """Shows the latest progress."""

    def problem(self, text: str) -> None:
        """Shows an error of a task or of the connection."""


class Lines(Display):
    """Shows progress in a pipe: a line for each change."""

    def __init__(self) -> None:
        self._summary = ""
        self._is_verifying = False
        self._compared_at = time.monotonic()
        self._revision = 0  # the number that the update brings; it stays during a rollback
        self._requests = 0  # of that revision, in the last table

    def show(self, tracker: Tracker) -> None:
        summary, remark = tracker.summary(), tracker.remark()
        if summary != self._summary:
            output.line(summary)
        if remark and not self._is_verifying:  # print it only once, not every second
            output.line(remark)
        self._compare(tracker)
        sys.stdout.flush()
        self._summary, self._is_verifying = summary, bool(remark)

    def _compare(self, tracker: Tracker) -> None:
        """Prints the table if it says something new about this update."""
        rows, state = tracker.latest.comparison.revisions, "canary" if tracker.canary else "current"
        self._revision = self._revision or next((row.number for row in rows if row.state == state), 0)
        requests = sum(traffic.count(row.responses) for row in rows if row.number == self._revision)
        is_due = tracker.has_finished or time.monotonic() - self._compared_at >= COMPARE_INTERVAL
        if is_due and requests not in (0, self._requests):
            self._compared_at, self._requests = time.monotonic(), requests
            for line in comparison_lines(tracker.latest.comparison):
                output.line(line)

    def problem(self, text: str) -> None:
        output.note(text)


class Redrawn(Display):
    """Shows progress in a terminal: a bar for each task, redrawn in place."""

    def __init__(self) -> None:
        self._console = Console(file=sys.stdout, highlight=False)
        self._live = Live(console=self._console, auto_refresh=False, transient=False)

    def __enter__(self) -> Display:
        self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._live.stop()

    def show(self, tracker: Tracker) -> None:
        compared, (width, height) = comparison_lines(tracker.latest.comparison), self._console.size
        lines = [(tracker.summary(), "bold"), *task_lines(tracker, (width, height - len(compared)))]
        lines += [(line, "") for line in compared]
        lines += [(tracker.remark(), "")] if tracker.remark() else []
        self._live.update(_styled("\n", "").join(_styled(text, style) for text, style in lines), refresh=True)

    def problem(self, text: str) -> None:
        self._console.print(_styled(text, "red"))


def _styled(text: str, style: str) -> Any:
    return Text(words.visible(text), style=style)


_STEPS = (
    types.TASK_STATE_NEW,
    types.TASK_STATE_PENDING,
    types.TASK_STATE_ASSIGNED,
    types.TASK_STATE_ACCEPTED,
    types.TASK_STATE_PREPARING,
    types.TASK_STATE_READY,
    types.TASK_STATE_STARTING,
    types.TASK_STATE_RUNNING,
)
_BAR = 40  # columns; fewer in a narrow terminal
_BESIDE = 13 + 6  # columns for the task's state, and for the characters around the state and the bar


def task_lines(tracker: Tracker, size: tuple[int, int]) -> list[tuple[str, str]]:
    """A line and its style for each task, only unfinished ones if not all fit. `size`: columns and lines of the terminal."""
    width, most = size[0], size[1] - 4
    tasks = list(zip(tracker.latest.tasks, tracker.latest.arrived, strict=True))
    hidden = 0
    if len(tasks) > most:
        unfinished = [pair for pair in tasks if not pair[1]]
        hidden = len(tasks) - most
        tasks = (unfinished or tasks)[: max(1, most)]
    lines = []
    length = max(10, min(_BAR, width - _BESIDE - max((len(task_label(task)) for task, _ in tasks), default=0)))
    for task, arrived in tasks:
        state = task.status.state
        word = words.enum_word(types.TaskState.DESCRIPTOR, state)
        reached = _STEPS.index(state) + 1 if state in _STEPS else len(_STEPS) if arrived else 0
        is_old = not task.canary and task.revision_id != tracker.latest.summary.service.revision_id
        if state == types.TASK_STATE_RUNNING and not arrived and not task.run and is_old:
            word, reached = "to be updated", 0
        bar = ("=" * (length * reached // len(_STEPS)) + ">").ljust(length + 1)
        problem = tracker.problem_of(task)
        text = f"{task_label(task)}: {word:<13} [{bar}] {words.shorten(problem, 60)}".rstrip()
        lines.append((text, "green" if arrived else "red" if problem else "yellow"))
    if hidden:
        lines.append((f"… and {words.plural(hidden, 'more task')}", ""))
    return lines

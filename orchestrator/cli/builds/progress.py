"""Shows the steps of a build as lines, like `docker build --progress plain`. Pure.

Each line begins with the number of its step, so steps that run in parallel can be told apart.
"""

import re
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field

from swarm.v1.builds_pb2 import StepProgress

LAST_LINES = 10  # of a failed step, which are repeated next to the error
_MAX_LINE = 1 << 14  # bytes; longer lines are split
# ECMA-48: control sequences, strings such as window titles, and other escapes.
_ESCAPES = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]*[0-~])")
_RULE = "------"


@dataclass
class _Step:
    title: str
    began: float
    unfinished: dict[bool, bytes] = field(default_factory=dict)  # the last line of stdout, and of stderr
    last_lines: deque[str] = field(default_factory=lambda: deque(maxlen=LAST_LINES))


class BuildDisplay:
    """Titles are shortened to `width` columns. The output of commands is not."""

    def __init__(self, width: int) -> None:
        self._width = width
        self._steps: dict[int, _Step] = {}
        self._failed: _Step | None = None

    def lines(self, update: StepProgress, now: float) -> Iterator[str]:
        """The lines for an update. `now` is in seconds."""
        prefix, step = f"#{update.number}", self._steps.get(update.number)
        if step is None:
            step = self._steps[update.number] = _Step(" ".join(_plain(update.title).split()), now)
            yield self._shortened(f"{prefix} {step.title}")
        is_over = update.state != StepProgress.STATE_RUNNING
        for line in _complete_lines(step, update, is_over):
            step.last_lines.append(f"{now - step.began:.1f} {_plain(line.decode(errors='replace'))}".rstrip())
            yield f"{prefix} {step.last_lines[-1]}"
        match update.state:
            case StepProgress.STATE_DONE:
                yield f"{prefix} DONE {now - step.began:.1f}s"
            case StepProgress.STATE_CACHED:
                yield f"{prefix} CACHED"
            case StepProgress.STATE_CANCELLED:
                yield f"{prefix} CANCELED"
            case StepProgress.STATE_FAILED:
                self._failed = self._failed or step
                yield f"{prefix} ERROR"

    def failure(self) -> list[str]:
        """The title and the last output of the step that failed first. Empty if it printed nothing."""
        if self._failed is None or not self._failed.last_lines:
            return []
        return [_RULE, self._shortened(f" > {self._failed.title}:"), *self._failed.last_lines, _RULE]

    def _shortened(self, line: str) -> str:
        return line if len(line) <= self._width else f"{line[: self._width - 1]}…"


def _complete_lines(step: _Step, update: StepProgress, is_over: bool) -> list[bytes]:
    *lines, rest = (step.unfinished.pop(update.stderr, b"") + update.output).split(b"\n")
    rest = rest[rest.rstrip(b"\r").rfind(b"\r") + 1 :]  # a progress bar has overwritten the part before
    if len(rest) > _MAX_LINE:
        lines.append(rest)
    elif rest:
        step.unfinished[update.stderr] = rest
    if is_over:
        lines += step.unfinished.values()
        step.unfinished.clear()
    return lines


def _plain(line: str) -> str:
    """What a terminal would show in the end, without colours."""
    return _ESCAPES.sub("", line).rstrip("\r").rpartition("\r")[2]

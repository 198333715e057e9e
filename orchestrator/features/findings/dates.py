"""Records when each finding first appeared.

Some findings get that time from the swarm's state. All others get the time at which this manager first saw them. Every
manager keeps these dates, and saves them in a file across restarts. So a new leader reports nearly the same times as
the old one.
"""

import json
import logging
from collections.abc import Iterable
from pathlib import Path

from swarm.basics.clock import seconds_of, timestamp
from swarm.host.durable import write_atomically
from swarm.v1.overview_pb2 import Finding

from orchestrator.features.findings.finding import Key, key_of

log = logging.getLogger(__name__)


class FindingDates:
    """Remembers when each finding first appeared.

    All times are wall-clock times. `file` keeps the dates across restarts of the manager."""

    def __init__(self, file: Path | None = None) -> None:
        self._file = file
        self._dates = {} if file is None else _read_dates(file)
        self._written = dict(self._dates)

    def fill_in_missing_dates(self, findings: Iterable[Finding], now: float) -> None:
        """Sets `since` in the findings that lack it, to the time at which this manager first saw them.

        A crash loop keeps its first date, even when its first tasks are removed from the task history."""
        for each in findings:
            key, own = key_of(each), seconds_of(each.since)
            self._dates[key] = min(self._dates.get(key, now), own or now)
            if not own or each.kind == "crashing":
                each.since.CopyFrom(timestamp(self._dates[key]))

    def as_dict(self) -> dict[Key, float]:
        """A copy of all dates, which another thread may read."""
        return dict(self._dates)

    def keep_only(self, findings: Iterable[Finding]) -> None:
        """Forgets all dates except those of `findings`, so that a problem that returns gets a new date."""
        self._dates = {key: self._dates[key] for key in map(key_of, findings) if key in self._dates}

    def save(self) -> None:
        """Writes the dates to the file if they have changed. Blocks. It may run in another thread."""
        dates = dict(self._dates)
        if self._file is not None and dates != self._written:
            try:
                write_atomically(self._file, json.dumps([[*key, at] for key, at in dates.items()]).encode())
                self._written = dates
            except OSError as error:
                log.warning(
                    "cannot save when each problem began, so the status may show later times after a restart: %s",
                    error,
                )


def _read_dates(file: Path) -> dict[Key, float]:
    try:
        return {(type_, name, kind): float(at) for type_, name, kind, at in json.loads(file.read_bytes())}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError) as error:
        log.warning("cannot read from %s when each problem began, so the status may show later times: %s", file, error)
        return {}

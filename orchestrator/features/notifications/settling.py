"""Decides which problems are reported to a webhook. Pure.

A problem must last for a while before it is reported, and stay away for a while before it is reported as resolved. A
*finding* is a current problem, and a *notice* is one that the webhook was told of.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Notice

from orchestrator.features.findings.finding import Key, key_of

DEBOUNCE_DELAY = 30.0  # seconds that a problem must last, or be resolved, before a notification
MAX_NOTICES = 200


def problems_to_report(findings: Iterable[Finding]) -> dict[Key, Finding]:
    """Returns the findings to notify of, by key: the first `MAX_NOTICES` problems, which are the most urgent.

    Findings that only inform (`note`), and those about the notifications themselves, are left out."""
    found: dict[Key, Finding] = {}
    for finding in findings:
        if not finding.note and finding.kind != "notifications" and len(found) < MAX_NOTICES:
            found.setdefault(key_of(finding), finding)
    return found


class ProblemChanges(NamedTuple):
    appeared: list[Finding]
    over: list[Notice]


@dataclass
class Debouncer:
    """Delays notifications: it remembers when each problem appeared or was resolved, until the webhook is told of that."""

    _since: dict[Key, float] = field(default_factory=dict)

    def changes(self, found: Mapping[Key, Finding], known: Mapping[Key, Notice], now: float) -> ProblemChanges:
        """Returns the problems that are new or resolved, once one of them has been so for `DEBOUNCE_DELAY`.

        The result then has every problem that has been new or resolved for at least half that delay, so that one incident
        makes one message. `found` has the current problems, and `known` the reported ones. `now` is a monotonic time."""
        loops = {key for key, finding in found.items() if finding.kind == "crashing"}  # these have lasted already
        self._since = {
            key: self._since.get(key, now - DEBOUNCE_DELAY / 2 if key in loops else now)
            for key in found.keys() ^ known.keys()
        }
        if not any(now - since >= DEBOUNCE_DELAY for since in self._since.values()):
            return ProblemChanges([], [])
        reported = {key for key, since in self._since.items() if now - since >= DEBOUNCE_DELAY / 2}
        return ProblemChanges(
            [finding for key, finding in found.items() if key in reported],
            [notice for key, notice in known.items() if key in reported],
        )

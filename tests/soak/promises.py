"""What docs/reference/promises.md promises, and the table of how each promise held."""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
from typing import NamedTuple


class Promise(Enum):
    """Each has the number of its rule, its words, and the unit of its figure."""

    WRITES = 1, "Only announced writes are lost", "lost"
    STANDBYS = 1, "Standbys lose no confirmed row", "lost"
    RESTORE = 1, "A backup restores its moment"
    TOGETHER = 1, "Rows and their files stay together"
    NEWEST = 2, "The newest good version serves"
    NOTICES = 3, "status reports an outage within 30 s", "s"
    FORGETS = 3, "status drops a problem that has ended"
    STOPS_BAD = 4, "A rehearsal stops a bad release"
    PASSES_GOOD = 4, "A rehearsal passes a good release", "s"
    PROOF = 4, "Good backups pass their proof"
    CLONES = 5, "A clone costs production nothing", "failed"
    RELEASES = 6, "A release fails no request", "failed"
    STATELESS = 6, "A stateless site survives a host", "s"
    STATEFUL = 6, "A site with data survives a host", "s"
    HALF_WORKING = 6, "Sites survive a host that half works", "s"
    GAPS = 6, "A gap costs little more than itself", "s more"
    PLANNED = 6, "Planned work causes a short outage", "s"
    FORECAST = 6, "The forecast comes true"
    ADVICE = 7, "The advice of status helps"

    def __init__(self, rule: int, words: str, unit: str = "") -> None:
        self.rule, self.words, self.unit = rule, words, unit


class Trial(NamedTuple):
    """One occasion on which a promise could have been broken."""

    promise: Promise
    violation: str = ""
    figure: float = 0.0


def applicable(*, standbys: bool) -> list[Promise]:
    return [each for each in Promise if standbys or each != Promise.STANDBYS]


def tried(trials: Sequence[Trial]) -> list[Promise]:
    return [each for each in Promise if any(trial.promise == each for trial in trials)]


def untried(promises: Iterable[Promise], trials: Sequence[Trial]) -> list[Promise]:
    done = tried(trials)
    return [each for each in promises if each not in done]


def table(promises: Iterable[Promise], trials: Sequence[Trial]) -> Iterator[str]:
    row = "{:<6}{:<40}{:<7}{:<12}{}".format
    yield row("RULE", "PROMISE", "TRIED", "WORST", "RESULT")
    for promise in promises:
        own = [each for each in trials if each.promise == promise]
        broken = sum(bool(each.violation) for each in own)
        worst = f"{max(each.figure for each in own):.0f} {promise.unit}" if own and promise.unit else "-"
        result = f"{broken} FAILED" if broken else "held"
        yield row(promise.rule, promise.words, len(own), worst, result if own else "not tried")

"""Tasks that write all the time, and tell one journal what they found at their start and which writes they confirm.

Each task appends rows to a file of its own, so a number for each task describes a directory. `Judge` reads the journal, and
compares what a task found with what its predecessors confirmed. It uses no code of the product.
"""

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path

Rows = dict[str, int]  # by the id of the task that wrote them

MOUNTED_AT = "/var/log/journal"  # logs are no data, so this mount binds no task
SCRIPT = f"""
tell() {{ read now idle </proc/uptime; echo "$now $*" >>{MOUNTED_AT}/journal; }}
write() {{ echo >>$DATA/$TASK.rows && tell wrote $TASK; }}
tell begins $TASK $PROGRAM $SERVICE $SLOT $NODE
tell found $TASK $(wc -l $DATA/*.rows 2>/dev/null)
trap 'write; exit' TERM
while :; do write; sleep 2 & wait; done
"""
HEARTBEAT = 5.0  # a host counts as silent from its last heartbeat, which may be so many seconds before its failure


class Owner(Enum):
    """Who must find a write again."""

    PROGRAM = auto()  # all its tasks, also those of a later service
    SLOT = auto()  # the tasks with that slot, also those of a later service
    SLOT_OF_SERVICE = auto()
    NOBODY = auto()


@dataclass(frozen=True)
class Promise:
    owner: Owner = Owner.PROGRAM
    may_lose_after: float | None = None  # seconds of silence, after which the data continues without its host
    is_sole_writer: bool = False


@dataclass
class Writer:
    """A task."""

    id: str
    program: str
    service: str
    slot: str
    node: str
    began: float
    expected: Rows = field(default_factory=dict)
    written: int = 0
    is_left: bool = False  # its slot has continued without its data

    def __str__(self) -> str:
        return f"{self.program}.{self.slot} ({self.id} on {self.node})"


@dataclass
class Loss:
    """One that the promise allows."""

    writer: Writer
    rows: Rows


def now() -> float:
    """The clock of the journal."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def counted(words: list[str]) -> Rows:
    """The rows in the output of `wc -l`."""
    return {Path(name).stem: int(n) for n, name in zip(words[::2], words[1::2], strict=True) if name != "total"}


def missing(expected: Rows, found: Rows) -> Rows:
    return {task: count for task, count in expected.items() if found.get(task, 0) < count}


class Judge:
    def __init__(self, directory: Path, promises: Mapping[str, Promise]) -> None:
        self.promises = promises
        self.writers: dict[str, Writer] = {}
        self.losses: list[Loss] = []
        self.outages: dict[str, list[list[float]]] = defaultdict(list)  # for each host, the starts and ends
        self._confirmed: dict[tuple[str, ...], Rows] = defaultdict(dict)
        self._journal, self._read = directory / "journal", 0
        (directory / "program").write_text(SCRIPT)
        self._journal.touch()

    def confirmed(self, writer: Writer) -> Rows:
        """What its successor must find."""
        return self._confirmed[self._owner(writer)]

    def violations(self) -> Iterator[str]:
        """Those in the new lines of the journal."""
        lines = self._journal.read_text().split("\n")[self._read : -1]
        self._read += len(lines)
        for at, event, task, *words in map(str.split, lines):
            if event == "begins":
                writer = self.writers[task] = Writer(task, *words, began=float(at))
                writer.expected = dict(self.confirmed(writer))
            elif event == "found":
                yield from self._compare(self.writers[task], counted(words))
            else:
                yield from self._confirm(self.writers[task])

    def _owner(self, writer: Writer) -> tuple[str, ...]:
        return {
            Owner.PROGRAM: (writer.program,),
            Owner.SLOT: (writer.program, writer.slot),
            Owner.SLOT_OF_SERVICE: (writer.service, writer.slot),
            Owner.NOBODY: (writer.id,),
        }[self.promises[writer.program].owner]

    def _compare(self, writer: Writer, found: Rows) -> Iterator[str]:
        confirmed = self.confirmed(writer)
        if lost := missing(writer.expected, found):
            last = max((self.writers[task] for task in lost), key=lambda each: each.began)
            if self._was_silent(last, until=writer.began):
                self.losses.append(Loss(writer, lost))
            else:
                count = sum(rows - found.get(task, 0) for task, rows in lost.items())
                yield f"{writer} began at {writer.began:.0f} without {count} writes, the last ones of {last}"
            for task in lost:
                self.writers[task].is_left = True
            confirmed.clear()
        confirmed.update(missing(found, confirmed))

    def _was_silent(self, last: Writer, until: float) -> bool:
        limit = self.promises[last.program].may_lose_after
        hosts = {last.node} if limit is not None else ()
        spans = (span for host in hosts for span in self.outages[host] if span[1] > last.began)
        return any(min(end, until) - start + HEARTBEAT >= limit for start, end in spans)

    def _confirm(self, writer: Writer) -> Iterator[str]:
        writer.written += 1
        if writer.is_left:
            return
        self.confirmed(writer)[writer.id] = writer.written
        if self.promises[writer.program].is_sole_writer:
            later = (each for each in self.writers.values() if each.began > writer.began and each.written)
            if successor := next((each for each in later if each.service == writer.service), None):
                writer.is_left = True
                yield f"{writer} wrote after its successor {successor}"

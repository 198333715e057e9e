"""Log lines on their way from the agents through a manager to the caller.

Lines travel in batches: a message for each line costs a hundred times more than the line itself. Agents and managers
use the same code to merge several logs by time.
"""

from bisect import bisect_right
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.timestamp_pb2 import Timestamp

from swarm.text.escaping import plain_line
from swarm.text.regular_expressions import any_of
from swarm.v1 import control_pb2 as control

if TYPE_CHECKING:
    from swarm.v1.node_pb2 import TaskLogsRequest

MAX_BATCH_BYTES = 512 << 10  # of the lines in one message; a single line may be longer


class LineSource(NamedTuple):
    """The origin of a line. `notice`: a message that replaces the line; `missing`: expected lines are missing; `whole`: the
    line ended with a line feed."""

    task_id: str
    task_name: str
    node_id: str
    node_name: str = ""
    stream: control.LogStream.ValueType = control.LOG_STREAM_UNSPECIFIED
    notice: str = ""
    missing: bool = False
    whole: bool = True


class Line(NamedTuple):
    """A line without its line feed. `at`: nanoseconds since the epoch; 0 for most notices."""

    at: int
    source: LineSource
    text: bytes


type Filter = Callable[[list[Line]], list[Line]]


def grep_filter(grep: str) -> Filter:
    """Keeps the lines in which the RE2 expression occurs, and notices. Raises InvalidArgument.

    It searches the text that users read, without colours and other escape sequences."""
    if not grep:
        return lambda lines: lines
    search = any_of([grep], f"cannot search for {grep[:80]!r}").search
    return lambda lines: [line for line in lines if line.source.notice or search(plain_line(line.text).encode())]


@dataclass
class LineWriter:
    """Makes the messages of one call, in the fastest form that its caller reads."""

    request: control.ServiceLogsRequest | TaskLogsRequest
    _positions: dict[LineSource, int] = field(default_factory=dict, init=False)  # of the sources that the caller has

    def records(self, lines: Sequence[Line]) -> Iterator[control.LogRecord]:
        """Packs the lines into messages of the form that the request asks for. A notice is a message of its own."""
        for is_notice, group in groupby(lines, lambda line: bool(line[1].notice)):
            if is_notice or not (self.request.in_columns or self.request.in_runs):
                yield from map(_single, group)
            else:
                yield from map(self._in_columns if self.request.in_columns else _in_runs, _parts(list(group)))

    def _in_columns(self, lines: list[Line]) -> control.LogRecord:
        times, sources, texts = zip(*lines, strict=True)
        columns, positions = control.LogColumns(at=times, lines=texts), self._positions
        for source in sources:
            if source not in positions:
                positions[source] = len(positions)
                columns.sources.add(
                    task_id=source.task_id, task_name=source.task_name, node_id=source.node_id,
                    node_name=source.node_name, stream=source.stream, partial=not source.whole,
                )  # fmt: skip
        columns.origins.extend([positions[source] for source in sources])
        return control.LogRecord(columns=columns)


@dataclass
class LineReader:
    """Reads the messages of one call, in any form."""

    _sources: list[LineSource] = field(default_factory=list, init=False)

    def lines(self, record: control.LogRecord) -> list[Line]:
        if not record.HasField("columns"):
            return lines_of(record)
        columns = record.columns
        self._sources += [
            LineSource(each.task_id, each.task_name, each.node_id, each.node_name, each.stream, whole=not each.partial)
            for each in columns.sources
        ]
        return list(
            map(Line, columns.at, [self._sources[origin] for origin in columns.origins], columns.lines, strict=False)
        )


def _in_runs(lines: list[Line]) -> control.LogRecord:
    record = control.LogRecord()
    for source, group in groupby(lines, itemgetter(1)):
        for run in [list(group)] if source.whole else ([line] for line in group):
            texts = b"\n".join([line[2] for line in run])
            record.runs.add(
                task_id=source.task_id, task_name=source.task_name, node_id=source.node_id, node_name=source.node_name,
                stream=source.stream, at=[line[0] for line in run], lines=texts + b"\n" if source.whole else texts,
            )  # fmt: skip
    return record


def _parts(lines: list[Line]) -> Iterator[list[Line]]:
    """Splits the lines so that a part is not longer than MAX_BATCH_BYTES, if a single line is not."""
    first = size = 0
    for number, line in enumerate(lines):
        size += len(line[2])
        if size > MAX_BATCH_BYTES and number > first:
            yield lines[first:number]
            first, size = number, len(line[2])
    yield lines[first:]


def _single(line: Line) -> control.LogRecord:
    at, source, text = line
    return control.LogRecord(
        at=Timestamp(seconds=at // 10**9, nanos=at % 10**9) if at else None,
        task_id=source.task_id, task_name=source.task_name, node_id=source.node_id, node_name=source.node_name,
        stream=source.stream, line=text, notice=source.notice, missing=source.missing,
    )  # fmt: skip


def lines_of(record: control.LogRecord) -> list[Line]:
    """The lines of a message, for a caller that has not asked for columns."""
    if not record.runs:
        source = LineSource(
            record.task_id, record.task_name, record.node_id, record.node_name, record.stream, record.notice, record.missing
        )  # fmt: skip
        return [Line(record.at.ToNanoseconds(), source, record.line)]
    found: list[Line] = []
    for run in record.runs:
        whole = run.lines.endswith(b"\n")
        source = LineSource(run.task_id, run.task_name, run.node_id, run.node_name, run.stream, whole=whole)
        found += [Line(at, source, text) for at, text in zip(run.at, run.lines.split(b"\n"), strict=False)]
    return found


async def in_order(logs: Sequence[AsyncIterator[list[Line]]]) -> AsyncGenerator[list[Line]]:  # noqa: C901
    """Merges logs by time. The lines of one log keep their order."""
    waiting: dict[int, list[Line]] = {}  # by the number of the log
    starts: list[tuple[int, int]] = []  # heaps of the first and the last time of these lines, each with the number
    ends: list[tuple[int, int]] = []

    def keep(number: int, lines: list[Line]) -> None:
        waiting[number] = lines
        heappush(starts, (min(lines[0][0], lines[-1][0]), number))  # a clock may have gone back

    async def fetch(number: int) -> None:
        async for batch in logs[number]:
            if batch:
                keep(number, batch)
                heappush(ends, (batch[-1][0], number))
                return

    for number in range(len(logs)):
        await fetch(number)
    while ends:
        # No log that is still open can bring a line from before the last one that we have of it.
        horizon, first = heappop(ends)
        due, ready = [], []
        while starts and starts[0][0] <= horizon:
            due.append(heappop(starts)[1])
        for number in due:
            lines = waiting.pop(number)
            count = len(lines) if number == first else bisect_right(lines, horizon, key=itemgetter(0))
            ready += lines[:count]
            if count < len(lines):
                keep(number, lines[count:])
        if len(due) > 1:
            ready.sort(key=itemgetter(0))
        if ready:
            yield ready
        await fetch(first)

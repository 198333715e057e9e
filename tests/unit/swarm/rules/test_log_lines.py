"""Lines survive the way through messages, in order, for any reader."""

from collections.abc import AsyncIterator

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.rules import log_lines
from swarm.rules.log_lines import Line, LineReader, LineSource, LineWriter, in_order
from swarm.v1 import control_pb2 as control

SOURCES = [
    LineSource(task, f"web.{task}", "n1", "host", stream, whole=whole)
    for whole in (True, False)
    for task in "ab"
    for stream in (1, 2)
]
LINES = st.lists(
    st.builds(
        Line,
        st.integers(1, 10**12),
        st.sampled_from([*SOURCES, LineSource("", "", "n2", notice="gone", missing=True)]),
        st.binary(max_size=20).map(lambda text: text.replace(b"\n", b"")),
    ),
    min_size=1,
)


FORMS = [control.ServiceLogsRequest(in_runs=True), control.ServiceLogsRequest(in_runs=True, in_columns=True)]


@given(LINES, st.sampled_from([*FORMS, control.ServiceLogsRequest()]))
def test_lines_survive_the_way(lines: list[Line], form: control.ServiceLogsRequest) -> None:
    writer, reader = LineWriter(form), LineReader()
    made = [record for batch in (lines[:3], lines[3:]) for record in writer.records(batch)]
    sent = [control.LogRecord.FromString(record.SerializeToString()) for record in made]
    if not form.in_runs:  # callers of earlier releases do not know lines without an end
        lines = [line._replace(source=line.source._replace(whole=True)) for line in lines]
    assert [line for record in sent for line in reader.lines(record)] == lines
    assert form.in_runs or len(sent) == len(lines)
    assert form.in_columns or not any(record.HasField("columns") for record in sent)


@pytest.mark.parametrize("form", FORMS)
def test_messages_stay_small(form: control.ServiceLogsRequest) -> None:
    limit = log_lines.MAX_BATCH_BYTES
    lines = [Line(number + 1, SOURCES[number // 7 % 4], b"x" * (limit * 3 // 10)) for number in range(50)]
    made, reader = list(LineWriter(form).records(lines)), LineReader()
    assert [line for record in made for line in reader.lines(record)] == lines
    assert max(record.ByteSize() for record in made) < limit * 1.1 and len(made) < 30


@given(st.lists(st.lists(st.lists(st.integers(1, 50), min_size=1)), max_size=5))
async def test_logs_are_merged_by_time(logs: list[list[list[int]]]) -> None:
    async def log(batches: list[list[int]], source: LineSource) -> AsyncIterator[list[Line]]:
        times = iter(sorted(at for batch in batches for at in batch))
        for batch in batches:
            yield [Line(next(times), source, b"") for _ in batch]

    sources = [LineSource(str(number), "", "") for number in range(len(logs))]
    merged = [
        line async for batch in in_order([log(*one) for one in zip(logs, sources, strict=True)]) for line in batch
    ]
    assert [line.at for line in merged] == sorted(at for one in logs for batch in one for at in batch)


@pytest.mark.slow
@given(st.lists(st.lists(st.lists(st.integers(1, 50))), max_size=5))
async def test_no_line_is_lost_or_doubled_if_clocks_go_back(logs: list[list[list[int]]]) -> None:
    async def log(batches: list[list[int]]) -> AsyncIterator[list[Line]]:
        for batch in batches:
            yield [Line(at, SOURCES[0], b"") for at in batch]

    merged = [line.at async for batch in in_order([log(one) for one in logs]) for line in batch]
    assert sorted(merged) == sorted(at for one in logs for batch in one for at in batch)

"""The form on the page of logs."""

import asyncio
import re
from contextlib import suppress
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import InvalidArgument
from swarm.rules.log_lines import Line, LineSource, grep_filter
from swarm.text.escaping import plain_line

from orchestrator.console import log_search
from orchestrator.console.log_search import FIELDS, file_name, log_file, log_request
from orchestrator.console.pages.logs import OVERLAP, with_positions

NOW = 1_800_000_000.0  # 2027-01-15T08:00Z


@given(st.binary(min_size=1) | st.text(min_size=1).map(str.encode))
def test_the_text_that_the_page_shows_finds_its_line(text: bytes) -> None:
    line = Line(1, LineSource("t", "web.1", "n"), b"a \x1b[31m" + text + b"\x1b[K b")
    assert grep_filter(log_request({"q": plain_line(line.text)}, NOW).grep)([line]) == [line]


def test_a_range_includes_removed_tasks_and_times_replace_it() -> None:
    assert not log_request({"of": "web", "q": "x"}, NOW).archived
    request = log_request({"last": "15m", "from": "2027-01-15T07:30:10", "to": "2027-01-15T07:40"}, NOW)
    assert (request.archived, NOW - request.since.seconds, NOW - request.until.seconds) == (True, 1790, 1200)
    with pytest.raises(InvalidArgument, match="ends before it begins"):
        log_request({"from": "2027-01-15T07:30", "to": "2027-01-15T07:00"}, NOW)


def test_the_position_stays_behind_while_a_node_is_missing() -> None:
    now, task = int(NOW * 1e9), LineSource("t", "web.1", "n")
    missing = Line(0, LineSource("", "", "w2", notice="not reachable", missing=True), b"")
    first, later = Line(now + 1, task, b""), Line(now + 10 * OVERLAP, task, b"")

    def last_position(*lines: Line) -> int:
        return list(with_positions(lines, 0, NOW))[-1].position

    assert last_position(first, later) == later.at - OVERLAP
    assert last_position(first, missing, later) == first.at - OVERLAP
    assert last_position(missing, first, later) == now - OVERLAP


async def test_a_download_does_not_begin_inside_a_character(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [Line(1, LineSource("t", "web.1", "n"), text) for text in ("€uro".encode()[1:], b"\xb0C")]
    monkeypatch.setattr(log_search, "resumed_logs", lambda *_: iter(lines))
    file = b"".join([part async for part in log_file(Mock(), log_request({}, NOW), asyncio.to_thread)])
    assert [line.partition(b" | ")[2] for line in file.splitlines()] == ["…uro".encode(), b"\xb0C"]


@given(st.dictionaries(st.sampled_from(FIELDS), st.text() | st.datetimes().map(str)))
def test_any_address_gives_a_request_or_a_sentence_and_a_plain_file_name(query: dict[str, str]) -> None:
    with suppress(InvalidArgument):
        log_request(query, NOW)
    assert re.fullmatch(r"[\w.-]+\.log", file_name(query, NOW), re.ASCII)

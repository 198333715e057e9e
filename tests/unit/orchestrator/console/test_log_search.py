"""The form on the page of logs."""

from __future__ import annotations

import re
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import InvalidArgument
from swarm.rules.log_lines import Line, Source, grep_filter

from orchestrator.console.log_search import FIELDS, file_name, log_request

NOW = 1_800_000_000.0  # 2027-01-15T08:00Z


@given(st.text(min_size=1))
def test_plain_text_finds_itself(text: str) -> None:
    line = Line(1, Source("t", "web.1", "n"), f"a {text} b".encode())
    assert grep_filter(log_request({"q": text}, NOW).grep)([line]) == [line]


def test_a_range_includes_removed_tasks_and_the_later_start_counts() -> None:
    assert not log_request({"of": "web", "q": "x"}, NOW).archived
    request = log_request({"last": "1h", "from": "2027-01-15T07:30", "to": "2027-01-15T07:45"}, NOW)
    assert (request.archived, NOW - request.since.seconds, NOW - request.until.seconds) == (True, 1800, 900)
    with pytest.raises(InvalidArgument, match="ends before it begins"):
        log_request({"last": "15m", "to": "2027-01-15T07:00"}, NOW)


@given(st.dictionaries(st.sampled_from(FIELDS), st.text() | st.datetimes().map(str)))
def test_any_address_gives_a_request_or_a_sentence_and_a_plain_file_name(query: dict[str, str]) -> None:
    with suppress(InvalidArgument):
        log_request(query, NOW)
    assert re.fullmatch(r"[\w.-]+\.log", file_name(query, NOW), re.ASCII)

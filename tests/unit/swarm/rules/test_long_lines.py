"""Long log lines are put together again."""

import pytest
from swarm.rules import long_lines
from swarm.rules.log_lines import Line, LineSource
from swarm.rules.long_lines import PIECE_BYTES, whole_lines

TEXT = ("€" * PIECE_BYTES + "end").encode()


def line(text: bytes, task: str = "a", *, whole: bool = True) -> Line:
    return Line(1, LineSource(task, task, "n", whole=whole), text)


def pieces() -> list[Line]:
    starts = range(0, len(TEXT), PIECE_BYTES)
    return [line(TEXT[start : start + PIECE_BYTES], whole=start == starts[-1]) for start in starts]


def test_other_tasks_may_write_between_the_pieces() -> None:
    first, *rest = pieces()
    assert list(whole_lines([first, line(b"other", "b"), *rest])) == [line(b"other", "b"), line(TEXT)]


def test_a_last_line_without_a_line_feed_waits_for_nothing() -> None:
    lines = [line(b"caf\xe9", whole=False), line(b"other", "b")]
    assert list(whole_lines(lines)) == lines


def test_a_line_that_cannot_be_whole_ends_between_two_characters(monkeypatch: pytest.MonkeyPatch) -> None:
    assert [each.text.decode() for each in whole_lines(pieces()[:1])] == ["€" * (PIECE_BYTES // 3)]
    monkeypatch.setattr(long_lines, "MAX_PIECES", 2)
    texts = [each.text.decode() for each in whole_lines(pieces())]
    assert len(texts) > 1 and "".join(texts).encode() == TEXT

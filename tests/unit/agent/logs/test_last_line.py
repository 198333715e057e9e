"""Which line of its output the error of a failed task quotes."""

from pathlib import Path

import pytest

from agent.logs.last_line import last_line
from tests.support.agents.log_files import record


def stderr(second: int, *lines: str) -> str:
    return "".join(record(second, line, stream="stderr") for line in lines)


@pytest.mark.parametrize(
    ("log", "expected"),
    [
        (record(1, "listening") + stderr(2, "no database", ""), "no database"),
        (record(1, "listening") + record(2, "killed", tag="P"), "killed"),
        (record(1, "Applying...", tag="P") + stderr(2, "no table"), "no table"),
        (stderr(2, "db.DataError: no table", "LINE 1: x", "   ^") + record(2, "Applying..."), "db.DataError: no table"),
        (stderr(2, "Error: no module", "    at load (error:1)", "Node.js v20"), "Error: no module"),
        (stderr(2, "KeyError: a", "Traceback (most recent call last):", "  File x", "BadSetting: a"), "BadSetting: a"),
        (stderr(1, "error: will retry") + stderr(2, "giving up"), "giving up"),
        (stderr(2, "\x1b[1;31mFATAL\x1b[0m: no token", "\x1b[2m  at main", "bye"), "FATAL: no token"),
        (stderr(2, "\x1b[31mno token", "\x1b[0m\x1b[?25h"), "no token"),
        ("", ""),
    ],
)
async def test_the_error_is_quoted_or_else_the_last_line(tmp_path: Path, log: str, expected: str) -> None:
    if log:
        (tmp_path / "log").write_text(log)
    assert await last_line(tmp_path / "log") == expected

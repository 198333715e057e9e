"""Chooses the line of a failed container's output that its task's error quotes.

The very last line often says little: a stack trace or a marked SQL statement follows the error, or stdout was flushed
after stderr. So a line that names an error wins, if it was printed together with the last one.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

from agent.logs.reading import LogFile

MAX_LENGTH = 300  # characters
EXAMINED_LINES = 50
TOGETHER_NS = 250_000_000
_ERROR = re.compile(rb"(error|exception|fatal|panic)[:\]]", re.IGNORECASE)


async def last_line(path: Path, hide: Callable[[bytes], bytes] = bytes) -> str:
    """The line at the end of a log that best explains an exit.

    Empty if the container printed nothing. `hide` masks secrets before the line is cut. Raises OSError."""
    with LogFile(path) as file:
        lines, _ = await file.tail(EXAMINED_LINES, exited=True)
    lines = sorted((line for line in lines if line.line.strip()), key=lambda line: line.at_ns)
    texts = [line.line for line in lines if lines[-1].at_ns - line.at_ns <= TOGETHER_NS]
    for text in reversed(texts):
        if text.startswith(b"Traceback"):  # earlier exceptions were handled, or caused this one
            break
        if not text[:1].isspace() and _ERROR.search(text[:MAX_LENGTH]):  # stack frames are indented
            return hide(text).decode(errors="replace").strip()[:MAX_LENGTH]
    return hide(texts[-1]).decode(errors="replace").strip()[-MAX_LENGTH:] if texts else ""

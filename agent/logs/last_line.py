"""Chooses the line of a failed container's output that its task's error quotes.

The very last line often says little: a stack trace or a marked SQL statement follows the error, or stdout was flushed
after stderr. So a line that names an error wins, if it was printed together with the last one.
"""

import re
from collections.abc import Callable
from pathlib import Path

from swarm.text.escaping import plain_line

from agent.logs.reading import LogFile

MAX_LENGTH = 300  # characters
EXAMINED_LINES = 50
TOGETHER_NS = 250_000_000
_ERROR = re.compile(r"(error|exception|fatal|panic)[:\]]", re.IGNORECASE)


async def last_line(path: Path, hide: Callable[[bytes], bytes] = bytes) -> str:
    """The line at the end of a log that best explains an exit, without its colours.

    Empty if the container printed nothing. `hide` masks secrets before the line is cut. Raises OSError."""
    with LogFile(path) as file:
        lines, _ = await file.tail(EXAMINED_LINES, exited=True)
    in_order = sorted(lines, key=lambda line: line.at_ns)
    printed = [(line.at_ns, text) for line in in_order if (text := _plain(line.line, hide))]
    texts = [text for at_ns, text in printed if printed[-1][0] - at_ns <= TOGETHER_NS]
    for text in reversed(texts):
        if text.startswith("Traceback"):  # earlier exceptions were handled, or caused this one
            break
        if not text[:1].isspace() and _ERROR.search(text[:MAX_LENGTH]):  # stack frames are indented
            return text[:MAX_LENGTH]
    return texts[-1].lstrip()[-MAX_LENGTH:] if texts else ""


def _plain(line: bytes, hide: Callable[[bytes], bytes]) -> str:
    """Hides twice, because a secret may contain control characters, and colours may divide a secret."""
    return hide(plain_line(hide(line).rstrip()).encode()).decode(errors="replace").rstrip()

"""The one place where our programs set up their log.

An entry is one line that begins with the time. Only the lines of a traceback follow it, and they are indented. So text from
users, containers and other hosts cannot look like an entry of its own.
"""

from __future__ import annotations

import logging
import sys
from pathlib import Path
from typing import Any

from swarm.escaping import visible

FORMAT = "%(asctime)s %(levelname)-7s %(name)s: %(message)s"
INDENT = "    "


def one_line(text: str) -> str:
    """The text with escapes such as \\n or \\x1b in place of line breaks and other control characters."""
    return visible(text).replace("\n", "\\n")


class OneLineFormatter(logging.Formatter):
    def __init__(self) -> None:
        super().__init__(FORMAT)

    def formatMessage(self, record: logging.LogRecord) -> str:
        return one_line(super().formatMessage(record))

    def formatException(self, ei: Any) -> str:
        return _indented(super().formatException(ei))

    def formatStack(self, stack_info: str) -> str:
        return _indented(stack_info)


def _indented(text: str) -> str:
    return "\n".join(INDENT + one_line(line) for line in text.split("\n"))


def set_up(level: str = "INFO", file: Path | None = None) -> None:
    """Sends the log of this process to `file`, which may be rotated, or else to standard error."""
    handler: logging.Handler
    if file is not None:
        from logging.handlers import WatchedFileHandler

        file.parent.mkdir(parents=True, exist_ok=True)
        handler = WatchedFileHandler(file)
    else:
        handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(OneLineFormatter())
    logging.basicConfig(level=level, handlers=[handler])
    logging.getLogger("grpc").setLevel(logging.WARNING)  # otherwise it logs a line for each call

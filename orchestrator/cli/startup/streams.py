"""Sets up the standard streams of `swarmctl`: text is UTF-8 whatever the locale says, and text input has a limit."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable

MAX_INPUT = 1 << 20  # characters of one answer, password or key. Archives are read as bytes, without this limit


class _LimitedInput(io.TextIOWrapper):
    """Refuses endless input, such as /dev/zero. Prompts read through this too."""

    def __init__(self, original: io.TextIOWrapper) -> None:
        super().__init__(original.buffer, encoding="utf-8", newline="\n")
        self._original = original  # if it were freed, it would close the buffer

    def read(self, size: int | None = -1, /) -> str:
        return _limited(super().read, size)

    def readline(self, size: int = -1, /) -> str:  # type: ignore[override]  # the base class also stands for bytes
        return _limited(super().readline, size)


def _limited(read: Callable[[int], str], size: int | None) -> str:
    from swarm.basics.errors import InvalidArgument

    try:
        text = read(MAX_INPUT + 1 if size is None or size < 0 else size)
    except UnicodeDecodeError as error:
        raise InvalidArgument("standard input is not text in UTF-8") from error
    if len(text) > MAX_INPUT:
        raise InvalidArgument("standard input is longer than 1 MiB, too long for a password, a key or an answer")
    return text


def set_up() -> None:
    """Call it before anything is read."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=stream.errors)
    if isinstance(sys.stdin, io.TextIOWrapper) and not sys.stdin.isatty():
        sys.stdin = _LimitedInput(sys.stdin)

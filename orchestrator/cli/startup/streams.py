"""Sets up the standard streams of `swarmctl`: text is UTF-8 whatever the locale says."""

import io
import sys


def set_up() -> None:
    """Makes the standard streams use UTF-8. Call it before anything is read."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=stream.errors)
    if isinstance(sys.stdin, io.TextIOWrapper) and not sys.stdin.isatty():
        sys.stdin.reconfigure(encoding="utf-8", errors="surrogateescape")  # only answers to questions are read as text

"""Bounds the work of an algorithm without a clock, so that a busy or slow machine changes nothing."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def at_most_lines(limit: int) -> Iterator[None]:
    """Fails as soon as the block has run more than `limit` lines of Python."""
    count = 0

    def trace(frame, event, argument):
        nonlocal count
        count += event == "line"
        if count > limit:
            raise AssertionError(f"more than {limit} lines were run")
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(before)

"""Controls the user's terminal for `exec -t`: sets it to raw mode and always restores it."""

import contextlib
import os
import sys
import termios
import tty
from collections.abc import Generator


@contextlib.contextmanager
def raw(descriptor: int) -> Generator[None]:
    """Passes every key to the command in the block, even Ctrl-C."""
    before = termios.tcgetattr(descriptor)
    try:
        tty.setraw(descriptor)
        yield
    finally:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, before)


def size() -> tuple[int, int]:
    """The rows and columns of the first standard stream that is a terminal."""
    for stream in (sys.__stdin__, sys.__stdout__, sys.__stderr__):
        with contextlib.suppress(OSError, ValueError, AttributeError):
            found = os.get_terminal_size(stream.fileno())  # type: ignore[union-attr]
            if found.lines and found.columns:
                return found.lines, found.columns
    return 24, 80

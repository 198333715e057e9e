"""Lets a process that outlives `swarmd` report that it has started."""

import contextlib
import os


def announce_ready(descriptor: int) -> None:
    """Writes a line to the descriptor of `--ready-fd`, and closes it. It is no error if `swarmd` has stopped waiting."""
    with contextlib.suppress(BrokenPipeError):
        os.write(descriptor, b"ready\n")
    os.close(descriptor)

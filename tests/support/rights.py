"""Says whether all tests can run here. As a program, it fails if they cannot."""

import asyncio
import functools
import sys
from concurrent.futures import ThreadPoolExecutor


@functools.cache
def missing() -> str:
    """What the cluster tests and those with the marker `root` need, but do not get here. Empty if they can run."""
    from orchestrator.lab.requirements import missing_rights

    with ThreadPoolExecutor(1) as thread:  # the caller may have an event loop
        return thread.submit(asyncio.run, missing_rights()).result()


if __name__ == "__main__" and missing():
    sys.exit(f"Error: all tests must run, and some need {missing()}")

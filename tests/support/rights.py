"""Says which tests can run here. As a program, it fails without the rights for all of them."""

import asyncio
import contextlib
import functools
import socket
import sys
from concurrent.futures import ThreadPoolExecutor


@functools.cache
def missing() -> str:
    """What the cluster tests and those with the marker `root` need, but do not get here. Empty if they can run."""
    from orchestrator.lab.requirements import missing_rights

    with ThreadPoolExecutor(1) as thread:  # the caller may have an event loop
        return thread.submit(asyncio.run, missing_rights()).result()


def has_ipv6_loopback() -> bool:
    """Docker's containers lack it by default."""
    with contextlib.suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        return True
    return False


if __name__ == "__main__" and missing():
    sys.exit(f"Error: all tests must run, and some need {missing()}")

"""Holds back the start of a one-off task (`swarmctl service run`) until its client has attached.

This ensures that the client misses no output. It also keeps the command from running twice, because no client attaches to a
task's replacement.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition

ATTACH_TIMEOUT = 60.0  # seconds


class AwaitedClient:
    """Makes a one-off task wait until its client has attached. Only one client can attach."""

    def __init__(self) -> None:
        self._attached: asyncio.Event | None = None  # only while a client may attach

    async def wait(self) -> None:
        """Waits until the client has attached. Call this once the container has been created.

        Raises DeadlineExceeded if no client attaches within ATTACH_TIMEOUT."""
        self._attached = asyncio.Event()
        try:
            await asyncio.wait_for(self._attached.wait(), ATTACH_TIMEOUT)
        except TimeoutError:
            raise DeadlineExceeded(
                f"the command was not started, because no client attached within {ATTACH_TIMEOUT:g} s; "
                "repeat `swarmctl service run`"
            ) from None
        finally:
            self._attached = None

    @contextmanager
    def attaching(self) -> Iterator[None]:
        """Claims the task for the client that attaches in this block.

        The task starts if the block succeeds. Raises FailedPrecondition if the task is not waiting for a client."""
        attached, self._attached = self._attached, None
        if attached is None:
            raise FailedPrecondition(
                "cannot attach: the task is not waiting for a client; repeat `swarmctl service run`"
            )
        yield
        attached.set()

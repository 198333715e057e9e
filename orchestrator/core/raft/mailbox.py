"""Carries events and responses from the thread of the Raft protocol to the event loop."""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable
from typing import Any

from swarm.basics.errors import Unavailable

log = logging.getLogger(__name__)


class Mailbox:
    """Passes actions from other threads to the event loop. Call `open` on the event loop before the first `post`."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[Callable[..., None], tuple[Any, ...]]] = deque()
        self._announced = False

    def open(self) -> None:
        self._loop = asyncio.get_running_loop()

    def post(self, action: Callable[..., None], *arguments: Any) -> None:
        """Runs `action` on the event loop. Actions that arrive together share one wake-up."""
        self._waiting.append((action, arguments))
        if not self._announced:
            self._announced = True
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(self.deliver)

    def deliver(self) -> None:
        """Runs the waiting actions. Called on the event loop."""
        self._announced = False
        while self._waiting:
            action, arguments = self._waiting.popleft()
            try:
                action(*arguments)
            except Exception:
                log.exception(
                    "a callback for a Raft event failed because of a bug; the manager continues"
                )  # the other actions still run

    async def wait_for_callback(
        self, ask: Callable[[Callable[[Any], None]], None], timeout: float, otherwise: str
    ) -> Any:
        """Calls `ask` with a callback, and returns the value that any thread passes to that callback.

        Raises Unavailable with the message `otherwise` if no value comes within `timeout` seconds.
        """
        future: asyncio.Future[Any] = self._loop.create_future()
        ask(lambda answer: self.post(set_result_if_pending, future, answer))
        timer = self._loop.call_later(timeout, _fail_as_unavailable, future, otherwise)
        try:
            return await future
        finally:
            timer.cancel()


def set_result_if_pending[T](future: asyncio.Future[T], value: T) -> None:
    if not future.done():
        future.set_result(value)


def _fail_as_unavailable(future: asyncio.Future[Any], why: str) -> None:
    if not future.done():
        future.set_exception(Unavailable(why))

"""What all changes of the swarm's objects have in common."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from swarm.errors import AlreadyExists, Conflict, InUse, InvalidArgument

from orchestrator.docker_api.call import Call

T = TypeVar("T")

RESOLVE_TIMEOUT = 30.0  # seconds for a call in which a manager may ask a registry
STOPPING = 60.0  # seconds that the tasks of a removed service may take to leave its networks
PAUSE = 0.2


def index(call: Call) -> int:
    """The version of the object that the client read and changed. Raises InvalidArgument."""
    number = call.query.get("version", "")
    if not re.fullmatch("[0-9]{1,19}", number):
        raise InvalidArgument("the number of the object's version is needed: ?version=N")
    return int(number)


async def in_sequence(change: Awaitable[T]) -> T:
    """Clients recognise a conflict by these words."""
    try:
        return await change
    except Conflict as error:
        raise Conflict(f"update out of sequence: {error}") from error


async def once_stopped(change: Callable[[], Awaitable[T]], is_leaving: Callable[[], Awaitable[bool]]) -> T:
    """In Docker, a removed service gives up its name and networks at once. Here it does when its tasks have stopped."""
    deadline = time.monotonic() + STOPPING
    while True:
        try:
            return await change()
        except (InUse, AlreadyExists):
            if time.monotonic() > deadline or not await is_leaving():
                raise
        await asyncio.sleep(PAUSE)

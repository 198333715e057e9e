"""Version checks and retries for requests that change the swarm's objects."""

import asyncio
import random
import re
from collections.abc import Awaitable, Callable

from swarm.basics.errors import AlreadyExists, Conflict, InUse, InvalidArgument
from swarm.concurrency.retry import Backoff

from orchestrator.docker_api.call import Call

RESOLVE_TIMEOUT = 30.0  # seconds for a call in which a manager may ask a registry
REMOVAL = Backoff(maximum=0.25, timeout=60.0)  # until the tasks of a removed service have left its networks


def index(call: Call) -> int:
    """The version of the object that the client read and changed. Raises InvalidArgument."""
    number = call.query.get("version", "")
    if not re.fullmatch("[0-9]{1,19}", number):
        raise InvalidArgument("the number of the object's version is needed: ?version=N")
    return int(number)


async def in_sequence[T](change: Awaitable[T]) -> T:
    """Awaits the change, and gives a Conflict the words by which clients recognise it."""
    try:
        return await change
    except Conflict as error:
        raise Conflict(f"update out of sequence: {error}") from error


async def retry_while_removing[T](
    change: Callable[[], Awaitable[T]], is_being_removed: Callable[[], Awaitable[bool]]
) -> T:
    """Repeats a change while a removed service still has its name or networks.

    Docker releases them at once, but here the tasks must stop first."""
    for wait in REMOVAL.delays(random.Random()):
        try:
            return await change()
        except InUse, AlreadyExists:
            if not await is_being_removed():
                raise
        await asyncio.sleep(wait)
    return await change()

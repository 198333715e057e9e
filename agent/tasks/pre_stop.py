"""What a task does before its stop signal: it runs its `pre_stop` hook, and drains its connections.

The hook uses up part of the grace period, and its failure does not prevent the stop.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable

from swarm.basics.clock import seconds_of
from swarm.basics.errors import SwarmError
from swarm.concurrency.retry import Backoff
from swarm.v1 import types_pb2 as types

from agent.containers.backends import Backends
from agent.containers.container import Container
from agent.containers.url_checks import check_url
from agent.tasks.host import TaskHost

log = logging.getLogger(__name__)

MIN_GRACE_AFTER_HOOK = 2.0  # seconds between the stop signal and SIGKILL if the hook has used up the grace period
DRAIN_POLLS = Backoff(first=0.05, maximum=0.5)
LONG_DRAIN = 2.0  # seconds; a shorter wait is not reported, because each status is a Raft entry


async def run_pre_stop(hook: types.PreStop, container: Container, backends: Backends, grace_period: float) -> float:
    """Runs the task's pre-stop hook, and logs a failure. Returns the seconds that are left of the grace period."""
    if not hook.ByteSize() or not grace_period:
        return grace_period
    began = backends.clock.monotonic()
    try:
        async with asyncio.timeout(grace_period):
            results = [await check_url(container.view.pid, hook.url)] if hook.url else []
            if hook.command:
                results.append(await backends.runtime.exec(container.id, tuple(hook.command), timeout=grace_period))
            await backends.sleep(seconds_of(hook.sleep))
        for result in results:
            if result.exit_code:
                log.warning("%s is stopped although its pre-stop hook failed with code %d", container, result.exit_code)
    except TimeoutError:
        log.warning("%s is stopped although its pre-stop hook did not finish within %g s", container, grace_period)
    except (SwarmError, OSError) as error:
        log.warning("%s is stopped although its pre-stop hook failed: %s", container, error)
    return max(MIN_GRACE_AFTER_HOOK, grace_period - (backends.clock.monotonic() - began))


async def drain_connections(
    task_id: str,
    host: TaskHost,
    grace_period: float,
    rng: random.Random,
    show: Callable[[str], Awaitable[None]],
    *,
    may_drop: Callable[[], bool],
) -> None:
    """Waits until no connection to the task is in use, at most for the grace period.

    If the wait is long, `show` is called with a remark for the task's status, and with "" at the end. The wait ends at once
    if `may_drop` returns True, or if the managers have taken the node out of service."""
    clock = host.backends.clock
    began, is_shown = clock.monotonic(), False
    for wait in DRAIN_POLLS.delays(rng):
        if may_drop() or not await _has_connections_in_use(task_id, host):
            break
        waited = clock.monotonic() - began
        if waited >= grace_period or host.is_unfit():  # its connections would never finish, and a successor may wait
            break
        if waited >= LONG_DRAIN and not is_shown:
            await show(f"waiting up to {grace_period:g} s for active connections to finish before it stops")
            is_shown = True
        await host.backends.sleep(min(wait, grace_period - waited))
    if is_shown:
        await show("")


async def _has_connections_in_use(task_id: str, host: TaskHost) -> bool:
    try:
        return await host.data_plane.connections(task_id) > 0
    except SwarmError as error:
        log.warning(
            "task %s is stopped without waiting for its connections, because they cannot be counted: %s", task_id, error
        )
        return False

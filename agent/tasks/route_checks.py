"""Checks that a new task does not answer its HTTP routes with a 5xx status, unless the old revision does too.

The managers say which requests to send (`Expectation.route_checks`). The node sends them as a proxy would: from the host, to
the tasks' addresses on the ingress network. Each check also sends the request to an old task, because a failure of a shared
database would make both revisions fail. With the update order `stop-first`, the old task is gone when the new one starts, so
the node uses the old task's last response.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from swarm.network.listeners import ANY_ADDRESS, is_loopback
from swarm.v1 import types_pb2 as types

from agent.containers import url_checks
from agent.session.mirror import Mirror

# Seconds for a response. The first request of a program is often slow, and an old task that hangs must not delay its update.
NEW_TIMEOUT, OLD_TIMEOUT = 15.0, 3.0

type RouteCheckSender = Callable[[str, int, types.RouteCheck, float], Awaitable[int]]  # see `send_route_check`


async def send_route_check(address: str, port: int, check: types.RouteCheck, timeout: float, *, beside: int = 0) -> int:
    """Sends the HTTP request of a route check, and returns the response's status. Returns 0 if none arrives in time.

    If `beside` is a pid, the request is sent from that process's network namespace."""
    headers = [("x-forwarded-host", check.host), ("x-forwarded-proto", "https")]
    if check.strip_path:
        headers.append(("x-forwarded-prefix", check.path))
    target = check.path if check.path and not check.strip_path else "/"
    get_status, statuses = url_checks.get_status, []
    if check.h2c:
        from agent.containers import h2c  # most hosts never need its libraries

        get_status = h2c.get_status
    with suppress(OSError), await url_checks.socket_beside(beside) if beside else socket.socket() as connection:
        connection.setblocking(False)
        async with asyncio.timeout(timeout):  # a TimeoutError is an OSError
            await asyncio.get_running_loop().sock_connect(connection, (address, port))
            headers.append(("x-forwarded-for", connection.getsockname()[0]))
            async for status in get_status(connection, check.host, target, headers):
                statuses.append(status)
    return statuses[0] if statuses else 0


def address_inside_task(listeners: Sequence[types.Listener], port: int) -> str:
    """The address that reaches `port` from inside a task's network namespace.

    Empty if the task listens only on loopback, because no proxy reaches it there."""
    own = [each for each in listeners if each.port == port]
    if not own or any(each.address in ANY_ADDRESS for each in own):  # a closed port may be forwarded
        return "127.0.0.1"
    return next((each.address for each in own if not is_loopback(each)), "")


def address_of_old_task(task: types.Task, revision_id: str, mirror: Mirror) -> str:
    """The ingress network address of a task that has the revision `revision_id` and serves requests.

    Prefers the task in the same slot as `task`. Empty if there is none."""
    serving = [each for each in mirror.endpoints.values() if each.revision_id == revision_id and each.serving]
    return min(serving, key=lambda each: (each.slot != task.slot, each.task_id)).address if serving else ""


def _is_response_below_500(status: int) -> bool:
    """Whether the HTTP status is below 500. A missing response (0) is a failure, because a proxy then sends a 5xx."""
    return 0 < status < 500


@dataclass(eq=False)
class RouteChecks:
    """Runs the route checks of one task.

    `address_of_old_task` returns the address of a serving task of the revision with that id."""

    ask: RouteCheckSender
    address_of_old_task: Callable[[str], str]
    _old_statuses: dict[int, int] = field(default_factory=dict)  # by the position of the check

    async def query_old_tasks(self, checks: Sequence[types.RouteCheck]) -> None:
        """Sends each check's request to an old task, and stores the status. Keeps the last status if no old task is left."""

        async def query_old_task(position: int, check: types.RouteCheck) -> None:
            if address := self.address_of_old_task(check.old_revision_id):
                self._old_statuses[position] = await self.ask(address, check.old_port, check, OLD_TIMEOUT)

        await asyncio.gather(*(query_old_task(*each) for each in enumerate(checks)))

    async def find_failing_route(self, checks: Sequence[types.RouteCheck], address: str) -> str:
        """Describes the first route that fails on the task at `address` but worked on the old task. Empty if there is none."""
        await self.query_old_tasks(checks)
        for position, check in enumerate(checks):
            old = self._old_statuses.get(position, 0)
            if _is_response_below_500(old) and not _is_response_below_500(
                new := await self.ask(address, check.port, check, NEW_TIMEOUT)
            ):
                route = check.host + (check.path or "/")
                answer = f"answers {route} with status {new}" if new else f"does not answer {route}"
                return (
                    f"it {answer}; the old task answered with {old} "
                    "(if this is intended, use --no-route-check or `x-route-check: false`)"
                )
        return ""

"""Shares pulls between callers and reports registries that do not respond.

If several tasks need the same image, it is pulled only once.

If a registry does not respond, a pull waits for minutes without any output. So `watched` reports the problem after a
few seconds and tries to connect to the registry itself. If that fails too, it aborts the pull, unless a mirror or proxy
could serve the image. It never aborts a pull because a registry is slow.
"""

import asyncio
import os
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any

from swarm.basics.errors import FailedPrecondition, Unavailable
from swarm.basics.names import NEXT_ADDRESS_DELAY
from swarm.specs.images.references import ImageReference
from swarm.specs.images.registries import PUBLIC_HOST, PUBLIC_REGISTRY

from agent.images.messages import PULLED, explain
from agent.images.registry.sources import sources_of

STALL_TIMEOUT = 3.0  # seconds without output before we report that the registry has not answered
CONNECT_TIMEOUT = 5.0  # seconds; TCP resends a lost packet after 1 and 3 seconds
LONG_PULL = 3.0  # seconds; a node counts as down after so long a silence
LINGER = 15.0  # seconds for which a long pull continues without a caller
_RETRYING = re.compile(r"\bretrying in\b", re.IGNORECASE)
_BARE_ID = re.compile(r"[0-9a-f]{64}")  # the last line of buildah's output

type OnStall = Callable[[str], None]  # called with the problem of a pull, and with "" when it is solved
type Probe = Callable[[], Awaitable[str]]  # returns why the registry accepts no connection; "" if it does


@dataclass(frozen=True)
class PullStep:
    """A line of progress, or a problem of the pull. An empty `problem` means that the registry answers."""

    line: str = ""
    problem: str | None = None

    @classmethod
    def retrying(cls, error: Exception) -> PullStep:
        return cls(problem=f"{error}; trying again")


ANSWERED = PullStep(problem="")


@dataclass
class _Pull:
    job: asyncio.Task[None]
    began: float
    listeners: list[OnStall] = field(default_factory=list)
    problem: str = ""
    ending: asyncio.TimerHandle | None = None  # while no caller waits


class Pulls:
    """The running pulls. `pull` runs one pull to completion and reports its problems through `OnStall`."""

    def __init__(self, pull: Callable[[ImageReference, str, OnStall], Awaitable[None]]) -> None:
        self._pull = pull
        self._running: dict[tuple[str, str], _Pull] = {}

    async def join(self, wanted: ImageReference, auth: str, on_stall: OnStall) -> None:
        """Waits for the pull of an image, and starts it if necessary.

        A pull is cancelled if no caller waits for it. But if its node was silent for a moment, the task's successor needs
        the same image. So a long pull first continues for a while."""
        key = (wanted.pullable, auth)
        pull = self._running.get(key)
        if pull is None:
            pull = self._running[key] = self._start(key, wanted, auth)
        elif pull.problem:
            on_stall(pull.problem)
        pull.listeners.append(on_stall)
        if pull.ending is not None:
            pull.ending.cancel()
        try:
            await asyncio.shield(pull.job)
        finally:
            pull.listeners.remove(on_stall)
            if not pull.listeners and not pull.job.done():
                loop = asyncio.get_running_loop()
                if loop.time() - pull.began >= LONG_PULL and not pull.problem:
                    pull.ending = loop.call_later(LINGER, self._cancel, key, pull)
                else:
                    self._cancel(key, pull)
                    await asyncio.gather(pull.job, return_exceptions=True)

    def _cancel(self, key: tuple[str, str], pull: _Pull) -> None:
        self._forget(key, pull)
        pull.job.cancel()

    def _start(self, key: tuple[str, str], wanted: ImageReference, auth: str) -> _Pull:
        def broadcast(problem: str) -> None:
            pull.problem = problem
            for listener in pull.listeners:
                listener(problem)

        async def run() -> None:
            await self._pull(wanted, auth, broadcast)

        def ended(job: asyncio.Task[None]) -> None:
            self._forget(key, pull)
            if not job.cancelled():
                job.exception()  # perhaps no caller is left to take it

        pull = _Pull(asyncio.ensure_future(run()), asyncio.get_running_loop().time())
        pull.job.add_done_callback(ended)
        return pull

    def _forget(self, key: tuple[str, str], pull: _Pull) -> None:
        if self._running.get(key) is pull:
            del self._running[key]


async def steps_of(lines: AsyncGenerator[str], wanted: ImageReference) -> AsyncGenerator[PullStep]:
    """Turns the output of `buildah pull` into steps."""
    async with aclosing(lines):
        async for line in lines:
            if not _BARE_ID.fullmatch(line):
                yield PullStep(line)
            if _RETRYING.search(line):
                yield PullStep.retrying(explain(f"image {wanted}", line))
            elif line.startswith(PULLED):
                yield ANSWERED


async def watched(
    steps: AsyncGenerator[PullStep], wanted: ImageReference, probe: Probe, *, stall_timeout: float = STALL_TIMEOUT
) -> AsyncGenerator[PullStep]:
    """Yields the lines of a pull, and each change of its problem. Raises Unavailable if `probe` cannot reach the registry."""
    subject = f"image {wanted}"
    answered, problem = False, ""
    async with aclosing(steps):
        while True:
            upcoming = asyncio.ensure_future(_next(steps))
            try:
                if not answered:
                    await asyncio.wait({upcoming}, timeout=stall_timeout)
                if not answered and not upcoming.done():
                    problem = f"{subject}: the registry {wanted.registry} has not answered yet"
                    yield PullStep(problem=problem)
                    reason = await _unless(upcoming, probe())
                    if reason:
                        raise Unavailable(f"{subject}: the registry cannot be reached: {reason}")
                step = await upcoming
            finally:
                upcoming.cancel()
                await asyncio.gather(upcoming, return_exceptions=True)
            if step is None:
                return
            if step.problem != problem:
                yield step
            answered |= step == ANSWERED
            problem = problem if step.problem is None else step.problem


async def _next(steps: AsyncGenerator[PullStep]) -> PullStep | None:
    return await anext(steps, None)


async def _unless(first: asyncio.Future[PullStep | None], probe: Awaitable[str]) -> str:
    """Returns the result of the probe, or "" if the pull makes a step first."""
    probing = asyncio.ensure_future(probe)
    try:
        waits: set[asyncio.Future[Any]] = {first, probing}
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        return "" if first.done() else probing.result()
    finally:
        probing.cancel()
        await asyncio.gather(probing, return_exceptions=True)


def address_of(registry: str) -> tuple[str, int]:
    """Returns the host and port of a registry."""
    name = PUBLIC_HOST if registry == PUBLIC_REGISTRY else registry
    host, colon, port = name.rpartition(":")
    if colon and port.isdigit():
        return host.strip("[]"), int(port)
    return name.strip("[]"), 443


async def unreachable(registry: str) -> str:
    """Returns why a registry accepts no connection, or "" if it does."""
    host, port = address_of(registry)
    malformed = f"{host} port {port} is not the address of a host"
    if port >= 1 << 16:
        return malformed
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT):
            _, writer = await asyncio.open_connection(host, port, happy_eyeballs_delay=NEXT_ADDRESS_DELAY)
    except TimeoutError:
        return f"{host} did not answer on port {port} within {CONNECT_TIMEOUT:g} s"
    except OSError as error:
        return f"{host} port {port}: {error.strerror or error}"
    except UnicodeError:  # a part of the host name is too long
        return malformed
    writer.transport.abort()
    return ""


def uses_proxy_or_mirror(
    wanted: ImageReference, registries_files: Iterable[str], environment: Mapping[str, str] | None = None
) -> bool:
    """Whether a pull may go through a proxy or to another registry, such as a mirror.

    `registries_files` are the texts of the registries.conf files.
    """
    names = {name.lower() for name, value in (environment if environment is not None else os.environ).items() if value}
    if names & {"https_proxy", "http_proxy", "all_proxy"}:
        return True
    try:
        return any(source.reference.registry != wanted.registry for source in sources_of(wanted, registries_files))
    except FailedPrecondition:
        return True  # the pull says what is wrong with the files

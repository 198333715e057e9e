"""Gets one image by following the leader's advice. It does no I/O itself: `AcquisitionSources` does.

The node reports its state once in each period, and at once if a pull or a peer has failed. A pull from the registry and a
transfer from a peer can run side by side, if the pull stalls. The first one to finish wins.

If the leader gives no advice, or too many peers fail, the node pulls from the registry on its own. One of the swarm's own
images is then `Undelivered`. A task tries again for a while (`until_delivered`), because managers and nodes come back.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from swarm.basics.errors import DeadlineExceeded, PermissionDenied, ResourceExhausted, SwarmError, Unavailable
from swarm.basics.names import some_of
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled
from swarm.specs.containers.health import DEFAULT_START_TIMEOUT
from swarm.v1.image_peers_pb2 import ImageAdvice, ImagePeer, OwnImage
from swarm.v1.image_peers_pb2 import LocateImageRequest as Request

from agent.images.pulls import OnStall

log = logging.getLogger(__name__)


PERIOD = 2.0  # seconds between two reports, until the leader says otherwise
LEADER_TIMEOUT = 10.0  # seconds without advice after which a waiting node helps itself
RETRY_DELAY = 0.5
MAX_FAILED_PEERS = 24  # then the node pulls on its own, and after twice as many it gives up
TIMEOUT = 3600.0  # for everything except a pull, which has its own timeouts
DELIVERY_TIMEOUT = DEFAULT_START_TIMEOUT  # seconds after the first failure in which a task tries again


class Undelivered(Unavailable):
    """No node has delivered one of the swarm's own images, or no manager has named one."""

    has_advanced = False  # a part of it has arrived


class TooSlow(Unavailable):
    """A peer is slow or busy, or announces implausible sizes. It gets a second chance if nothing else is left."""


class RegistryOnly(SwarmError):
    """This node must not take the image from peers."""


class AcquisitionSources(Protocol):
    """The I/O for one image. All methods raise SwarmErrors."""

    async def locate(self, request: Request, wait: float) -> ImageAdvice: ...

    def report(self, request: Request) -> None:
        """Sends the state in the background."""
        ...

    async def adopt(self, own: OwnImage) -> bool:
        """Takes note of what the leader knows. Returns whether that was enough to find the image on this node."""
        ...

    async def pull(self, on_stall: OnStall) -> None: ...

    async def fetch(self, peer: ImagePeer, *, patient: bool) -> None:
        """Downloads the image. Raises RegistryOnly, and TooSlow unless `patient`."""
        ...

    async def unpack(self) -> None:
        """Adds the downloaded image to the store."""
        ...


async def until_delivered[T](attempt: Callable[[], Awaitable[T]], on_stall: OnStall) -> T:
    """Repeats `attempt` while it raises Undelivered, until nothing has arrived for DELIVERY_TIMEOUT seconds.

    `on_stall` gets each failure."""
    now, deadline = asyncio.get_running_loop().time, math.inf
    while True:
        try:
            return await attempt()
        except Undelivered as error:
            raise_if_cancelled()
            deadline = min(math.inf if error.has_advanced else deadline, now() + DELIVERY_TIMEOUT)
            if now() >= deadline:
                raise
            on_stall(str(error))
        await asyncio.sleep(PERIOD)


class Acquisition:
    """Gets one image from a peer or a registry, as the leader advises.

    `own` images are never pulled. `subject` begins the messages of errors."""

    def __init__(
        self,
        sources: AcquisitionSources,
        digest: str,
        subject: str,
        on_stall: OnStall,
        now: Callable[[], float],
        *,
        own: bool,
    ) -> None:
        self._sources, self._subject, self._on_stall, self._now, self._own = sources, subject, on_stall, now, own
        self._state = Request(digest=digest)
        self._advice = ImageAdvice(period=PERIOD)
        self._advised_at = now()
        self._pulling: asyncio.Task[None] | None = None
        self._fetching: asyncio.Task[None] | None = None
        self._peer = ImagePeer()
        self._pull_error: SwarmError | None = None
        self._peer_errors: dict[str, str] = {}  # by the peer's name
        self._slow: set[str] = set()
        self._patient = False
        self._registry_only = False

    async def run(self) -> str:
        """Returns the source of the image: `registry`, `peer` or `store`. Raises SwarmError."""
        outcome = Request.OUTCOME_ABANDONED
        try:
            async with asyncio.timeout(TIMEOUT) as timeout:
                source = await self._follow_advice(timeout)
            outcome = Request.OUTCOME_STORED
            return source
        except TimeoutError:
            raise DeadlineExceeded(f"{self._subject} did not arrive within {TIMEOUT:g} s") from None
        finally:
            self._state.outcome = outcome
            self._sources.report(self._state)
            await cancel_and_wait(*self._work())

    def _work(self) -> list[asyncio.Task[Any]]:
        return [task for task in (self._pulling, self._fetching) if task is not None]

    async def _follow_advice(self, timeout: asyncio.Timeout) -> str:
        delay = 0.0
        while True:
            if self._pulling is not None:
                timeout.reschedule(asyncio.get_running_loop().time() + TIMEOUT)
            asking = asyncio.create_task(self._ask(delay))
            try:
                await asyncio.wait([asking, *self._work()], return_when=asyncio.FIRST_COMPLETED)
            finally:
                (answer,) = await cancel_and_wait(asking)
            delay = 0.0
            if self._pulling is not None and self._pulling.done():
                if self._pull_ended(self._pulling):
                    return "registry"
            elif self._fetching is not None and self._fetching.done():
                if self._fetch_ended(self._fetching):
                    return "peer"
            elif isinstance(answer, SwarmError):
                self._without_advice(answer)
                delay = self._advice.period if self._work() else RETRY_DELAY
            elif asking.result().HasField("own") and await self._sources.adopt(answer.own):
                return "store"
            else:
                self._take(answer)
                delay = self._advice.period if self._work() else 0.0

    async def _ask(self, delay: float) -> ImageAdvice:
        await asyncio.sleep(delay)
        wait = self._advice.period if self._state.repeated else 0.0
        return await self._sources.locate(self._state, wait)

    def _take(self, advice: ImageAdvice) -> None:
        self._advice, self._advised_at, self._state.repeated = advice, self._now(), True
        self._own |= advice.HasField("own")
        if advice.refusal:
            raise PermissionDenied(f"{self._subject}: {advice.refusal}")
        if advice.HasField("peer") and not self._registry_only:
            self._peer, self._state.peer_id = advice.peer, advice.peer.node_id
            self._fetching = asyncio.create_task(self._fetch(advice.peer))
        elif advice.pull and not self._own:
            self._pull()
        elif (advice.exhausted or advice.pull) and not self._work():
            if self._patient or not self._slow:
                raise self._failure()
            self._patient = True
            self._state.failed_peers[:] = [each for each in self._state.failed_peers if each not in self._slow]

    def _without_advice(self, error: SwarmError) -> None:
        may_wait = self._own or self._state.repeated
        if self._work() or (may_wait and self._now() < self._advised_at + self._advice.period + LEADER_TIMEOUT):
            return
        if self._own:
            raise Undelivered(f"{self._subject} is only on nodes of this swarm, and no manager says on which: {error}")
        if self._pull_error is not None:
            raise self._pull_error
        self._pull()

    def _pull(self) -> None:
        """Starts the pull, unless there is or was one, or the image is in no registry."""

        def on_stall(problem: str) -> None:
            self._state.pull = Request.PULL_STALLED if problem else Request.PULL_RUNNING
            self._on_stall(problem)

        if self._state.pull == Request.PULL_UNSPECIFIED and not self._own:
            self._state.pull = Request.PULL_RUNNING
            self._pulling = asyncio.create_task(self._sources.pull(on_stall))

    async def _fetch(self, peer: ImagePeer) -> None:
        await self._sources.fetch(peer, patient=self._patient)
        self._state.unpacking = True
        self._sources.report(self._state)
        await self._sources.unpack()
        log.info("%s came from node %s", self._subject, peer.name)

    def _pull_ended(self, task: asyncio.Task[None]) -> bool:
        """Handles the end of a pull from the registry, and returns whether it succeeded.

        Raises its error if peers cannot or must not help."""
        self._pulling = None
        try:
            task.result()
        except SwarmError as error:
            if self._registry_only or isinstance(error, (PermissionDenied, ResourceExhausted)):
                raise
            self._pull_error, self._state.pull = error, Request.PULL_FAILED
            self._on_stall(f"{error}; asking the other nodes")
            return False
        return True

    def _fetch_ended(self, task: asyncio.Task[None]) -> bool:
        """Handles the end of a fetch from a peer, and returns whether it succeeded."""
        self._fetching, self._state.peer_id, self._state.unpacking = None, "", False
        try:
            task.result()
        except RegistryOnly as error:
            if self._pull_error is not None:
                raise self._pull_error from error
            self._registry_only = True
            self._pull()
            return False
        except SwarmError as error:
            log.info("%s did not come from node %s: %s", self._subject, self._peer.name, error)
            if isinstance(error, ResourceExhausted) and self._own:
                raise
            self._peer_errors[self._peer.name] = str(error)
            self._state.failed_peers.append(self._peer.node_id)
            if isinstance(error, TooSlow):
                self._slow.add(self._peer.node_id)
            if len(self._state.failed_peers) >= MAX_FAILED_PEERS:
                self._pull()
            if len(self._state.failed_peers) >= 2 * MAX_FAILED_PEERS and not self._work():
                raise self._failure() from error
            return False
        return True

    def _failure(self) -> SwarmError:
        if self._pull_error is not None:
            return self._pull_error
        reasons = [f"{name} did not deliver it ({error})" for name, error in list(self._peer_errors.items())[-2:]]
        if down := [name for name in self._advice.own.unreachable_holders if name not in self._peer_errors]:
            reasons.insert(0, f"{some_of(down)} {'are' if len(down) > 1 else 'is'} down")
        details = f": {'; '.join(reasons)}" if reasons else ""
        return Undelivered(
            f"{self._subject} is only on nodes of this swarm, and no node that has it is reachable"
            f"{details}; start such a node, or build or push the image again"
        )

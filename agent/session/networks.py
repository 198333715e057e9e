"""Applies the newest network view, and reports which index is applied.

One loop applies views and skips those that a newer one replaced. An index is applied when the data plane has
programmed everything up to it, and has cleaned up the flows to the tasks that it withdrew. The next view does not wait for
that clean-up. Other nodes stop their tasks only after this acknowledgement.

Applying a view touches every container on the node, and each task status of a starting service makes a new view. So
in a burst the loop pauses between views, and works a fifth of the time. The first few changes are applied at once.
A stopping task waits for the view that withdraws it. So a pause before that view lasts only as long as the last view took.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable
from functools import partial

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.retry import Backoff

from agent.network.interface import DataPlane
from agent.network.view import NetworkView
from agent.session.mirror import NotOnNode

log = logging.getLogger(__name__)

_BACKOFF = Backoff(first=0.1, maximum=5.0)
_DUTY_CYCLE = 0.2  # of the time, which views may take in a burst
_CREDIT = 0.2  # seconds of earlier idle time that count
_MAX_DELAY = 0.25  # seconds between two views, at most


class NetworkApplier:
    """Applies the newest network view to the data plane.

    `submit` takes the view of each set of assignments and `run` applies it. `on_applied` gets each newly applied index."""

    def __init__(self, data_plane: DataPlane, rng: random.Random, on_applied: Callable[[int], None]) -> None:
        self._data_plane = data_plane
        self._rng = rng
        self._on_applied = on_applied
        self._wanted: tuple[int, Callable[[], NetworkView]] | None = None
        self._wanted_index = 0
        self._wake = asyncio.Event()
        self._hurry = asyncio.Event()
        self._applied_revision = -1
        self._networks: frozenset[str] = frozenset()  # of the applied view
        self._coming: frozenset[str] | None = None  # networks of the view that is being applied
        self._confined: frozenset[str] = frozenset()  # the tasks whose egress rules are applied
        self._attempted = Pulse()  # beats after each attempt to apply a view, and for each applied index
        self._history = 0  # indexes of different histories of the swarm are not comparable
        self.applied_index = 0
        self.error: SwarmError | None = None
        self.has_tried = asyncio.Event()  # the first attempt to apply a view is over, whether it failed or not

    def submit(self, revision: int, index: int, view: Callable[[], NetworkView]) -> None:
        """Hands in the view of the assignments up to `index`.

        `revision` changes when the data plane has something to do. `view` is called only if it is needed."""
        self._wanted_index = index
        if revision == self._applied_revision and self._wanted is None:
            self._mark_applied(index)
            return
        self._wanted = (revision, view)
        self._wake.set()

    def hurry(self) -> None:
        """Shortens the pause before the submitted view, because a task waits for it."""
        if self._wanted is not None:
            self._hurry.set()

    def restart(self) -> None:
        """Starts the indexes again, because the swarm's history was cut (a higher epoch). The applied networks stay."""
        self._history += 1
        self.applied_index = 0

    async def run(self) -> None:
        now = asyncio.get_running_loop().time
        next_apply_at = hurried_apply_at = now() - _CREDIT
        delays = _BACKOFF.delays(self._rng)
        self._wake.set()  # a failed run may have left a view
        while True:
            await self._wake.wait()
            self._wake.clear()
            if self._wanted is None:
                continue
            await self._pause(hurried_apply_at, next_apply_at)
            revision, make_view = self._wanted
            view = make_view()
            networks = frozenset(overlay.network.id for overlay in view.overlays)
            self._coming = networks
            history, began = self._history, now()
            try:
                await self._data_plane.apply(view)
            except SwarmError as error:
                raise_if_cancelled()
                self.error = error
                self.has_tried.set()
                self._networks &= networks  # the other networks may be gone
                self._attempted.beat()
                log.error("cannot update the networks, retrying: %s", error)
                wait = next(delays)
                try:
                    async with asyncio.timeout(wait):
                        await self._wake.wait()
                except TimeoutError:
                    self._wake.set()
                continue
            self.has_tried.set()
            delays = _BACKOFF.delays(self._rng)
            self.error = None
            self._applied_revision = revision
            self._networks, self._coming = networks, None
            self._confined = frozenset(task.task_id for task in view.confined)
            if self._wanted is not None and self._wanted[0] == revision:
                self._wanted = None
                self._mark_applied(self._wanted_index)
            elif history == self._history:
                self._mark_applied(view.index)
            self._attempted.beat()
            next_apply_at = min(max(next_apply_at, began - _CREDIT) + (now() - began) / _DUTY_CYCLE, now() + _MAX_DELAY)
            hurried_apply_at = min(next_apply_at, now() + (now() - began))

    async def _pause(self, earliest: float, latest: float) -> None:
        """Waits until `latest`, or only until `earliest` if `hurry` is called. Both are times of the event loop."""
        await asyncio.sleep(max(0.0, earliest - asyncio.get_running_loop().time()))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(latest):
                await self._hurry.wait()
        self._hurry.clear()

    def _mark_applied(self, index: int) -> None:
        self._data_plane.after_clean_up(partial(self._acknowledge, self._history, index))

    def _acknowledge(self, history: int, index: int) -> None:
        if history == self._history and index > self.applied_index:
            self.applied_index = index
            self._on_applied(index)
            self._attempted.beat()

    async def reached(self, index: int, timeout: float) -> bool:
        """Whether the networks are applied up to `index` within `timeout` seconds."""
        return await self._attempted.wait_until(lambda: self.applied_index >= index, timeout)

    async def wait_for_networks(self, network_ids: frozenset[str], timeout: float) -> None:
        """Waits until the applied view contains these networks and the next one does not remove them. An older view
        can do that if the last task of a network ended just before its replacement came. Raises Unavailable after
        `timeout` seconds."""
        if not await self._attempted.wait_until(lambda: self._holds(network_ids), timeout):
            missing = ", ".join(sorted(network_ids - self._networks or network_ids))
            reason = f": {self.error}" if self.error is not None else ""
            raise NotOnNode(f"the network {missing} is not set up on this node{reason}")

    async def wait_for_egress_rules(self, task_id: str, timeout: float) -> None:
        """Waits until the egress rules of the task are applied. Raises Unavailable after `timeout` seconds."""
        if not await self._attempted.wait_until(lambda: task_id in self._confined, timeout):
            reason = f": {self.error}" if self.error is not None else ""
            raise NotOnNode(f"the egress rules of the task's team are not set up on this node{reason}")

    def _holds(self, network_ids: frozenset[str]) -> bool:
        return network_ids <= self._networks and (self._coming is None or network_ids <= self._coming)

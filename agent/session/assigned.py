"""Stores the assignments from the managers on disk and applies them.

Networks come first, because tasks wait for them and managers wait for our acknowledgement.

While the disk hangs, only the networks and the proxy follow the assignments, so that they lead to the tasks of other nodes.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Sequence
from enum import Enum, auto
from pathlib import Path

from swarm.basics.errors import ResourceExhausted
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.v1 import dispatcher_pb2 as dispatcher

from agent.network.interface import DataPlane
from agent.session.interest import InterestReporter
from agent.session.mirror import Mirror, Self
from agent.session.mirror_file import MirrorFile
from agent.session.networks import NetworkApplier
from agent.session.objects import NamedObjects
from agent.session.proxy import ApplySnapshot, ProxyApplier, routed_large_services
from agent.session.watermark import Watermark

log = logging.getLogger(__name__)

PROXY_TIMEOUT = 5.0  # seconds that acknowledgements wait for the proxy
NETWORKS_TIMEOUT = 1.0  # seconds that a change of the proxy waits for the networks that lead to its new tasks


class AssignmentSource(Enum):
    """Where the current assignments come from."""

    DISK = auto()
    EARLIER_SESSION = auto()
    SESSION = auto()  # the open session; its manager uses the same indexes as we do


class Assigned:
    """Stores this node's assignments, and applies them.

    Tasks wait for `networks`, `objects` and `watermark`. `apply_tasks` gets each new mirror. `acknowledge` gets the index up to
    which the networks and the proxy are applied, or 0 if the managers should get none."""

    def __init__(
        self,
        path: Path,
        data_plane: DataPlane,
        rng: random.Random,
        me: Callable[[], Self],
        *,
        apply_tasks: Callable[[Mirror], None],
        apply_proxy: ApplySnapshot,
        acknowledge: Callable[[int], None],
        proxy_timeout: float = PROXY_TIMEOUT,
    ) -> None:
        self.mirror = Mirror()
        self.networks = NetworkApplier(data_plane, rng, self._networks_applied)
        self.proxy = ProxyApplier(
            me,
            apply_proxy,
            self._until_networks,
            lambda: self._networks_applied(self.networks.applied_index),
            proxy_timeout,
        )
        self.interest = InterestReporter(data_plane)
        self.objects = NamedObjects()
        self.watermark = Watermark()
        self.ready = asyncio.Event()  # a manager sent assignments and their networks are applied
        self._me = me
        self._apply_tasks = apply_tasks
        self._acknowledge = acknowledge
        self._file = MirrorFile(path)
        self._writing: asyncio.Task[None] | None = None
        self._disk_changed = Pulse()  # a write has ended, or the disk began to hang
        self._is_disk_hung = False
        self._is_unwritten = False  # the file lacks a set, because the disk hung
        self._source = AssignmentSource.DISK
        self.refusing = False  # all tasks are stopping, so ignore new assignments: nothing would stop their tasks

    @property
    def is_confirmed(self) -> bool:
        """Whether a manager has sent the assignments to this process. Those from the disk may be days old."""
        return self._source is not AssignmentSource.DISK

    async def load(self) -> None:
        """Applies what an earlier agent process stored. Raises OSError."""
        loaded = await asyncio.to_thread(self._file.load)
        if loaded is not None:
            self.mirror = loaded
            self._apply()

    async def receive(self, message: dispatcher.Assignments) -> None:
        """Stores and applies assignments. Raises StaleAssignments."""
        epoch, withdrawals = self.mirror.epoch, self.mirror.withdrawals
        parts = self.mirror.receive(message)
        if parts is None or self.refusing:
            return
        if self.mirror.epoch != epoch:
            self.networks.restart()
            self.watermark.restart()
        self._source = AssignmentSource.SESSION
        self.watermark.set_session(is_open=True)
        was_behind = self._file.behind
        try:
            await self._write(parts)
        except ResourceExhausted as error:
            raise_if_cancelled()
            if not was_behind:
                log.error("%s; continuing without the file", error)
        self._apply()
        if self.mirror.withdrawals > withdrawals:
            self.networks.hurry()
        self._networks_applied(self.networks.applied_index)

    def moved(self) -> None:
        """Applies the networks again, because this node has another address."""
        if self.mirror.index and not self.refusing:
            self.mirror.revision += 1
            self._submit_networks()

    def session_over(self) -> None:
        if self._source is AssignmentSource.SESSION:
            self._source = AssignmentSource.EARLIER_SESSION
        self._acknowledge(0)
        self.watermark.set_session(is_open=False)
        self.mirror.drop_parts()

    async def _write(self, parts: Sequence[dispatcher.Assignments]) -> None:
        """Writes one set at a time. If a session ends during a write, the first set of the next session waits."""
        if not await self._is_disk_free() or (self._is_unwritten and not parts[0].complete):
            self._is_unwritten = True
            return
        entry = self._file.entry(parts, self.mirror)
        self._writing = asyncio.create_task(asyncio.to_thread(self._file.write, entry))
        self._writing.add_done_callback(self._write_ended)
        self._is_unwritten = not await self._is_disk_free()
        if not self._is_unwritten:
            self._writing.result()

    def _write_ended(self, writing: asyncio.Task[None]) -> None:
        if not writing.cancelled():
            writing.exception()  # its session may have ended; the next write replaces the whole file
        self._disk_changed.beat()

    async def _is_disk_free(self) -> bool:
        """Waits until no write is running. False if the disk hangs."""
        await self._disk_changed.wait_until(lambda: self._is_disk_hung or self._writing is None or self._writing.done())
        return not self._is_disk_hung

    def set_disk_hung(self, is_hung: bool) -> bool:
        """Records whether the disk hangs.

        Returns whether the file and the tasks now need a complete set, which a new session brings."""
        self._is_disk_hung = is_hung
        self._disk_changed.beat()
        return self._is_unwritten and not is_hung

    async def written(self) -> None:
        """Waits until no write is running."""
        while self._writing is not None and not self._writing.done():
            await asyncio.wait({self._writing})

    def _apply(self) -> None:
        if self.refusing:  # it was set after the assignments came
            return
        mirror = self.mirror
        if self._source is not AssignmentSource.DISK:  # the disk has no routes, and the proxy must keep its own
            self.proxy.submit(mirror)
        self._submit_networks()
        self.interest.update(mirror.large, routed_large_services(mirror))
        self.objects.update(mirror, complete=self._source is not AssignmentSource.DISK)
        if not self._is_unwritten:
            self._apply_tasks(mirror)

    async def _until_networks(self, index: int) -> None:
        """Delays a change of the proxy. Before the first view, its packets for tasks would take the default route."""
        await self.networks.has_tried.wait()
        await self.networks.reached(index, NETWORKS_TIMEOUT)

    def _submit_networks(self) -> None:
        mirror = self.mirror
        self.networks.submit(mirror.revision, mirror.index, lambda: mirror.network_view(self._me()))

    def _networks_applied(self, index: int) -> None:
        if self._source is AssignmentSource.SESSION:
            self._acknowledge(self.proxy.confirmed(index))
        if self._source is not AssignmentSource.DISK and index >= self.mirror.index:
            self.ready.set()

"""Sends the list of this node's volumes to its manager in advance, so that `volume ls` need not ask thousands of nodes.

When a volume changes, the node withdraws its report at once. Until there is a new report, the manager asks the node for each
listing, so `volume ls` always shows the effects of earlier commands. Only changes that other programs make on the disk stay
unseen until the next scan.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from swarm.concurrency import timers
from swarm.concurrency.pulse import Pulse
from swarm.rpc import reads
from swarm.v1.dispatcher_pb2 import VolumeReport
from swarm.v1.node_pb2 import ListNodeVolumesResponse

from agent.volumes.replication.earlier_copies import earlier_copy_times
from agent.volumes.store import VolumeStore

SCAN_INTERVAL = 30.0  # seconds
PAUSE = 1.0  # seconds between two lists at least, because changes come in bursts


async def list_volumes(volumes: VolumeStore, *, sizes: bool) -> ListNodeVolumesResponse:
    """The node's volumes and copies."""
    response = ListNodeVolumesResponse(volumes=await volumes.listed(sizes=sizes))
    for about in await asyncio.to_thread(volumes.copies.all_metadata):
        response.copies[about.volume_id].contents_at.CopyFrom(about.contents_at)
    response.stored_copies.extend(await volumes.copies.listed(sizes=sizes))
    for copy in response.stored_copies:
        copy.earlier.extend(await asyncio.to_thread(earlier_copy_times, volumes, copy.name))
    return response


@dataclass(eq=False)
class VolumeReporter:
    """Tells the managers which volumes this node has.

    `report` sends the report to the manager, if it differs from the last one."""

    volumes: VolumeStore
    report: Callable[[VolumeReport], None]
    _changed: Pulse = field(default_factory=Pulse, init=False)

    def changed(self) -> None:
        """Withdraws the current report, because a volume has changed, and wakes the loop to make a new one."""
        self.report(VolumeReport())
        self._changed.beat()

    async def run(self) -> None:
        """Reports this node's volumes after each change and regularly, until cancelled."""
        try:
            while True:
                changed = self._changed.upcoming
                report = await self._build_report()
                self.report(VolumeReport() if changed.is_set() else report)
                await self._changed.wait_until(changed.is_set, timers.about(SCAN_INTERVAL))
                await asyncio.sleep(PAUSE)
        finally:
            self.report(VolumeReport())

    async def _build_report(self) -> VolumeReport:
        try:
            listed = (await list_volumes(self.volumes, sizes=False)).SerializeToString(deterministic=True)
        except OSError:  # a directory was removed meanwhile; if the error lasts, the manager gets it when it asks
            return VolumeReport()
        return VolumeReport(listed=listed if len(listed) <= reads.MAX_VOLUME_REPORT_BYTES else None)

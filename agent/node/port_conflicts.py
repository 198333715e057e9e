"""Watches which published ports this node cannot open, because programs of the host use them."""

import logging
from collections.abc import Callable

from swarm.basics.errors import SwarmError
from swarm.specs.networking.ports import PortKey

from agent.node.parts import NodeParts

log = logging.getLogger(__name__)

CHECK_INTERVAL = 10.0  # seconds


class PortConflicts:
    """The result of the last check. `report` is called when it has changed."""

    def __init__(self, parts: NodeParts, report: Callable[[], None]) -> None:
        self._parts, self._report = parts, report
        self.programs: dict[PortKey, str] = {}

    async def run(self) -> None:
        while True:
            await self._parts.sleep(CHECK_INTERVAL)
            try:
                programs = await self._parts.data_plane.port_conflicts()
            except SwarmError as error:
                log.warning("%s", error)
                continue
            if programs != self.programs:
                self.programs = programs
                for (protocol, number), program in programs.items():
                    log.warning("port %d/%s is not published on this node: %s uses it", number, protocol, program)
                self._report()

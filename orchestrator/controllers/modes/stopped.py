"""Stopped services have no tasks until a user starts them again. This mode replaces the one in their spec.

"Stopped" is a field of the service, not of its spec. Otherwise an update that sends a whole spec would start the service by
accident. It is not "0 replicas" either: the number of replicas is kept, and global services can be stopped too.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.v1.types_pb2 import Service

from orchestrator.controllers.modes.mode import Arrangement, Mode
from orchestrator.controllers.service_view import ServiceView, Slot, stop
from orchestrator.store import Snapshot


class Stopped(Mode):
    name = "stopped"

    def desired(self, snapshot: Snapshot, service: Service) -> int:
        return 0

    def arrange(self, view: ServiceView, slots: Sequence[Slot]) -> Arrangement:
        return Arrangement([stop(task) for slot in slots for task in slot.current], [])

"""Service modes decide how many tasks a service has, and which slots.

Begin with `mode`. To add a mode, write a subclass of `Mode`, list it here, and add a field to `ServiceMode` in
types.proto.
"""

from swarm.specs.scheduling.modes import mode_name
from swarm.v1.types_pb2 import Service

from orchestrator.core.controllers.modes.global_mode import Global
from orchestrator.core.controllers.modes.jobs import GlobalJob, ReplicatedJob
from orchestrator.core.controllers.modes.mode import Mode, UnknownMode
from orchestrator.core.controllers.modes.replicated import Replicated
from orchestrator.core.controllers.modes.stopped import Stopped

__all__ = ["Mode", "mode_of"]

_MODES: dict[str, Mode] = {
    mode.name: mode for mode in (Replicated(), Global(), ReplicatedJob(), GlobalJob(), UnknownMode())
}
_STOPPED = Stopped()


def mode_of(service: Service) -> Mode:
    """The mode that the service's spec names, or `Stopped` while the service is stopped."""
    return _STOPPED if service.stopped else _MODES[mode_name(service.spec)]

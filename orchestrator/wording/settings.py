"""The settings of a service that `inspect --pretty` and the console show."""

from copy import deepcopy

from swarm.specs.scheduling.modes import is_job
from swarm.specs.services import SECTIONS
from swarm.specs.syntax.setting import Section
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types


def effective_spec(summary: control.ServiceSummary) -> types.ServiceSpec:
    """The spec, with the ports and the update settings that the swarm chose."""
    service = summary.service
    spec = deepcopy(service.spec)
    if service.published_ports:
        del spec.ports[:]
        spec.ports.extend(service.published_ports)
    if summary.safe_order:
        spec.update.order = spec.update.order or summary.safe_order
        spec.update.failure_action = spec.update.failure_action or types.FAILURE_ACTION_ROLLBACK
        spec.rollback.order = spec.rollback.order or summary.safe_order
    return spec


def sections_of(spec: types.ServiceSpec) -> list[Section]:
    """The sections of settings that apply to the service. Jobs have no updates."""
    return [each for each in SECTIONS if not (is_job(spec) and each.title in ("Updates", "Rollbacks"))]

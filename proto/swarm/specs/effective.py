"""The settings that apply to a service, which `inspect` and the console show. Pure."""

from copy import deepcopy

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
    for config in (spec.update, spec.rollback):
        if summary.ignores_start_first and config.order:
            config.order = types.UPDATE_ORDER_STOP_FIRST
    return spec

"""Which PromQL expressions of services the managers evaluate, and which series these may read."""

from swarm.basics.names import PROMETHEUS_SERVICE, STACK_LABEL
from swarm.specs.promql import Scope
from swarm.v1.types_pb2 import Alert, Service

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.queries.scraping import NO_STACK
from orchestrator.core.store import Snapshot


def has_monitoring(snapshot: Snapshot) -> bool:
    service = snapshot.services.by_name(PROMETHEUS_SERVICE)
    return service is not None and not service.removing


def promql_scope_of(snapshot: Snapshot, service: Service) -> Scope:
    """The series that the service's PromQL expressions may read: those of its stack, or else only its own.

    An administrator may put a team's service into a stack that the team does not own. That service reads only its own
    series."""
    name, stack = service.spec.name, service.spec.labels.get(STACK_LABEL) or NO_STACK
    team = snapshot.teams.owner_of(name)
    is_own = stack != NO_STACK and (team is None or team == snapshot.teams.owner_of(stack))
    return Scope("stack", stack) if is_own else Scope("service", name)


def alerts_to_evaluate(snapshot: Snapshot, service: Service) -> list[Alert]:
    """The service's alerts that Prometheus must evaluate. Empty if it is stopped, being removed, or in a cloned stack."""
    if not service.spec.alerts or service.removing or service.stopped or find_owning_clone(snapshot, service.spec.name):
        return []
    return list(service.spec.alerts)

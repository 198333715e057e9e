"""Warns if no node meets the constraints of a global service. Such a service gets no pending task that could report that."""

from collections.abc import Iterator

from swarm.basics.names import UNFINISHED_DEPLOY
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.scheduling.modes import is_job, mode_name
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, Service

from orchestrator.core.queries.team_rules import service_and_team_constraints
from orchestrator.core.store import Snapshot


def unmet_global_constraint_warnings(snapshot: Snapshot, old: Service, new: Service) -> Iterator[str]:
    """Warns if no node meets the constraints of a global service. `old` is empty for a new service."""
    texts = service_and_team_constraints(snapshot, new.spec)
    if not mode_name(new.spec).startswith("global") or not texts or UNFINISHED_DEPLOY in texts:
        return
    constraints = [parse_constraint(text) for text in texts]
    nodes = (node for node in snapshot.nodes if node.spec.availability != AVAILABILITY_DRAIN)
    if any(all(each.allows(node) for each in constraints) for node in nodes):
        return
    result = "it gets no task until one does"
    if not is_job(new.spec) and snapshot.tasks.count_running_and_healthy(old.id)[0]:
        result = "its old tasks continue until one does"
    yield f'no node meets the constraints of service "{new.spec.name}" ({", ".join(texts)}), so {result}'

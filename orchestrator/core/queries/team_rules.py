"""The constraints and limits that a service's tasks get from the team that owns the service.

These rules are not written into the spec, so a stack still matches its last deployment after its team's rules change.
"""

from swarm.specs.teams.limits import task_limits
from swarm.v1.types_pb2 import ServiceSpec, Task, TaskLimits

from orchestrator.core.queries.clones import clone_egress, deny_all_egress, find_owning_clone
from orchestrator.core.queries.isolated_nodes import is_isolated_node
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.validation.rehearsals import ANYWHERE


def service_and_team_constraints(snapshot: Snapshot, spec: ServiceSpec) -> list[str]:
    """The placement constraints of the service and of its team."""
    team = snapshot.teams.owner_of(spec.name)
    return [*spec.task.placement.constraints, *(team.spec.constraints if team else ())]


def team_and_clone_limits_for(snapshot: Snapshot, service_name: str) -> TaskLimits:
    """The limits that a service's tasks get from its team.

    In a cloned stack, the tasks also mount copies instead of the real host paths, and obey the clone's egress rules."""
    limits = team_limits_for(snapshot, service_name)
    if stack := find_owning_clone(snapshot, service_name):
        limits.copies_host_paths = True
        if ANYWHERE not in stack.copy.egress:
            limits.egress.CopyFrom(clone_egress(stack.copy, limits.egress))
    return limits


def limits_with_node_isolation(snapshot: Snapshot, node_id: str, of_service: TaskLimits) -> TaskLimits:
    """The service's limits on this node. A node that tests the restore of a swarm also blocks all outgoing connections."""
    if not is_isolated_node(snapshot, node_id):
        return of_service
    limits = TaskLimits()
    limits.CopyFrom(of_service)
    limits.egress.CopyFrom(deny_all_egress())
    return limits


def team_limits_for(snapshot: Snapshot, name: str) -> TaskLimits:
    team = snapshot.teams.owner_of(name)
    return task_limits(snapshot.cluster, team.spec) if team else TaskLimits()


def set_limits(task: Task, limits: TaskLimits) -> None:
    task.ClearField("team_limits")
    if limits.ByteSize():
        task.team_limits.CopyFrom(limits)

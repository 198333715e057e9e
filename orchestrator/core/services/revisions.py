"""Makes and compares the revisions of a service.

A *revision* is a numbered version of a service's spec. A service gets a new one whenever its task spec changes.
"""

from copy import deepcopy

from swarm.basics.ids import IdSource
from swarm.specs.containers.secret_variables import secrets_of
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.manifests import clear_later_settings, is_of_manifest
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.volumes import without_new_declarations
from swarm.v1.types_pb2 import Node, Service, ServiceRevision, ServiceSpec, Task, TaskSpec

from orchestrator.core.queries.renamed_hosts import meets_constraint_now_or_before_rename
from orchestrator.core.store import Snapshot

KEPT_REVISIONS = 10  # newest revisions of each service, for `service history` and `service rollback --to`


def next_revision(snapshot: Snapshot, service: Service, spec: ServiceSpec, ids: IdSource) -> ServiceRevision:
    number = 1 + max((revision.number for revision in snapshot.revisions.of_service(service.id)), default=0)
    current = snapshot.revisions.get(service.revision_id) or ServiceRevision()
    return ServiceRevision(id=ids(), service_id=service.id, number=number, spec=spec, replaced_number=current.number)


def requires_new_tasks(new: ServiceRevision, old: ServiceRevision) -> bool:
    """Whether the two revisions differ in a way that requires new tasks to replace the old ones."""
    after, before = _comparable_task_spec(new), _comparable_task_spec(old)
    if is_of_manifest(new.spec) or is_of_manifest(old.spec):
        after, before = deepcopy(after), deepcopy(before)
        for task in (after, before):
            task.container.ClearField("service_variables")  # as in Kubernetes, only new tasks learn of a new Service
            if is_of_manifest(new.spec) != is_of_manifest(old.spec):  # the same files may just be translated better
                clear_later_settings(task, guards=is_job(new.spec))
    if after != before:
        after = without_new_declarations(after, before)
    if after == before or before.placement.platforms or not after.placement.platforms:
        return after != before
    # If the only change is that the image's platforms are now known, the old tasks may stay.
    filled = deepcopy(before)
    filled.placement.platforms.extend(after.placement.platforms)
    return after != filled


def differs_only_in_constraints(new: ServiceRevision, old: ServiceRevision) -> bool:
    """Whether only the constraints differ. As in Docker, a task then stays if its node meets the new ones."""
    constraints = new.spec.task.placement.constraints
    if is_job(new.spec) or constraints == old.spec.task.placement.constraints:
        return False
    same = deepcopy(old)
    same.spec.task.placement.constraints[:] = constraints
    return not requires_new_tasks(new, same)


def constraints_let_task_stay_on_node(node: Node | None, task: Task, spec: TaskSpec) -> bool:
    """Whether the constraints of `spec` let the task stay on its node."""
    return node is not None and all(
        meets_constraint_now_or_before_rename(node, task, parse_constraint(text)) for text in spec.placement.constraints
    )


def _comparable_task_spec(revision: ServiceRevision) -> TaskSpec:
    """The revision's task spec. For a job it omits the versions of secrets, so a new password does not rerun it."""
    spec = revision.spec
    if not is_job(spec) or not secrets_of(*containers_of(spec.task)):
        return spec.task
    task = deepcopy(spec.task)
    for secret in secrets_of(*containers_of(task)):
        secret.ClearField("id")
    return task

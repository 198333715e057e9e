"""Decides the temporary job that runs a command of `service run`.

A job gets its image, addresses, secrets and volumes like any service. Its client removes it, or else
`orchestrator.core.controllers.one_offs`.
"""

from swarm.basics.errors import FailedPrecondition
from swarm.basics.ids import IdSource
from swarm.specs.commands import command_job
from swarm.specs.services import changed_spec, check_service_spec
from swarm.specs.storage.writers import keeps_data
from swarm.specs.syntax.checks import MAX_NAME
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import CreateOneOffRequest

from orchestrator.core.queries.lookup import find_service
from orchestrator.core.queries.node_filters import requirements_of_spec
from orchestrator.core.services.changes import check_updatable, create_service
from orchestrator.core.store import Change, Create, Snapshot, kinds
from orchestrator.core.store.states import has_run, is_live
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.primary_nodes import volumes_with_primary
from orchestrator.core.volumes.slots import find_slot_node
from orchestrator.core.volumes.waits import why_waits_for_removed_node
from orchestrator.features.findings.storage.waits import advice_for_data_wait


def create_one_off(snapshot: Snapshot, request: CreateOneOffRequest, *, ids: IdSource) -> list[Change]:
    """The changes that create the job for a one-off command of a service.

    Raises NotFound, InvalidArgument, FailedPrecondition."""
    service = find_service(snapshot, request.reference)
    check_updatable(service, service.meta.version)
    suffix = f"-run-{ids()[-6:]}"
    spec = _with_command(command_job(service, service.spec.name[: MAX_NAME - len(suffix)] + suffix), request)
    if (node := _node_with_data(snapshot, service)) is not None:
        spec.task.placement.constraints.append(f"node.id=={node.id}")
    check_service_spec(spec)
    changes = create_service(snapshot, spec, ids=ids).changes
    job = snapshot.with_changes(changes).services.by_name(spec.name)
    if job is not None and (own := snapshot.table(kinds.SERVICE_LOGINS).get(service.id)) is not None:
        changes.append(Create(types.ServiceLogins(id=job.id, logins=own.logins)))
    return changes


def _with_command(job: types.ServiceSpec, request: CreateOneOffRequest) -> types.ServiceSpec:
    spec = changed_spec(job, {"env-add": list(request.env)}, SettingContext())
    spec.task.one_off.stdin = request.one_off.stdin
    spec.task.log.CopyFrom(types.LogDriver(name="none"))  # the output may be a dump, or show secrets
    container = spec.task.container
    container.tty = request.tty
    container.user = request.user or container.user
    container.directory = request.directory or container.directory
    if request.entrypoint:
        container.command[:] = request.entrypoint
    if request.args or request.entrypoint:
        container.args[:] = request.args
    return spec


def _node_with_data(snapshot: Snapshot, service: types.Service) -> types.Node | None:
    """The node with the data of the first replica. None if the scheduler may choose. Raises FailedPrecondition."""
    name, spec = service.spec.name, service.spec.task
    if not keeps_data(spec) or any(each.home.node_id for each in volumes_with_primary(snapshot, spec, name, 1)):
        return None
    first = types.Task(service_id=service.id, service_name=name, slot=1)
    if (removed := why_waits_for_removed_node(snapshot, first, spec)) and (remedy := removed.remedy):
        raise FailedPrecondition(
            f'service "{name}": {remedy.problem}; {advice_for_data_wait(snapshot, first, spec, remedy)}'
        )
    of_nodes = [task for task in snapshot.tasks.of_service(service.id) if not task.slot and has_run(task)]
    primary = find_slot_node(snapshot, max(of_nodes, key=is_live, default=first), spec)
    if primary is None:
        return None
    node = snapshot.nodes[primary.node_id]
    is_up, is_allowed = (
        node.status.state == types.NODE_STATE_READY,
        all(each.allows(node) for each in requirements_of_spec(spec).constraints),
    )
    if is_up and is_allowed and node.spec.availability not in (types.AVAILABILITY_DRAIN, types.AVAILABILITY_PAUSE):
        return node
    if primary.data is not None:
        state = "down" if not is_up else "not active" if is_allowed else "excluded by its constraints"
        raise FailedPrecondition(
            f'service "{name}": its {"volume" if primary.volume else "directory"} {primary.data.name} is on '
            f"{node_name(node)}, which is {state}; repeat when {'that node is back' if is_allowed else 'the service runs'}"
        )
    return None

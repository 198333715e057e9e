"""Gives the services the new content of a secret or config.

New content is a new version. A service's revision names one version, so a rollback also restores the old password or
certificate. If content changed in place, a task that restarts during an update would get it too early.

Services are updated one by one, because one log entry cannot hold a large config and all their specs.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from swarm.basics.errors import FailedPrecondition, InvalidArgument, PermissionDenied, ResourceExhausted
from swarm.specs.containers.secret_variables import secrets_of
from swarm.specs.containers.task_parts import configs_of, containers_of
from swarm.specs.https.routes import route_secrets
from swarm.specs.https.secrets import check_contents
from swarm.specs.scheduling.modes import is_job
from swarm.specs.syntax.checks import in_field
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import RouteSecret

from orchestrator.client.objects import Changed, change_service, list_services

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller

File = types.Secret | types.Config


def named_by(spec: types.ServiceSpec, kind: str) -> Iterable[types.FileReference | RouteSecret]:
    """The spec's references to secrets, or to configs."""
    if kind == "config":
        return configs_of(spec.task)
    return (*secrets_of(*containers_of(spec.task)), *route_secrets(spec.routes))


def references(spec: types.ServiceSpec, file: File) -> list[types.FileReference | RouteSecret]:
    """The spec's references to any version of the file."""
    kind = "secret" if isinstance(file, types.Secret) else "config"
    return [each for each in named_by(spec, kind) if each.name == file.spec.name]


def using(services: Iterable[types.Service], file: File) -> list[types.Service]:
    """The services that use any version of the file. One-off commands keep theirs."""
    return [each for each in services if not each.spec.task.HasField("one_off") and references(each.spec, file)]


def behind(services: Iterable[types.Service], file: File) -> list[types.Service]:
    """The services that use another version."""
    return [
        service
        for service in using(services, file)
        if not service.removing and any(used.id != file.id for used in references(service.spec, file))
    ]


def follows_content(service: types.Service, file: File) -> bool:
    """Whether new content starts an update of the service. Tasks of jobs keep their secrets, and a scheduled job its tasks."""
    return not is_job(service.spec) or (isinstance(file, types.Config) and not service.spec.schedule.cron)


def replaces_tasks(service: types.Service, file: File) -> bool:
    """Whether new content replaces the service's tasks. It does not if it is stopped, or only routes use the file."""
    is_in_tasks = bool(references(types.ServiceSpec(task=service.spec.task), file))
    return is_in_tasks and not service.stopped and follows_content(service, file)


def check_routes(managers: Caller[ControlStub], secret: types.FileSpec) -> None:
    """Raises InvalidArgument if routes could not use the new content."""
    for service in list_services(managers):
        with in_field(f'service "{service.spec.name}"'):
            check_contents(() if service.removing else service.spec.routes, {secret.name: secret})


def update_warnings(managers: Caller[ControlStub], services: Iterable[types.Service], file: File) -> Iterator[str]:
    """What the managers would say when these services get new content. A dry run of a restart stands in for that."""

    def restart(spec: types.ServiceSpec) -> types.ServiceSpec:
        spec.task.force_update += 1
        return spec

    for service in services:
        if service.removing or not references(types.ServiceSpec(task=service.spec.task), file):
            continue
        try:
            yield from change_service(
                managers, service.id, restart, no_resolve_image=True, dry_run=True
            ).response.warnings
        except (FailedPrecondition, InvalidArgument, ResourceExhausted) as error:
            yield f"{service.spec.name} would keep the old content: {error}"
        except PermissionDenied:
            continue  # viewers get no dry runs


def take_newest(managers: Caller[ControlStub], service: types.Service, file: File) -> Changed:
    def change(spec: types.ServiceSpec) -> types.ServiceSpec:
        for used in references(spec, file):
            used.ClearField("id")
        return spec

    return change_service(managers, service.id, change, no_resolve_image=True)

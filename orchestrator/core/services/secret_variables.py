"""Checks that the content of each secret that a service gets as an environment variable is a valid value. Pure."""

from swarm.specs.containers.secret_values import variable_value
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.syntax.checks import in_field
from swarm.v1.types_pb2 import FileReference, FileSpec, ServiceSpec

from orchestrator.core.store import Snapshot, kinds


def check_new_secret_variables(snapshot: Snapshot, spec: ServiceSpec, before: ServiceSpec) -> None:
    """Raises InvalidArgument if a secret is no valid value for its variable.

    Only new variables are checked, and those whose secret has another version than in `before`."""
    known = _secret_variables_of(before)
    for variable in _secret_variables_of(spec):
        if variable not in known:
            _check_variable_value(spec, variable, snapshot.table(kinds.SECRET)[variable.id].spec)


def check_rotated_secret_variables(snapshot: Snapshot, secret: FileSpec) -> None:
    """Raises InvalidArgument if a service gets this secret as a variable, and the new content is no valid value."""
    for service in snapshot.services:
        if service.removing or service.spec.task.HasField("one_off"):
            continue
        for variable in _secret_variables_of(service.spec):
            if variable.name == secret.name:
                _check_variable_value(service.spec, variable, secret)


def _secret_variables_of(spec: ServiceSpec) -> list[FileReference]:
    return [variable for container in containers_of(spec.task) for variable in container.secret_variables]


def _check_variable_value(spec: ServiceSpec, variable: FileReference, secret: FileSpec) -> None:
    if not secret.template_driver:  # only the node knows what a template becomes
        with in_field(f'service "{spec.name}"'):
            variable_value(variable, secret.data)

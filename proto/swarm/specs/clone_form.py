"""The form that a service declares for clones of its stack (`x-clone`). Pure."""

from swarm.specs.containers.secret_variables import bind_secrets
from swarm.specs.containers.settings import check_variable
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.syntax.checks import refuse
from swarm.v1.types_pb2 import ServiceSpec


def check_clone_form(spec: ServiceSpec) -> None:
    """Raises InvalidArgument if the service's settings for clones are invalid."""
    if spec.clone.HasField("replicas") and mode_name(spec) != "replicated":
        raise refuse("x-clone.replicas", f"is for replicated services, and this one is {mode_name(spec)}; leave it out")
    for entry in spec.clone.env:
        check_variable("x-clone.environment", entry)


def take_clone_form(spec: ServiceSpec) -> None:
    """Applies the spec's settings for clones to the spec itself. It never gains replicas, and declares no form afterwards."""
    form = spec.clone
    if form.HasField("replicas") and mode_name(spec) == "replicated":
        spec.mode.replicated.replicas = min(form.replicas, spec.mode.replicated.replicas)
        spec.ClearField("autoscale")
    if names := {entry.partition("=")[0] for entry in form.env}:
        for container in containers_of(spec.task):
            kept = [entry for entry in container.env if entry.partition("=")[0] not in names]
            container.env[:] = [*kept, *form.env]
            bind_secrets(container, form.env)
    spec.ClearField("clone")

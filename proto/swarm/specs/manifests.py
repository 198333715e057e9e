"""What marks the services that Kubernetes manifests become."""

from swarm.basics.names import HOOK_LABEL
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1.types_pb2 import ServiceSpec, TaskSpec


def is_of_manifest(spec: ServiceSpec) -> bool:
    """Whether the service comes from a Kubernetes manifest. False for those that were deployed below feature level 7."""
    return spec.task.container.HasField("service_variables")


def phases_of(spec: ServiceSpec) -> list[str]:
    """The phases of a service that is a hook of Helm, such as `pre-upgrade`."""
    return spec.labels[HOOK_LABEL].split(",") if HOOK_LABEL in spec.labels else []


def is_hook(spec: ServiceSpec) -> bool:
    """Whether the service is a job that runs as a Helm hook.

    Other workloads can have phases too, but Helm waits only for jobs."""
    return HOOK_LABEL in spec.labels and is_job(spec) and not spec.schedule.cron


def clear_later_settings(task: TaskSpec, *, guards: bool) -> None:
    """Clears what manifests did not set below feature level 7. `guards`: also `non_root`, and the rules of `avoid`."""
    container = task.container
    container.ClearField("service_variables")
    container.ClearField("pre_stop")
    for avoided in [each for each in task.placement.avoid if each.preferred or guards]:
        task.placement.avoid.remove(avoided)
    for check in (container.health, container.readiness):
        if check.HasField("delay"):
            check.ClearField("delay")
    if not guards:
        return
    for each in containers_of(task):
        each.non_root = False

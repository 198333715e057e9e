"""The containers of a task: its own, and those of its `pre_start` steps."""

from copy import deepcopy

from google.protobuf.message import Message

from swarm.v1.types_pb2 import ContainerSpec, FileReference, ServiceSpec, TaskSpec

# The fields that a step may have.
STEP_FIELDS = frozenset((
    "image", "image_digest", "image_in_swarm", "command", "args", "env", "secret_variables", "directory", "user", "groups",
    "mounts", "secrets", "configs", "read_only", "capabilities_add", "capabilities_drop", "no_new_privileges",
    "start_timeout", "templated_command", "privileged", "non_root",
))  # fmt: skip


def containers_of(task: TaskSpec) -> tuple[ContainerSpec, ...]:
    return (task.container, *task.pre_start)


def image_users(task: TaskSpec) -> tuple[ContainerSpec, ...]:
    """The container, and the steps that name an image of their own."""
    return (task.container, *(step for step in task.pre_start if step.image))


def configs_of(task: TaskSpec) -> list[FileReference]:
    return [used for each in containers_of(task) for used in each.configs]


def as_service(spec: ServiceSpec, step: ContainerSpec) -> ServiceSpec:
    """The spec with a step in place of its container. The step inherits all but the `STEP_FIELDS`."""
    made = deepcopy(spec)
    made.task.ClearField("pre_start")
    made.task.ClearField("one_off")
    container: Message = made.task.container
    for name in STEP_FIELDS:
        if step.image or not name.startswith("image"):
            container.ClearField(name)
    container.MergeFrom(step)
    return made

"""Converts the `pre_start` steps of a service.

A step becomes a job. Each job waits for the one before it, and the service for the last. With `per_replica`, a step becomes
part of the service's tasks instead.
"""

from collections.abc import Callable
from copy import deepcopy

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import STACK_LABEL
from swarm.specs.commands import command_job
from swarm.specs.containers.task_parts import STEP_FIELDS
from swarm.specs.services import changed_spec, check_service_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.compose.finishing import check_name_fits
from orchestrator.stacks.compose.loading import Project
from orchestrator.stacks.compose.nodes import Node, Problems
from orchestrator.stacks.compose.variables import variable_words

_FLAGS = {"image": "image", "user": "user", "working_dir": "workdir"}
type Convert = Callable[[str, Node], types.ServiceSpec | None]  # takes the key of a service and its settings


def with_steps(
    key: str, spec: types.ServiceSpec, project: Project, convert: Convert, problems: Problems
) -> list[types.ServiceSpec]:
    """The jobs of the service `key` in their order, and then its `spec`, which gets a dependency and the other steps."""
    services = project.model.value["services"].value
    jobs: list[types.ServiceSpec] = []
    for number, step in enumerate(services[key].value.get("pre_start", Node([])).value, 1):
        with problems.at(step):
            name, own = f"{spec.name}-pre-start-{number}", step.value.get("x-container")
            if step.get("per_replica"):
                image = step.with_value(spec.task.container.image)
                base = own and convert(key, own.with_value({**own.value, "image": image}))
                spec.task.pre_start.append(_step_of_task(step, base or spec, project))
                spec.retries_steps |= bool(step.get("x-retry"))
                if not problems.errors:
                    check_service_spec(spec)
                continue
            if own is not None or step.get("x-retry"):
                raise InvalidArgument(f"{'x-retry' if own is None else 'x-container'} needs per_replica: true")
            if spec.task.pre_start:
                raise InvalidArgument("this step runs before those with per_replica; move it above them")
            if name in map(project.service_name, services):
                raise InvalidArgument(f"this step becomes the job {name}; rename the service that has this name")
            check_name_fits(name)
            job = _applied(step, command_job(types.Service(spec=spec), name), "job-timeout", project)
            job.labels[STACK_LABEL] = project.name
            job.depends_on.extend([_completion(jobs[-1])] if jobs else spec.depends_on)
            check_service_spec(job)
            jobs.append(job)
    if jobs:
        spec.depends_on.append(_completion(jobs[-1]))
    return [*jobs, spec]


def _completion(job: types.ServiceSpec) -> types.ServiceDependency:
    return types.ServiceDependency(service=job.name, condition=types.DEPENDENCY_CONDITION_COMPLETED)


def _step_of_task(step: Node, base: types.ServiceSpec, project: Project) -> types.ContainerSpec:
    container = _applied(step, base, "start-timeout", project).task.container
    made = types.ContainerSpec(
        **{each.name: value for each, value in container.ListFields() if each.name in STEP_FIELDS}
    )
    if made.image == base.task.container.image:
        made.ClearField("image")  # so it follows the service's
    return made


def _applied(step: Node, base: types.ServiceSpec, timeout_flag: str, project: Project) -> types.ServiceSpec:
    """A copy of `base` with the settings of the step."""
    if not (step.get("command") or step.get("image")):
        raise InvalidArgument("a step needs a command or an image")
    spec = deepcopy(base)
    container = spec.task.container
    container.ClearField("start_timeout")
    if "x-container" not in step.value:
        container.ClearField("command")  # the service's entrypoint would start the service
    container.args[:] = step.get("command") or ()
    if step.get("image"):
        container.ClearField("user")
    given = {flag: step.get(key) for key, flag in {**_FLAGS, "x-timeout": timeout_flag}.items() if step.get(key)}
    if "privileged" in step.value:
        given["privileged"] = step.get("privileged")
    given["env-add"] = variable_words(step.get("environment") or {}, project)
    return changed_spec(spec, given, SettingContext())

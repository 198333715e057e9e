"""Turns the `pre_start` steps of a service into jobs. Each waits for the one before it, and the service for the last."""

from __future__ import annotations

from swarm.errors import InvalidArgument
from swarm.names import STACK_LABEL
from swarm.specs.commands import command_job
from swarm.specs.services import changed_spec, check_service_spec
from swarm.specs.setting import SettingContext
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.compose.loading import Project
from orchestrator.stacks.compose.nodes import Node, Problems
from orchestrator.stacks.compose.variables import variable_words

_FLAGS = {"image": "image", "user": "user", "working_dir": "workdir", "x-timeout": "job-timeout"}


def with_steps(key: str, spec: types.ServiceSpec, project: Project, problems: Problems) -> list[types.ServiceSpec]:
    """The jobs of the service `key` in their order, and then its `spec`, which gets a dependency."""
    services = project.model.value["services"].value
    jobs: list[types.ServiceSpec] = []
    for number, step in enumerate(services[key].value.get("pre_start", Node([])).value, 1):
        with problems.at(step):
            name = f"{key}-pre-start-{number}"
            if name in services:
                raise InvalidArgument(f"this step becomes the job {name}; rename the service that has this name")
            job = _job(f"{project.name}_{name}", step, spec, project)
            job.depends_on.extend([_completion(jobs[-1])] if jobs else spec.depends_on)
            check_service_spec(job)
            jobs.append(job)
    if jobs:
        spec.depends_on.append(_completion(jobs[-1]))
    return [*jobs, spec]


def _completion(job: types.ServiceSpec) -> types.ServiceDependency:
    return types.ServiceDependency(service=job.name, condition=types.DEPENDENCY_CONDITION_COMPLETED)


def _job(name: str, step: Node, service: types.ServiceSpec, project: Project) -> types.ServiceSpec:
    if not (step.get("command") or step.get("image")):
        raise InvalidArgument("a step needs a command or an image")
    job = command_job(types.Service(spec=service), name)
    job.labels[STACK_LABEL] = project.name
    container = job.task.container
    container.ClearField("command")  # the service's entrypoint would start the service
    container.args[:] = step.get("command") or ()
    if step.get("image"):
        container.ClearField("user")
    given = {flag: step.get(key) for key, flag in _FLAGS.items() if step.get(key)}
    given["env-add"] = variable_words(step.get("environment") or {}, project)
    return changed_spec(job, given, SettingContext())

"""The mode of a service: its flags, name and number of replicas.

`orchestrator.core.controllers.modes` defines how services of each mode behave.
"""

from collections.abc import Iterable, Mapping, Sequence

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax import quantities
from swarm.specs.syntax.checks import refuse
from swarm.specs.syntax.setting import Flag, Given, One, Setting, SettingContext
from swarm.v1.types_pb2 import RESTART_CONDITION_ANY, RESTART_CONDITION_ON_FAILURE, Service, ServiceMode, ServiceSpec

MAX_REPLICAS = 20_000
_COUNTS = {"replicated": "replicas", "replicated-job": "total_completions"}  # the field with the number of replicas
_FIELDS = {field.name.replace("_", "-"): field.name for field in ServiceMode.DESCRIPTOR.oneofs_by_name["mode"].fields}


def mode_name(spec: ServiceSpec) -> str:
    """The service's mode: `replicated`, `global`, `replicated-job` or `global-job`.

    Empty if this version does not know it."""
    return (spec.mode.WhichOneof("mode") or "").replace("_", "-")


def is_job(spec: ServiceSpec) -> bool:
    """Whether the service's tasks run to completion and are not restarted afterwards."""
    return mode_name(spec).endswith("-job")


def set_mode(spec: ServiceSpec, name: str) -> None:
    """Sets the mode of a new service, with its defaults: one replica, and for jobs a restart of failed tasks."""
    getattr(spec.mode, _FIELDS[name]).SetInParent()
    if name in _COUNTS:
        set_replicas(spec, 1)
    if is_job(spec):
        spec.task.restart.condition = RESTART_CONDITION_ON_FAILURE


def replicas_of(spec: ServiceSpec) -> int | None:
    """The number of tasks that run, or that must complete in a job. None if the mode has no number of replicas."""
    name = mode_name(spec)
    return getattr(getattr(spec.mode, _FIELDS[name]), _COUNTS[name]) if name in _COUNTS else None


def is_autoscaled(spec: ServiceSpec) -> bool:
    """A service that was scaled to 0 stays there."""
    return bool(spec.autoscale.max_replicas and spec.mode.replicated.replicas)


def most_replicas(spec: ServiceSpec) -> int:
    """How many replicas the service can get without a change of its spec. 0 unless it is replicated."""
    return spec.autoscale.max_replicas if is_autoscaled(spec) else spec.mode.replicated.replicas


def current_replicas(service: Service) -> int:
    """How many replicas the service should have now. 0 unless it is replicated."""
    return min(max(service.spec.mode.replicated.replicas, service.scaling.replicas), most_replicas(service.spec))


def set_replicas(spec: ServiceSpec, replicas: int) -> None:
    """Sets the number of replicas. Raises InvalidArgument if the mode has none."""
    name = mode_name(spec)
    if name not in _COUNTS:
        raise InvalidArgument(
            f'service "{spec.name}" is {name}: it has one task on each node and no number of replicas; '
            "use constraints to select the nodes"
        )
    setattr(getattr(spec.mode, _FIELDS[name]), _COUNTS[name], replicas)


def check_job(spec: ServiceSpec) -> None:
    """Raises InvalidArgument if a job has settings that jobs cannot have, or another service has those of jobs."""
    if not is_job(spec):
        for field in ("schedule", "job_timeout"):
            if getattr(spec, field).ByteSize():
                raise refuse(field, "is for jobs; use --mode replicated-job or global-job")
        return
    if spec.task.restart.condition == RESTART_CONDITION_ANY:
        raise refuse("task.restart.condition", "a job is done when its tasks complete; use on-failure or none")
    for field in ("update", "rollback"):
        if getattr(spec, field).ByteSize():
            raise refuse(field, "is for long-running services; a change of a job stops its tasks and runs it again")


class Mode(Setting):
    """The mode, which is chosen when a service is created and cannot change."""

    title = "Mode"

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (Flag("mode", "|".join(_FIELDS), "Service mode (default replicated)"),) if new else ()

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        if "mode" in given:
            if given["mode"] not in _FIELDS:
                raise InvalidArgument(f"--mode {given['mode']!r} is not known; write {' or '.join(_FIELDS)}")
            set_mode(spec, given["mode"])

    def check(self, spec: ServiceSpec) -> None:
        if not mode_name(spec):
            raise refuse("mode", f"use {' or '.join(_FIELDS)}")

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        return (mode_name(spec).capitalize(),)


class Replicas(Setting):
    title = "Replicas"

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (Flag("replicas", "N", "Number of tasks; for a job: how many must complete"),)

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        if "replicas" in given:
            set_replicas(spec, quantities.count(given["replicas"], "--replicas"))

    def check(self, spec: ServiceSpec) -> None:
        replicas = replicas_of(spec) or 0
        if replicas > MAX_REPLICAS:
            raise refuse(
                f"mode.{_FIELDS[mode_name(spec)]}.{_COUNTS[mode_name(spec)]}",
                f"{replicas} replicas are too many; at most {MAX_REPLICAS} are allowed",
            )

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        replicas = replicas_of(spec)
        return () if replicas is None else (str(replicas),)


class MaxConcurrent(One):
    """How many tasks of a replicated job may run at a time."""

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        if self.flag in given and mode_name(spec) != "replicated-job":
            raise InvalidArgument(f"--{self.flag} is for --mode replicated-job")
        super().apply(spec, given, context)


def canary_percent(service: Service) -> int:
    """The share of the routed requests that go to the service's canary. 0 if it has none, or if the canary has failed."""
    canary = service.canary
    if not canary.tasks or canary.failure:
        return 0
    by_number = round(100 * canary.tasks / (canary.tasks + current_replicas(service)))
    return canary.percent if canary.HasField("percent") else max(1, by_number)

"""Executes the steps of a plan against a `PlanTarget`, and describes each in a line.

The leader's target collects transactions. A client's target makes calls: for `stack rm`, and for managers without releases.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from swarm.basics.errors import SwarmError, kind_named
from swarm.specs.containers.stopping import stop_timeout
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import Create, DropRoutes, Remove, Step, Update, Vacate, removals

NOTHING_DEPLOYED = "Nothing was deployed."


class PlanTarget(Protocol):
    """The swarm as the steps change it. Each method raises a SwarmError if the managers refuse the change."""

    def create(self, step: Create) -> None: ...

    def update(self, step: Update) -> bool:
        """Updates an object, and returns whether it changed."""

    def edit_service(self, name: str, edit: Callable[[ServiceSpec], ServiceSpec]) -> None:
        """Changes a service's spec, and keeps its image. Does nothing if the service is gone."""

    def remove(self, step: Remove) -> None:
        """Removes an object, and does not wait for the tasks of a service to stop."""


def execute(target: PlanTarget, steps: Iterable[Step]) -> Iterator[str]:
    """Yields the lines for the user while it proceeds."""
    for step in steps:
        match step:
            case Create():
                target.create(step)
                yield f"{'Updating' if step.is_used else 'Creating'} {step.kind} {step.spec.name}"
            case Update():
                if target.update(step):
                    yield f"Updating {step.kind} {step.spec.name}"
                elif step.kind == "service":
                    yield f"Service {step.spec.name} is up to date"
            case Vacate():
                target.edit_service(step.stored.spec.name, step.applied_to)
                if step.stops_tasks:
                    yield f"Stopping the tasks of service {step.stored.spec.name}"
            case DropRoutes():
                target.edit_service(step.name, step.applied_to)
            case Remove() if not (step.kind == "service" and step.stored.removing):
                target.remove(step)
                yield f"Removing {step.kind} {step.stored.spec.name}"


def service_removals(stack: Stack, current: CurrentObjects) -> list[Step]:
    """The steps that remove the services that `stack` does not name. Empty once they are gone."""
    return [step for step in removals(stack, current) if step.kind == "service"]


def remove_objects(target: PlanTarget, stack: Stack, current: CurrentObjects) -> Iterator[str]:
    """Follows `service_removals`. Removes what it can, and then raises the errors of the rest, as one."""
    failures: list[SwarmError] = []
    for step in removals(stack, current):
        if step.kind == "service":
            continue
        try:
            yield from execute(target, [step])
        except SwarmError as error:
            failures.append(error)
    refuse(failures)


def leave_timeout(stack: Stack, current: CurrentObjects) -> float:
    """Seconds for which a step may wait until old tasks have freed a network, a port or a volume."""
    return stop_timeout(service.spec.task.container for service in current.services if stack.owns(service.spec))


def refuse(refusals: Iterable[SwarmError], *closing: str) -> None:
    """Raises the refusals as one error, with the exit code of the first."""
    if errors := list(refusals):
        raise kind_named(errors[0].kind)("\n".join([*dict.fromkeys(map(str, errors)), *closing]))

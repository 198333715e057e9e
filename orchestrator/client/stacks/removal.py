"""Removes a stack, or the objects that its files no longer name. `say` gets a line for each step."""

from collections.abc import Callable, Collection, Sequence

from swarm.specs.https.closed import newly_closed
from swarm.specs.https.guards import guards_of
from swarm.v1.control_pb2 import RemoveRequest
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.client.objects import list_services, wait_until_gone
from orchestrator.client.stacks.current import of_stack, read_current
from orchestrator.client.stacks.target import RemoteTarget
from orchestrator.stacks.execution import execute, refuse, remove_objects, service_removals
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import Remove, removals
from orchestrator.stacks.sharing import shared_objects

type Say = Callable[[str], object]


def check_unshared(target: RemoteTarget, names: Collection[str]) -> None:
    """Raises InUse if other services use an object of these stacks. The removal would otherwise stop half-way."""
    refuse(shared_objects(names, read_current(target.managers)), "Nothing was removed.")


def forget_releases(target: RemoteTarget, names: Sequence[str]) -> None:
    """Makes the managers forget the releases of these stacks.

    This comes first in the removal of whole stacks, so that no release restores anything."""
    for name in names:
        target.managers.call(lambda stub: stub.ForgetStack, RemoveRequest(reference=name))


def begin_removal(target: RemoteTarget, stack: Stack, say: Say) -> list[Remove]:
    """Starts to remove the services that `stack` does not name, and returns these steps."""
    current = CurrentObjects(services=list_services(target.managers, [of_stack(stack.name)]))
    steps = removals(stack, current)
    is_guarded = any(guards_of(route) for step in steps for route in step.stored.spec.routes)
    before = _specs(target) if is_guarded else []
    for line in execute(target, service_removals(stack, current)):
        say(line)
    if is_guarded:  # only now, because a path that one removal closes may go with the next
        target.warn(newly_closed(before, _specs(target)))
    return steps


def _specs(target: RemoteTarget) -> list[ServiceSpec]:
    return [each.spec for each in list_services(target.managers, []) if not each.removing]


def finish_removal(target: RemoteTarget, stack: Stack, services: Sequence[Remove], say: Say) -> bool:
    """Waits until the services are gone, then removes the other objects. Returns whether there was anything to remove."""
    for step in services:
        wait_until_gone(target.managers, step.stored.id)
    current = read_current(target.managers, of_stack(stack.name))
    for line in remove_objects(target, stack, current):
        say(line)
    return bool(services or removals(stack, current))

"""Keeps the replica counts that the files of a stack do not state."""

from swarm.basics.names import UNFINISHED_DEPLOY
from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.modes import current_replicas, mode_name
from swarm.v1.types_pb2 import Service, ServiceSpec

from orchestrator.stacks.model import CurrentObjects, Stack


def keep_replicas(stack: Stack, current: CurrentObjects) -> list[str]:
    """Gives the services whose files state no number of replicas the number that they have now.

    Returns a note for each service that keeps another count than a new one would get."""
    stored = {name: each for name, each in current.by_name("service").items() if _has_count(each.spec)}
    specs = {
        spec.name: spec for spec in stack.services if spec.name in stack.uncounted and mode_name(spec) == "replicated"
    }
    notes = []
    for name, spec in specs.items():  # a sidecar comes after its partner
        main = partner_of(spec.task)
        is_in_pod = (
            main in specs and main in stored and stored.get(name, stored[main]).spec.mode == stored[main].spec.mode
        )
        if is_in_pod:
            spec.mode.CopyFrom(specs[main].mode)
        elif name in stored:
            count = spec.mode.replicated.replicas = _kept(stored[name], spec)
            if count != 1:
                least = "at least " if count and spec.autoscale.max_replicas else ""
                notes.append(f"{name} keeps {least}{count} replicas, because the files state no number")
    return notes


def _has_count(spec: ServiceSpec) -> bool:
    """Whether the spec has a number of replicas that is worth keeping.

    An unfinished deployment leaves 0 replicas, which no user has asked for."""
    return mode_name(spec) == "replicated" and UNFINISHED_DEPLOY not in spec.task.placement.constraints


def _kept(stored: Service, spec: ServiceSpec) -> int:
    """The number of replicas to keep in the new spec.

    With autoscaling, the number in a spec is the minimum. The managers keep the count above it."""
    if not spec.autoscale.max_replicas:
        return current_replicas(stored)
    most = spec.autoscale.max_replicas if stored.spec.autoscale.max_replicas else 1
    return min(stored.spec.mode.replicated.replicas, most)

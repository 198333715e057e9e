"""How much of a team's quota a service takes. Pure."""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import NamedTuple

from swarm.specs.scheduling.modes import most_replicas, replicas_of
from swarm.specs.syntax import wording
from swarm.specs.syntax.quantities import byte_count
from swarm.v1.types_pb2 import Service, TaskSpec


def at_least(size: int) -> str:
    """Writes a size without ever rounding down, so that a quota or limit of this size is enough."""
    text = wording.memory(size)
    return text if byte_count(text, "size") >= size else wording.memory(size + size // 1000 + 1)


class Measure(NamedTuple):
    noun: str
    flag: str  # after `--quota-`, and for resources after `--limit-`
    show: Callable[[int], str]


# By the fields of `Quota`.
MEASURES: Mapping[str, Measure] = {
    "replicas": Measure("replicas", "replicas", str),
    "memory_bytes": Measure("memory", "memory", at_least),
    "nano_cpus": Measure("CPUs", "cpu", wording.cpus),
    "file_bytes": Measure("secrets and configs", "secrets", at_least),
}


def unlimited(field: str) -> str:
    """The key under which `usage_of` counts the tasks without that limit."""
    return f"without {field}"


def usage_of(service: Service, nodes: int, canary: TaskSpec, main: Service | None = None) -> Counter[str]:
    """What a service uses of its team's quota, by the fields of `Quota`.

    Stopped services and finished jobs count, because the managers may start them again.

    Autoscaling counts with its maximum. `main`: the main service of its pod, if it has one."""
    spec, usage = service.spec, Counter[str]()
    replicas = nodes if (count := replicas_of(spec)) is None else count
    replicas = max(replicas, most_replicas((main or service).spec))
    replicas = min(replicas, spec.mode.replicated_job.max_concurrent or replicas)
    if service.removing:
        return usage
    for tasks, task in ((replicas, spec.task), (service.canary.tasks, canary)):
        usage["replicas"] += tasks
        for field in ("memory_bytes", "nano_cpus"):
            limit = getattr(task.limits, field)
            usage[field] += tasks * max(limit, getattr(task.reservations, field))
            usage[unlimited(field)] += 0 if limit else tasks
    return usage

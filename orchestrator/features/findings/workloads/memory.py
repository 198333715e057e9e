"""Reports services whose processes the kernel's OOM killer has killed, even if their tasks keep running."""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.specs.scheduling.schedules import show_time
from swarm.specs.syntax.wording import memory
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Service

from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.store import Snapshot
from orchestrator.features.findings.finding import NOTE, WARNING, finding

MENTIONED_FOR = 3600.0  # seconds after a task's last kill
KILLS_FOR_WARNING = 3


def out_of_memory_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    """Reports services whose processes were killed for lack of memory.

    Tasks of earlier revisions are ignored, so a higher limit ends the finding."""
    for service in snapshot.services:
        if service.removing or service.stopped or service.spec.task.HasField("one_off"):
            continue
        killed = [
            (task, kills)
            for task in snapshot.tasks.of_service(service.id)
            if (kills := task.status.memory_kills).count and task.revision_id == service.revision_id
            if now - seconds_of(kills.last_at) < MENTIONED_FOR
        ]
        if not killed:
            continue
        count, last = sum(kills.count for _, kills in killed), max(seconds_of(kills.last_at) for _, kills in killed)
        nodes = some_of(sorted({snapshot.nodes.name_of(task.node_id) for task, _ in killed}))
        limit = service.spec.task.limits.memory_bytes
        yield finding(
            "service",
            service.spec.name,
            "out-of-memory",
            f"ran out of memory on {nodes}: the kernel killed {count} of its processes, the last at "
            f"{show_time(last, '')}. " + (f"Its limit is {memory(limit)}" if limit else "It has no limit"),
            _memory_advice(snapshot, service, limit),
            severity=WARNING if count >= KILLS_FOR_WARNING else NOTE,
        )


def _memory_advice(snapshot: Snapshot, service: Service, limit: int) -> str:
    name, origin = service.spec.name, origin_of_settings(snapshot, service.spec.labels)
    if limit:
        command = swarmctl("service update --limit-memory {}m {}", -(-2 * limit >> 20), name)
        return f"unless it leaks memory, raise the limit: {origin.lasting(command)}"
    command = swarmctl("service update --reserve-memory SIZE {}", name)
    return f"its host ran out of memory. Set limits for the services there, or reserve what it needs: {origin.lasting(command)}"

"""Checks for settings that contradict the label `swarm.singleton`, which says that a task never runs twice. Pure."""

from collections.abc import Iterator

from swarm.basics.errors import FailedPrecondition
from swarm.specs.scheduling.declarations import is_singleton
from swarm.specs.scheduling.modes import mode_name, most_replicas
from swarm.v1.types_pb2 import Service, ServiceSpec

from orchestrator.validation.services import starts_first


def check_singleton_has_no_canary(service: Service) -> None:
    """Raises FailedPrecondition if a singleton has a canary, because the canary's task would run beside the singleton's."""
    if service.canary.tasks and is_singleton(service.spec):
        raise FailedPrecondition(
            f'service "{service.spec.name}" cannot become a singleton while it has a canary; '
            "promote the canary, or roll it back"
        )


def singleton_warnings(spec: ServiceSpec, known: ServiceSpec) -> list[str]:
    """Warns of settings that contradict `swarm.singleton`, unless the stored spec `known` had them already."""
    given = set(_contradicting_setting_warnings(known))
    return [warning for warning in _contradicting_setting_warnings(spec) if warning not in given]


def _contradicting_setting_warnings(spec: ServiceSpec) -> Iterator[str]:
    if not is_singleton(spec):
        return
    subject = f"service {spec.name} is a singleton"
    if starts_first(spec):
        yield f"{subject}, so its old task always stops first; the order start-first has no effect"
    if mode_name(spec).startswith("global"):
        yield f"{subject} on each node; for one task in the whole swarm, make it a replicated service"
    elif most_replicas(spec) > 1:
        yield f"{subject}, but still runs one task per replica; for one task in the whole swarm, give it one replica"

"""Finds the objects of stacks that services outside of them use. Pure."""

from collections.abc import Collection, Iterator

from swarm.basics.errors import InUse
from swarm.basics.names import STACK_LABEL, some_of
from swarm.specs.containers.secret_variables import secrets_of
from swarm.specs.containers.task_parts import configs_of, containers_of
from swarm.specs.https.routes import route_secrets
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import removals


def shared_objects(names: Collection[str], current: CurrentObjects) -> Iterator[InUse]:
    """An error for each network, secret and config that cannot be removed with these stacks."""
    staying = (each.spec for each in current.services if not each.removing)
    used = {spec.name: set(_used_by(spec)) for spec in staying if spec.labels.get(STACK_LABEL) not in names}
    for step in (step for name in names for step in removals(Stack(name), current)):
        keys = {(step.kind, step.stored.id), (step.kind, step.stored.spec.name)}
        if users := [f'"{name}"' for name in sorted(used) if keys & used[name]]:
            noun, them = ("service", "that") if len(users) == 1 else ("services", "those")
            what = f'{step.kind} "{step.stored.spec.name}"'
            yield InUse(f"{what} is used by {noun} {some_of(users)}; remove or update {them} first")


def _used_by(spec: ServiceSpec) -> Iterator[tuple[str, str]]:
    """Kinds, each with a name or an id."""
    yield from (("network", each.network) for each in spec.task.networks)
    yield from (("secret", each.name) for each in secrets_of(*containers_of(spec.task)))
    yield from (("secret", each.name) for each in route_secrets(spec.routes))
    yield from (("config", each.name) for each in configs_of(spec.task))

"""Finds the services whose data may be lost if another service starts empty.

A database's replica copies the state of the server that it follows, even an empty one. Nobody declares that relation,
but the replica's settings must name the server. Such a mention does not prove the relation, so it only leads to a warning
in the advice for users.
"""

import re
from collections.abc import Iterable, Iterator
from functools import partial
from weakref import WeakKeyDictionary

from swarm.basics.names import STACK_LABEL
from swarm.specs.networking.mentions import host_names
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import Service

from orchestrator.core.queries.volumes import mount_holds_data, stored_volume_or_placeholder
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.volumes.anonymous import has_anonymous_data
from orchestrator.core.volumes.directories import directories_pinning_service
from orchestrator.core.volumes.slot_data import slot_numbers

_WITH_DATA: WeakKeyDictionary[Snapshot, list[Service]] = WeakKeyDictionary()  # the advice for each waiting service asks


def describe_dependents_at_risk(snapshot: Snapshot, emptied: Iterable[Service]) -> str:
    """A warning that names the other services with data whose settings mention one of the `emptied` services.

    It ends with a space, unless it is empty."""
    services = {each.id: each for each in emptied}
    found = {
        each.spec.name
        for one in services.values()
        for each in _find_dependents(snapshot, one)
        if each.id not in services
    }
    if not found:
        return ""
    subject = " or ".join(sorted(each.spec.name for each in services.values()))
    verb, their, they = ("names", "its", "it") if len(found) == 1 else ("name", "their", "they")
    return (
        f"{', '.join(sorted(found))} {verb} {subject} in {their} settings, "
        f"so if {subject} starts empty, {they} may replicate that and lose {their} own data. "
    )


def _find_dependents(snapshot: Snapshot, service: Service) -> Iterator[Service]:
    """The services that have data, can reach this one, and have its name or address in their settings."""
    if not service.id:
        return
    if snapshot not in _WITH_DATA:
        _WITH_DATA[snapshot] = list(filter(partial(_has_data, snapshot), snapshot.services))
    names = "|".join(map(re.escape, sorted(_host_names_and_addresses_of(snapshot, service))))
    mention = re.compile(rf"(?<![\w-])(?:{names})(?![\w-])".encode())
    for other in _WITH_DATA[snapshot]:
        if _may_reach(snapshot, other, service) and any(map(mention.search, _settings_as_bytes(snapshot, other))):
            yield other


def _has_data(snapshot: Snapshot, service: Service) -> bool:
    written = (each for each in volume_mounts(service.spec.task) if not each.read_only)
    return not service.removing and (
        any(
            mount_holds_data(snapshot, each, stored_volume_or_placeholder(snapshot, each.source).spec)
            for each in written
        )
        or has_anonymous_data(snapshot, service)
        or bool(directories_pinning_service(snapshot, service))
    )


def _host_names_and_addresses_of(snapshot: Snapshot, service: Service) -> set[str]:
    """The names and addresses that lead to the service or to one of its tasks."""
    spec, slots = service.spec, slot_numbers(snapshot, service) or [1]
    aliases = (name for each in spec.task.networks for name in (*each.task_aliases, *each.host_aliases))
    names = {in_slot(name, spec.name, slot) for name in (*host_names(spec), *aliases) for slot in slots}
    return (names | {each.address for each in service.virtual_ips}) - {""}


def _may_reach(snapshot: Snapshot, client: Service, server: Service) -> bool:
    """Whether the two services share their stack or a network. This matters because many stacks have a service `db`.

    False for services of different teams, because a warning must not reveal another team's services to the user."""
    one, other = client.spec, server.spec
    if snapshot.teams.owner_of(one.name) != snapshot.teams.owner_of(other.name):
        return False
    networks = {each.network for each in one.task.networks} & {each.network for each in other.task.networks}
    return bool(networks) or one.labels.get(STACK_LABEL) == other.labels.get(STACK_LABEL)


def _settings_as_bytes(snapshot: Snapshot, service: Service) -> Iterator[bytes]:
    """Yields the service's command, the values of its variables, its dependencies, and the contents of its configs."""
    container = service.spec.task.container
    values = (each.partition("=")[2] for each in container.env)
    dependencies = (each.service for each in service.spec.depends_on)
    yield "\n".join((*container.command, *container.args, *values, *dependencies)).encode()
    for config in filter(None, (snapshot.table(kinds.CONFIG).get(each.id) for each in container.configs)):
        yield config.spec.data

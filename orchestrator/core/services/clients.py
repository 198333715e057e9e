"""Finds the services of a stack that use another one: they depend on it, or name its address. Pure.

A release asks this for each of its services, and writes one between two questions. So the table of services has an index of
their settings, and a config, which may be large, is searched only once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from weakref import WeakKeyDictionary

from swarm.basics.names import STACK_LABEL
from swarm.specs.manifests import is_hook
from swarm.specs.networking.mentions import NO_PORT, Addresses, addresses_in, service_names
from swarm.v1.types_pb2 import Config, Service

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import ServiceTable

_Readers = list[tuple[Addresses, Sequence[Service]]]  # what each config mentions, with the services that mount it

_READERS: WeakKeyDictionary[ServiceTable, dict[str, _Readers]] = WeakKeyDictionary()  # by stack
_IN_CONFIGS: dict[str, tuple[Config, Addresses]] = {}  # by id


def clients_at(snapshot: Snapshot, service: Service, ports: Collection[int]) -> Iterator[Service]:
    """The other services of its stack that depend on it, or that name it as in `web:8000` or `http://web/`. One may repeat.

    `ports` are those on which it accepts connections. Without any, it has no clients."""
    spec, stack = service.spec, service.spec.labels.get(STACK_LABEL)
    if not stack or not ports:
        return
    mapped = (one.port for each in spec.task.networks for one in each.port_mappings if one.target_port in ports)
    for other in _users(snapshot, stack, spec.name, service_names(spec), {NO_PORT, *ports, *mapped}):
        if other.id != service.id:
            yield other


def _users(snapshot: Snapshot, stack: str, name: str, hosts: Sequence[str], ports: set[int]) -> Iterator[Service]:
    yield from (each for each in snapshot.services.depending_on(stack, name) if not is_hook(each.spec))
    for host in hosts:
        for port in sorted(ports):
            yield from snapshot.services.mentioning(stack, host, port)
    for addresses, readers in _readers(snapshot, stack):
        if any(host in addresses and not ports.isdisjoint(addresses[host]) for host in hosts):
            yield from readers


def _readers(snapshot: Snapshot, stack: str) -> _Readers:
    known = _READERS.setdefault(snapshot.services, {})
    if stack not in known:
        by_config: dict[str, list[Service]] = {}
        for service in snapshot.services.with_configs(stack):
            for each in service.spec.task.container.configs:
                by_config.setdefault(each.id, []).append(service)
        mentioned = ((_addresses_in_config(snapshot, id_), readers) for id_, readers in by_config.items())
        known[stack] = [(addresses, readers) for addresses, readers in mentioned if addresses]
    return known[stack]


def _addresses_in_config(snapshot: Snapshot, config_id: str) -> Addresses:
    configs = snapshot.table(kinds.CONFIG)
    if (config := configs.get(config_id)) is None:
        return {}
    known = _IN_CONFIGS.get(config_id)
    if known is None or known[0] is not config:
        if len(_IN_CONFIGS) > 2 * len(configs):  # most of them were removed
            for gone in _IN_CONFIGS.keys() - set(configs.ids()):
                _IN_CONFIGS.pop(gone, None)
        known = _IN_CONFIGS[config_id] = config, addresses_in(config.spec.data)
    return known[1]

"""Finds the services of a stack that use another one: they depend on it, or name its address. Pure.

Each round of a release asks this for many services. So a stack is searched once for each table of services, and a config,
which may be large, only once.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from swarm.basics.names import STACK_LABEL
from swarm.specs.manifests import is_hook
from swarm.v1.types_pb2 import Config, Service

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import ServiceTable

_MAX_NAME = 255  # bytes of a host name
_NO_PORT = 0  # of a URL that names none
# Both begin with the colon, which a search finds far more quickly than a name.
_PORT = re.compile(rb":(?<=[\w.-]:)(\d{1,5})\b")
_URL = re.compile(rb"://([\w.-]++)(?!:)")
_NAME = re.compile(rb"[\w.-]+")

_Addresses = Mapping[str, Collection[int]]  # the ports with which a text names each host


@dataclass
class _Uses:
    """A stack's services by the name that they depend on, and in groups by the host and port that they name."""

    dependents: dict[str, list[Service]] = field(default_factory=dict)
    callers: dict[tuple[str, int], list[Sequence[Service]]] = field(default_factory=dict)

    def add_callers(self, callers: Sequence[Service], addresses: _Addresses, names: set[str]) -> None:
        for name in addresses.keys() & names:
            for port in addresses[name]:
                self.callers.setdefault((name, port), []).append(callers)


_USES: WeakKeyDictionary[ServiceTable, dict[str, _Uses]] = WeakKeyDictionary()  # by stack
_IN_CONFIGS: dict[str, tuple[Config, _Addresses]] = {}  # by id


def clients_at(snapshot: Snapshot, service: Service, ports: Collection[int]) -> Iterator[Service]:
    """The other services of its stack that depend on it, or that name it as in `web:8000` or `http://web/`. One may repeat.

    `ports` are those on which it accepts connections. Without any, it has no clients."""
    spec, stack = service.spec, service.spec.labels.get(STACK_LABEL)
    if not stack or not ports:
        return
    known = _USES.setdefault(snapshot.services, {})
    uses = known[stack] = known.get(stack) or _uses_in(snapshot, stack)
    mapped = (one.port for each in spec.task.networks for one in each.port_mappings if one.target_port in ports)
    addresses = ((name, port) for port in (_NO_PORT, *ports, *mapped) for name in _names_of(service))
    callers = (group for address in addresses for group in uses.callers.get(address, ()))
    for group in (uses.dependents.get(spec.name, ()), *callers):
        yield from (other for other in group if other.id != service.id)


def _names_of(service: Service) -> list[str]:
    return [service.spec.name, *(alias for each in service.spec.task.networks for alias in each.aliases)]


def _uses_in(snapshot: Snapshot, stack: str) -> _Uses:
    uses, services = _Uses(), snapshot.services.in_stack(stack)
    names = {name for service in services for name in _names_of(service)}
    readers: dict[str, list[Service]] = {}
    for service in services:
        container = service.spec.task.container
        for needed in () if is_hook(service.spec) else service.spec.depends_on:
            uses.dependents.setdefault(needed.service, []).append(service)
        settings = "\n".join((*container.command, *container.args, *container.env))
        uses.add_callers([service], _addresses_in(settings.encode()), names)
        for each in container.configs:
            readers.setdefault(each.id, []).append(service)
    for config_id, group in readers.items():
        uses.add_callers(group, _addresses_in_config(snapshot, config_id), names)
    return uses


def _addresses_in_config(snapshot: Snapshot, config_id: str) -> _Addresses:
    configs = snapshot.table(kinds.CONFIG)
    if (config := configs.get(config_id)) is None:
        return {}
    known = _IN_CONFIGS.get(config_id)
    if known is None or known[0] is not config:
        if len(_IN_CONFIGS) > 2 * len(configs):  # most of them were removed
            for gone in _IN_CONFIGS.keys() - set(configs.ids()):
                _IN_CONFIGS.pop(gone, None)
        known = _IN_CONFIGS[config_id] = config, _addresses_in(config.spec.data)
    return known[1]


def _addresses_in(text: bytes) -> _Addresses:
    found = {name.decode(): {_NO_PORT} for name in _URL.findall(text)}
    backwards = text[::-1]
    for port in _PORT.finditer(text):
        colon = len(text) - port.start()
        if name := _NAME.match(backwards, colon, colon + _MAX_NAME):
            found.setdefault(name[0][::-1].decode(), set()).add(int(port[1]))
    return found

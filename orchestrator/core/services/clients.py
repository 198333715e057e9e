"""Finds a service's *clients*: the services of its stack that depend on it, or whose settings contain its address. Pure.

A deployment looks up the clients of each of its services, and the snapshot changes between two lookups. To keep that fast,
the table of services indexes the addresses in their settings, and each config, which may be large, is searched only once."""

from collections.abc import Collection, Iterator, Sequence
from weakref import WeakKeyDictionary

from swarm.basics.names import STACK_LABEL
from swarm.specs.manifests import is_hook
from swarm.specs.networking.mentions import NO_PORT, Addresses, addresses_in, service_names
from swarm.v1.types_pb2 import Config, Service

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.service_table import ServiceTable
from orchestrator.core.store.tables import Table


class _ConfigAddressIndex:
    """An index of the host names and ports that appear in the contents of configs.

    A config is added when `index_stack` first sees a service that mounts it. Nothing is ever removed."""

    def __init__(self) -> None:
        self.by_host: dict[str, dict[str, Collection[int]]] = {}  # the ports, by the id of the config
        self._services: dict[str, Service] = {}  # those that it has seen, by id
        self._stacks: WeakKeyDictionary[ServiceTable, set[str]] = WeakKeyDictionary()  # those that it has seen whole
        self._configs: set[str] = set()

    def index_stack(self, snapshot: Snapshot, stack: str) -> None:
        if stack in (stacks := self._stacks.setdefault(snapshot.services, set())):
            return
        seen = self._services
        for service in snapshot.services.with_configs(stack):
            if service.id in seen and seen[service.id] is service:
                continue
            for id_ in {each.id for each in service.spec.task.container.configs} - self._configs:
                for host, ports in _addresses_in_config(snapshot, id_).items():
                    self.by_host.setdefault(host, {})[id_] = ports
                self._configs.add(id_)
            seen[service.id] = service
        stacks.add(stack)


_MENTIONS: WeakKeyDictionary[Table[Config], _ConfigAddressIndex] = WeakKeyDictionary()
_IN_CONFIGS: dict[str, tuple[Config, Addresses]] = {}  # by id


def clients_using_ports(snapshot: Snapshot, service: Service, ports: Collection[int]) -> Iterator[Service]:
    """The other services of the stack that depend on this service, or have its address in their settings or configs.

    Examples of addresses are `web:8000`, `tasks.web:8000` and `http://web/`. A client may appear several times. `ports` are
    the ports on which the service accepts connections; if there are none, it has no clients."""
    spec, stack = service.spec, service.spec.labels.get(STACK_LABEL)
    if not stack or not ports:
        return
    mapped = (one.port for each in spec.task.networks for one in each.port_mappings if one.target_port in ports)
    hosts = [f"{prefix}{name}" for name in service_names(spec) for prefix in ("", "tasks.")]
    for other in _find_clients(snapshot, stack, spec.name, hosts, {NO_PORT, *ports, *mapped}):
        if other.id != service.id:
            yield other


def _find_clients(
    snapshot: Snapshot, stack: str, name: str, hosts: Sequence[str], ports: set[int]
) -> Iterator[Service]:
    yield from (each for each in snapshot.services.depending_on(stack, name) if not is_hook(each.spec))
    for host in hosts:
        for port in sorted(ports):
            yield from snapshot.services.mentioning_address(stack, host, port)
    mentions = _MENTIONS.setdefault(snapshot.table(kinds.CONFIG), _ConfigAddressIndex())
    mentions.index_stack(snapshot, stack)
    for host in hosts:
        for config_id, mentioned in sorted(mentions.by_host.get(host, {}).copy().items()):  # another thread may add one
            if not ports.isdisjoint(mentioned):
                yield from snapshot.services.with_config(stack, config_id)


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

"""The network interfaces of one container and the properties that follow from them. Saved as JSON.

The first interface on a network that is not internal carries the default route, unless another has a higher gateway
priority. The ingress interface comes last, so that eth0 is a network that the service asked for.
"""

import ipaddress
import itertools
import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace

from swarm.basics import names
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import split_link
from swarm.specs.networking.options import BridgeOptions
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalEndpoint

from agent.host.layout import ContainerOwner
from agent.network.layout import port_name, standalone_bridge_name
from agent.network.overlay_plan import Overlay

_FULL_ID = re.compile("[0-9a-f]{64}")  # too long for a DNS label, so the resolver knows only its short form
_LISTS = ("names", "links", "link_local", "sysctls")  # optional fields of an interface


@dataclass(frozen=True)
class BridgeNetwork:
    """A bridge network of this host. It has the attributes of an `Overlay` that containers need."""

    network_id: str
    name: str
    subnet: str
    host: str  # CIDR of the bridge, which is the gateway
    mtu: int
    internal: bool = False
    named: bool = True  # whether the names of its containers resolve
    vni: int = 0
    ingress: bool = False
    subnet6: str = ""  # empty without IPv6
    host6: str = ""
    options: BridgeOptions = field(default_factory=BridgeOptions)

    @property
    def bridge(self) -> str:
        return standalone_bridge_name(self.network_id)

    @property
    def gateway(self) -> str:
        """The address of the gateway. Empty if the network has no way out."""
        return "" if self.internal else self.host

    @property
    def masquerades(self) -> bool:
        return self.options.masquerade and not self.internal


type Networks = Mapping[str, Overlay | BridgeNetwork]  # by id


ALL_IPV4 = "0.0.0.0/0"


@dataclass(frozen=True, order=True)
class OpenPort:
    """A port of the host that leads to a standalone container."""

    protocol: str  # tcp, udp
    number: int
    target: int
    address: str = ""  # of the host, or `ALL_IPV4`; empty: all

    @property
    def ip(self) -> str:
        """The address without a prefix length."""
        return self.address.partition("/")[0]


@dataclass(frozen=True)
class Interface:
    """One interface of a container and its bridge port on the host."""

    network_id: str
    name: str  # inside the container: eth0, eth1 …
    port: str  # name of the other end, on the host
    bridge: str
    vni: int
    cidr: str
    mac: str
    mtu: int
    gateway: str  # without a prefix length; empty on internal networks
    ingress: bool
    # Only standalone containers have the rest.
    names: tuple[str, ...] = ()  # in a bridge network
    links: tuple[str, ...] = ()  # CONTAINER:ALIAS
    link_local: tuple[str, ...] = ()  # CIDRs
    cidr6: str = ""
    gateway6: str = ""
    gateway_priority: int = 0
    sysctls: tuple[str, ...] = ()  # see `endpoint_sysctls`

    @property
    def address(self) -> str:
        return self.cidr.partition("/")[0]


@dataclass(frozen=True)
class Wiring:
    """All network interfaces of one container."""

    task_id: str
    hostname: str
    interfaces: tuple[Interface, ...]
    nameservers: tuple[str, ...] = ()
    stack: str = ""
    ports: tuple[OpenPort, ...] = ()
    search: tuple[str, ...] = ()  # the domains in which the resolver looks for short names
    owner: ContainerOwner = ContainerOwner.TASK  # not in the JSON; each owner has its own directory

    @property
    def ingress(self) -> Interface | None:
        """The interface that published ports arrive on."""
        return next((interface for interface in self.interfaces if interface.ingress), None)

    @property
    def primary(self) -> Interface | None:
        """The interface whose address identifies the container: the first one that is not on the ingress network."""
        return next((interface for interface in self.interfaces if not interface.ingress), None)

    @property
    def default_route(self) -> Interface | None:
        """The interface of the default route.

        If no other network has a way out, this is the ingress interface. Without a default route the kernel would drop
        replies from published ports before their mark can reroute them.
        """
        leading = [interface for interface in self.interfaces if interface.gateway]
        return max(leading, key=lambda interface: (not interface.ingress, interface.gateway_priority), default=None)

    def with_mtus(self, mtus: Mapping[str, int]) -> Wiring:
        """The wiring with these MTUs, which are given by network id. Returns this wiring itself if it has them."""
        if all(mtus.get(one.network_id, one.mtu) == one.mtu for one in self.interfaces):
            return self
        return replace(
            self, interfaces=tuple(replace(one, mtu=mtus.get(one.network_id, one.mtu)) for one in self.interfaces)
        )

    @property
    def reaches_outside(self) -> bool:
        """Whether the container can open connections to the outside. The ingress network carries only replies."""
        return any(interface.gateway and not interface.ingress for interface in self.interfaces)

    @property
    def host_port_address(self) -> str:
        """The target of ports that are published in host mode; empty if there is no default route."""
        chosen = self.default_route
        return chosen.address if chosen else ""

    @property
    def name(self) -> str:
        """The name of a standalone container."""
        return next((name for interface in self.interfaces for name in interface.names), self.hostname)

    @property
    def free_number(self) -> int:
        """The lowest N without an interface ethN."""
        taken = {interface.name for interface in self.interfaces}
        return next(number for number in itertools.count() if f"eth{number}" not in taken)

    def renamed(self, old: str, new: str) -> Wiring:
        """A copy in which the container has another name in its networks."""
        interfaces = (
            replace(one, names=tuple(new if name == old else name for name in one.names)) for one in self.interfaces
        )
        return replace(self, interfaces=tuple(interfaces))

    def completed(self, endpoints: Iterable[LocalEndpoint]) -> Wiring:
        """Adds the links, options and further addresses that a standalone container has in these networks."""
        interfaces = list(self.interfaces)
        for endpoint, (number, one) in itertools.product(endpoints, enumerate(self.interfaces)):
            if endpoint.network_id == one.network_id:
                interfaces[number] = replace(
                    one,
                    links=tuple(endpoint.links),
                    link_local=tuple(endpoint.link_local),
                    cidr6=endpoint.cidr6,
                    gateway6=endpoint.gateway6,
                    gateway_priority=endpoint.gateway_priority,
                    sysctls=tuple(endpoint.sysctls),
                )
        return replace(self, interfaces=tuple(interfaces))

    def linked(self) -> dict[str, list[str]]:
        """The DNS names that each alias of a link stands for."""
        found: dict[str, list[str]] = {}
        for target, alias in (split_link(link.lower()) for one in self.interfaces for link in one.links):
            found.setdefault(alias, []).append(target[:12] if _FULL_ID.fullmatch(target) else target)
        return found

    def without(self, removed: Callable[[Interface], bool]) -> Wiring:
        return replace(self, interfaces=tuple(one for one in self.interfaces if not removed(one)))

    def to_json(self) -> str:
        fields = asdict(self)
        del fields["owner"]
        return json.dumps(fields)

    @staticmethod
    def from_json(text: str, owner: ContainerOwner = ContainerOwner.TASK) -> Wiring:
        """Reads what `to_json` wrote. Raises ValueError, KeyError or TypeError if the text is not a wiring.

        Releases up to level 10 left out empty fields, and stored `options` and `ipv6_ports` apart."""
        fields = json.loads(text)
        for interface in fields["interfaces"]:
            interface.update(fields.get("options", {}).get(interface["name"], {}))
        interfaces = tuple(
            Interface(**(interface | {name: tuple(interface.get(name, ())) for name in _LISTS}))
            for interface in fields["interfaces"]
        )
        return Wiring(
            fields["task_id"],
            fields["hostname"],
            interfaces,
            tuple(fields["nameservers"]),
            fields.get("stack", ""),
            tuple(OpenPort(**port) for name in ("ports", "ipv6_ports") for port in fields.get(name, ())),
            tuple(fields.get("search", ())),
            owner,
        )


def wire(
    task_id: str,
    attachments: Iterable[types.NetworkAttachment],
    networks: Networks,
    *,
    hostname: str,
    nameservers: Iterable[str] = (),
    search: Iterable[str] = (),
    stack: str = "",
    ports: Iterable[OpenPort] = (),
    owner: ContainerOwner = ContainerOwner.TASK,
) -> Wiring:
    """Builds the wiring of a container from its attachments.

    Raises FailedPrecondition if a network is not set up on this node, InvalidArgument if an address is not IPv4.
    """
    ordered = sorted(attachments, key=lambda one: _is_ingress(one, networks))
    interfaces = tuple(connect(task_id, owner, number, one, networks) for number, one in enumerate(ordered))
    return Wiring(task_id, hostname, interfaces, tuple(nameservers), stack, tuple(ports), tuple(search), owner)


def connect(
    task_id: str, owner: ContainerOwner, number: int, attachment: types.NetworkAttachment, networks: Networks
) -> Interface:
    """The interface eth`number` of a container. Raises as `wire` does."""
    network = networks.get(attachment.network_id)
    if network is None:
        raise FailedPrecondition(
            f"task {task_id}: network {attachment.network_id} is not set up on this node yet; the task will be retried"
        )
    try:
        given = ipaddress.IPv4Interface(attachment.address)
    except ValueError as error:
        raise InvalidArgument(f'task {task_id}: "{attachment.address}" is not an IPv4 address') from error
    return Interface(
        network_id=network.network_id,
        name=f"eth{number}",
        port=port_name(task_id, network.network_id),
        bridge=network.bridge,
        vni=network.vni,
        cidr=f"{given.ip}/{ipaddress.IPv4Network(network.subnet).prefixlen}",
        mac=attachment.mac or names.endpoint_mac(str(given.ip)),
        mtu=network.mtu,
        gateway=network.gateway.partition("/")[0],
        ingress=network.ingress,
        names=tuple(attachment.aliases) if owner is ContainerOwner.STANDALONE else (),
    )


def _is_ingress(attachment: types.NetworkAttachment, networks: Networks) -> bool:
    network = networks.get(attachment.network_id)
    return network is not None and network.ingress

"""The parts of a lab, with their names, addresses and paths. Pure, except for reading and writing the lab's description
(`lab.json`).

A lab NAME consists of:

* a namespace `lab-NAME-switch` with a bridge and the registry;
* a namespace `lab-NAME-HOST` for each host;
* a namespace `lab-NAME-HOST-router` for each host behind NAT, between that host and the switch;
* one link into the machine's own namespace. Users reach published ports through it, and containers reach the outside.

Several labs can exist at the same time. Each uses a /24 of 198.18.0.0/15, the block reserved for tests of network
devices (RFC 2544). The hosts of an IPv6 lab have addresses of a private /64 instead.
"""

import contextlib
import ipaddress
import json
import re
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from pathlib import Path

from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument, ResourceExhausted
from swarm.basics.names import CONTROL_SOCKET, NODE_SOCKET
from swarm.host.durable import write_atomically

from orchestrator.client import labs
from orchestrator.client.labs import DESCRIPTION, no_host

POOL = ipaddress.ip_network("198.18.0.0/15")
RUN_ROOT = labs.RUN_ROOT
STATE_ROOT = Path("/var/lib/swarm-lab")
CGROUP_ROOT = "/swarm-lab"

GATEWAY_HOST_NUMBER = 254  # the machine itself
REGISTRY_HOST_NUMBER = 253  # in the switch namespace
MAX_HOSTS = 200
REGISTRY_PORT = 5000
# All hosts behind NAT have the same address, as in real homes. The subnet is a rare one, because it hides the machine's own.
HOME = ipaddress.IPv4Network("192.168.213.0/24")
HOME_ROUTER, HOME_HOST = str(HOME[1]), str(HOME[2])
_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,20}")
_HOST_NAME = re.compile(r"[mw][0-9]{1,4}")
MIN_MEMORY = 32 << 20  # bytes


class Fault(StrEnum):
    """What `lab break` can do to a host."""

    TUNNEL = "tunnel"
    TUNNEL_TCP = "tunnel-tcp"
    INCOMING = "incoming"
    OUTGOING = "outgoing"
    HUNG_DISK = "hung-disk"
    FULL_DISK = "full-disk"
    READ_ONLY_DISK = "read-only-disk"
    LOW_MEMORY = "low-memory"
    GAP = "gap"
    LOSS = "loss"
    THIN_LINK = "thin-link"
    SMALL_MTU = "small-mtu"
    NEW_ADDRESS = "new-address"


@dataclass(frozen=True)
class LabOptions:
    """How the hosts of a lab are built and connected. A lab keeps its options."""

    encrypted: bool = False  # its swarm is created with encryption
    nat: int = 0  # the last workers, which are behind NAT
    random_ports: bool = False  # their routers choose a random outer port for each connection
    ipv6: bool = False  # the hosts have only IPv6 addresses
    disks: bool = False  # each host has its own disk, which loses unsynced writes when the host is killed

    def flags(self) -> str:
        """The options as `lab up` takes them."""
        flags = {"--encrypted": self.encrypted, f"--nat {self.nat}": self.nat, "--nat-random-ports": self.random_ports}
        flags |= {"--ipv6": self.ipv6, "--disks": self.disks}
        return " ".join(flag for flag, given in flags.items() if given)


@dataclass(frozen=True)
class LabHost:
    """One host, with its own namespace, address and directories."""

    lab: str
    name: str
    role: str  # manager, worker
    address: str
    outer_address: str = ""  # of its router on the switch, if the host is behind NAT
    memory: int = 0  # bytes for its containers; 0 for all that the machine has
    first_address: str = ""  # on the switch, while `lab break new-address` has given it another one

    @property
    def behind_nat(self) -> bool:
        return bool(self.outer_address)

    @property
    def namespace(self) -> str:
        return f"lab-{self.lab}-{self.name}"

    @property
    def router_namespace(self) -> str:
        return f"{self.namespace}-router"

    @property
    def switch_address(self) -> str:
        """The address that the switch sees."""
        return self.outer_address or self.address

    @property
    def plugged_namespace(self) -> str:
        """The namespace whose `eth0` leads to the switch."""
        return self.router_namespace if self.behind_nat else self.namespace

    @property
    def namespace_path(self) -> Path:
        return Path("/run/netns") / self.namespace

    @property
    def run_directory(self) -> Path:
        return RUN_ROOT / self.lab / self.name

    @property
    def state_directory(self) -> Path:
        return STATE_ROOT / self.lab / self.name

    @property
    def log(self) -> Path:
        return self.state_directory / "logs" / "swarmd.log"

    @property
    def metrics_token(self) -> Path:
        """The file with the token that opens the metrics of all hosts of the lab."""
        return STATE_ROOT / self.lab / "metrics-token"

    @property
    def cgroup(self) -> str:
        return f"{CGROUP_ROOT}/{self.lab}/{self.name}"

    @property
    def node_socket(self) -> Path:
        return self.run_directory / NODE_SOCKET

    @property
    def docker_socket(self) -> Path:
        """The socket for Docker's clients."""
        return self.run_directory / "docker.sock"

    @property
    def control_socket(self) -> Path:
        return self.run_directory / CONTROL_SOCKET


@dataclass(frozen=True)
class LabLayout:
    """A whole lab. `number` selects its /24 of the pool."""

    name: str
    number: int
    hosts: tuple[LabHost, ...]
    options: LabOptions = LabOptions()
    owner: int = 0  # the id of the user who may use its sockets, besides root

    @property
    def subnet(self) -> ipaddress.IPv4Network:
        return subnet_of(self.number)

    @property
    def gateway(self) -> str:
        return str(self.subnet[GATEWAY_HOST_NUMBER])

    @property
    def gateway6(self) -> str:
        return address6(self.number, GATEWAY_HOST_NUMBER)

    @property
    def registry_address(self) -> str:
        return str(self.subnet[REGISTRY_HOST_NUMBER])

    @property
    def registry(self) -> str:
        return f"{self.registry_address}:{REGISTRY_PORT}"

    @property
    def switch_namespace(self) -> str:
        return f"lab-{self.name}-switch"

    @property
    def uplink(self) -> str:
        """The interface in the machine's own namespace. At most 15 characters."""
        return f"swlab{self.number}"

    @property
    def firewall_table(self) -> str:
        return firewall_table(self.name)

    @property
    def run_directory(self) -> Path:
        return RUN_ROOT / self.name

    @property
    def state_directory(self) -> Path:
        return STATE_ROOT / self.name

    @property
    def managers(self) -> tuple[LabHost, ...]:
        return tuple(host for host in self.hosts if host.role == "manager")

    @property
    def reachable(self) -> tuple[LabHost, ...]:
        """The hosts that are not behind NAT."""
        return tuple(host for host in self.hosts if not host.behind_nat)

    @property
    def size(self) -> str:
        """The lab's size in words, for example `3 managers and 1 worker`."""
        managers = len(self.managers)
        return f"{_counted(managers, 'manager')} and {_counted(len(self.hosts) - managers, 'worker')}"

    def host(self, name: str) -> LabHost:
        """The host with this name. Raises NotFound, which lists the existing names."""
        for host in self.hosts:
            if host.name == name:
                return host
        raise no_host(self.name, name, (host.name for host in self.hosts))

    def with_host(self, name: str, memory: int = 0) -> LabLayout:
        """The lab with a further host. Its name gives its role. Raises InvalidArgument, AlreadyExists, ResourceExhausted."""
        if not _HOST_NAME.fullmatch(name):
            raise InvalidArgument(
                f"host name {name!r}: write m for a manager or w for a worker, and a number, as in w3"
            )
        if any(host.name == name for host in self.hosts):
            raise AlreadyExists(f"lab {self.name!r} already has a host {name!r}; choose another number")
        if 0 < memory < MIN_MEMORY:
            raise InvalidArgument(f"--memory: {memory} bytes are too few for a host; give at least {MIN_MEMORY >> 20}M")
        role = "manager" if name.startswith("m") else "worker"
        return replace(self, hosts=(*self.hosts, LabHost(self.name, name, role, self.free_address(), memory=memory)))

    def with_address(self, name: str, address: str) -> LabLayout:
        """The lab after a host, or its router, has got this address. Its first address stays reserved."""
        old = self.host(name)
        first = old.first_address or old.switch_address
        new = replace(old, outer_address=address) if old.behind_nat else replace(old, address=address)
        new = replace(new, first_address="" if address == first else first)
        return replace(self, hosts=tuple(new if host is old else host for host in self.hosts))

    def free_address(self) -> str:
        """The address for a new host. Raises ResourceExhausted."""
        taken = (address for host in self.hosts for address in (host.switch_address, host.first_address) if address)
        used = {ipaddress.ip_address(address).packed[-1] for address in taken}
        free = set(range(1, MAX_HOSTS + 1)) - used
        if not free:
            raise ResourceExhausted(f"a lab has at most {MAX_HOSTS} hosts; remove one with `{labs.command('rm')}`")
        # Gaps come last, because the swarm may still know a removed host by its address.
        number = max(used) + 1 if max(used) < MAX_HOSTS else min(free)
        return address6(self.number, number) if self.options.ipv6 else str(self.subnet[number])

    def without_host(self, name: str) -> LabLayout:
        """The layout after the removal of a host. Raises NotFound, or FailedPrecondition for the last manager."""
        if self.managers == (self.host(name),):
            raise FailedPrecondition(
                f"{name} is the last manager of lab {self.name!r}; add another one first, "
                f"or remove the lab with `{labs.command('down', self.name)}`"
            )
        return replace(self, hosts=tuple(host for host in self.hosts if host.name != name))

    def save(self) -> None:
        """Writes the description, which `swarmctl` uses to find the lab's sockets. `load` reads it again."""
        document = {
            "name": self.name,
            "number": self.number,
            "registry": self.registry,
            "owner": self.owner,
            # The previous release refuses options that it does not know.
            "options": {name: value for name, value in asdict(self.options).items() if value},
            "nodes": [{**asdict(host), "run_dir": str(host.run_directory)} for host in self.hosts],
        }
        # `swarmctl` uses the copy in /run. The other one survives a reboot.
        for directory in (self.state_directory, self.run_directory):
            directory.mkdir(parents=True, exist_ok=True)
            write_atomically(directory / DESCRIPTION, json.dumps(document, indent=1).encode(), mode=0o644)


def firewall_table(lab: str) -> str:
    """The name of the lab's nftables table in the machine's own namespace."""
    return f"swarm-lab-{lab}"


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def subnet_of(number: int) -> ipaddress.IPv4Network:
    """The /24 of lab `number`."""
    return ipaddress.IPv4Network((int(POOL.network_address) + (number << 8), 24))


def address6(number: int, host_number: int) -> str:
    """An address in the /64 of lab `number`."""
    return str(ipaddress.IPv6Address(f"fd53:574d:{number:x}::{host_number:x}"))


def plan(
    name: str, managers: int, workers: int, taken: Iterable[ipaddress.IPv4Network], options: LabOptions | None = None
) -> LabLayout:
    """A layout in the first /24 of the pool that does not overlap with any of `taken`.

    Raises InvalidArgument if the name, size or options are invalid, ResourceExhausted if the pool is used up.
    """
    check_name(name)
    if managers < 1:
        raise InvalidArgument(f"--managers {managers}: a lab needs at least one manager")
    if workers < 0 or managers + workers > MAX_HOSTS:
        raise InvalidArgument(f"--managers {managers} --workers {workers}: a lab has 1 to {MAX_HOSTS} hosts")
    options = options or LabOptions()
    if not 0 <= options.nat <= workers:
        raise InvalidArgument(f"--nat {options.nat}: only workers can be behind NAT, and the lab has {workers}")
    if options.random_ports and not options.nat:
        raise InvalidArgument("--nat-random-ports needs hosts behind NAT; add --nat N")
    if options.ipv6 and options.nat:
        raise InvalidArgument("the lab's NAT routers have only IPv4; leave out --ipv6 or --nat")
    used = list(taken)
    for number in range(1 << (24 - POOL.prefixlen)):
        subnet = subnet_of(number)
        if not any(subnet.overlaps(other) for other in used):
            break
    else:
        raise ResourceExhausted(f"every /24 of {POOL} is in use on this machine; take a lab down first")
    names = [("manager", f"m{i + 1}") for i in range(managers)] + [("worker", f"w{i + 1}") for i in range(workers)]
    hosts = [LabHost(name, host, role, str(subnet[i + 1])) for i, (role, host) in enumerate(names)]
    if options.ipv6:
        hosts = [replace(host, address=address6(number, i + 1)) for i, host in enumerate(hosts)]
    public = len(hosts) - options.nat
    hosts[public:] = [replace(host, address=HOME_HOST, outer_address=host.address) for host in hosts[public:]]
    return LabLayout(name, number, tuple(hosts), options)


def check_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        raise InvalidArgument(f"lab name {name!r}: use 1 to 21 lower-case letters, digits and dashes")


def load(name: str) -> LabLayout | None:
    """The layout of an existing lab. None if there is none or if its description is damaged."""
    check_name(name)
    for root in (RUN_ROOT, STATE_ROOT):
        with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
            document = json.loads((root / name / DESCRIPTION).read_text())
            hosts = tuple(
                LabHost(
                    name,
                    node["name"],
                    node["role"],
                    node["address"],
                    node.get("outer_address", ""),
                    node.get("memory", 0),
                    node.get("first_address", ""),
                )
                for node in document["nodes"]
            )
            options = LabOptions(**document.get("options", {}))
            return LabLayout(name, int(document["number"]), hosts, options, document.get("owner", 0))
    return None


def known_labs() -> list[str]:
    """The names of all labs that have a directory on this machine."""
    found: set[str] = set()
    for root in (RUN_ROOT, STATE_ROOT):
        if root.is_dir():
            found.update(entry.name for entry in root.iterdir() if entry.is_dir() and _NAME.fullmatch(entry.name))
    return sorted(found)

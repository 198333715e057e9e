"""Says why a host cannot take part in a swarm. Pure."""

import contextlib
import ipaddress
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from swarm.basics.names import AGENT_PORT, CLUSTER_PORT, ENROLMENT_PORT, OLDEST_KERNEL, VXLAN_PORT, WIREGUARD_PORTS
from swarm.network.subnets import is_public
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types

from orchestrator.servers import systems
from orchestrator.servers.hosts import Facts
from orchestrator.servers.package.target import GLIBC_MINOR, MACHINES
from orchestrator.servers.setup.wishes import MANAGER, WORKER, Wish

LEAST_FREE_BYTES = 1 << 30  # the package with its dependencies takes about half of it
LEAST_MEMORY_BYTES = 256 << 20  # the daemons of a manager take about two thirds of it
MAX_CLOCK_ERROR = 60.0  # seconds; `doctor` reports smaller differences


@dataclass(frozen=True)
class JoinedSwarm:
    """The swarm that the hosts join. A new one has no id."""

    version: str
    id: str = ""
    nodes: Sequence[types.Node] = ()
    data_path_port: int = 0
    encrypted: bool = False
    has_mesh: bool = False  # the swarm or some network is encrypted
    firewall: bool = False
    networks: Sequence[types.Network] = ()

    def role_of(self, node_id: str) -> str:
        """A node's role as the managers have it. Empty if there is no such node."""
        roles = (node.spec.desired_role for node in self.nodes if node.id == node_id)
        return next((MANAGER if role == types.NODE_ROLE_MANAGER else WORKER for role in roles), "")


def problems(host: Facts, wish: Wish, swarm: JoinedSwarm) -> Iterator[str]:
    """Yields what keeps the host from joining, each as a sentence with advice.

    One problem may cause the later ones, so the first counts."""
    if host.has_record and not host.state:
        yield "it is a member of a swarm, but swarmd does not answer; run `systemctl start swarmd` there"
    elif host.cluster_id and host.cluster_id != swarm.id:
        yield (
            "it is a member of another swarm; add hosts to that swarm with `swarmctl node add`, "
            "or take this one out of it with `swarmctl swarm leave` there"
        )
    elif host.state in ("pending", "error"):
        yield f"its membership is in the state {host.state} ({host.message}); see `journalctl -u swarmd` there"
    elif host.node_id:
        yield from _of_member(host, wish, swarm)
    else:
        yield from _of_system(host)
        yield from _of_newcomer(host, wish, swarm)


def warnings(host: Facts) -> Iterator[str]:
    """What the user should know about a host that joins."""
    if systems.find(host.system) is None:
        yield f"{host.system_name} is not tested; if it fails, {systems.ADVICE}"
    if host.cloud_init_runs:
        yield "cloud-init has not finished, and may still change the host; see `cloud-init status --long` there"


def manager_warnings(host: Facts, address: str) -> Iterator[str]:
    """What the user should know about a host that becomes a manager at `address`."""
    if any(one.leased and str(one.ip) == address for one in host.addresses):
        yield (
            f"its address {address} is leased; reserve it in the DHCP server, unless your provider keeps it fixed. "
            "If all managers get new addresses at once, the nodes need `swarmctl swarm rejoin ADDRESS…`"
        )


def network_warnings(host: Facts, wish: Wish, address: str, swarm: JoinedSwarm) -> Iterator[str]:
    """What the user should know about a host that joins a running swarm at `address`."""
    managers = [node.description.address for node in swarm.nodes if node.role == types.NODE_ROLE_MANAGER]
    all_public = managers and all(is_public(ipaddress.ip_address(one)) for one in managers)
    if all_public and not wish.behind_nat and not is_public(ipaddress.ip_address(address)):
        yield f"the managers may not reach its private address {address}; give it advertise-addr or behind-nat=true"
    for network in swarm.networks:
        if not network.subnet or network.spec.internal:
            continue
        if hidden := next(filter(ipaddress.IPv4Network(network.subnet).overlaps, host.networks), None):
            yield f'network "{network.spec.name}" ({network.subnet}) will hide addresses of {hidden} from it'


def _of_member(host: Facts, wish: Wish, swarm: JoinedSwarm) -> Iterator[str]:
    node = next((one for one in swarm.nodes if one.id == host.node_id), None)
    if node is None:
        yield "the swarm has removed this node; run `swarmctl swarm leave --force` there first"
        return
    if wish.behind_nat and not node.behind_nat:
        yield "it is a member already, and not behind NAT; to change that it must leave the swarm first"
    data_path = node.description.data_path_address or host.address
    if wish.data_path_addr and own_address(host, wish.data_path_addr) != data_path:
        yield f"it is a member already, with the data path {data_path}; to get another it must leave the swarm first"
    if wish.role not in ("", role := swarm.role_of(node.id)):
        yield f"it is a {role} already; `{swarmctl('node update --role {} {}', wish.role, node.id)}` changes that"
    if wish.advertise_addr and advertised_address(host, wish.advertise_addr) != host.address:
        yield f"it is a member already, at {host.address}; to get another address it must leave the swarm first"


def _of_system(host: Facts) -> Iterator[str]:  # noqa: C901
    unsupported = f"{host.system_name} is not supported"
    if (listed := systems.find(host.system, host.family)) and listed.refusal:
        yield f"{unsupported}: {listed.refusal}; {systems.ADVICE}"
    if not host.architecture:
        yield f"{unsupported}: it has no apt; {systems.ADVICE}"
    if host.architecture not in MACHINES:
        yield f"{unsupported} on the processor {host.architecture}; use a 64-bit system for {' or '.join(MACHINES)}"
    if host.glibc and _first_numbers(host.glibc) < (2, GLIBC_MINOR):
        yield f"{unsupported}: it has glibc {host.glibc}, and the package needs 2.{GLIBC_MINOR}; {systems.ADVICE}"
    if host.user_namespace:
        yield "it is an unprivileged container (such as LXC), where networks and builds fail; use a virtual machine"
    if not host.systemd:
        yield "it does not run systemd, which starts swarmd"
    if _first_numbers(host.kernel) < OLDEST_KERNEL:
        yield f"Linux {host.kernel} is too old; use Linux {'.'.join(map(str, OLDEST_KERNEL))} or newer"
    if not host.version and host.free_bytes < LEAST_FREE_BYTES:
        yield f"only {host.free_bytes >> 20} MiB are free in /usr or /var; it needs {LEAST_FREE_BYTES >> 20} MiB"
    if 0 < host.memory_bytes < LEAST_MEMORY_BYTES:
        yield f"it has only {host.memory_bytes >> 20} MiB of memory; it needs {LEAST_MEMORY_BYTES >> 20} MiB"
    if "ubuntu" in host.family and not host.has_universe:
        yield "apt lacks Ubuntu's component universe, which has crun and buildah; run `add-apt-repository universe` there"


def _first_numbers(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in re.findall(r"\d+", version)[:2])


def _of_newcomer(host: Facts, wish: Wish, swarm: JoinedSwarm) -> Iterator[str]:  # noqa: C901
    if abs(host.clock_ahead) > MAX_CLOCK_ERROR:
        direction = "ahead of" if host.clock_ahead > 0 else "behind"
        yield f"its clock is {abs(host.clock_ahead):.0f} s {direction} this machine's; synchronise both clocks"
    ports = [f"{port}/tcp" for port in (ENROLMENT_PORT, CLUSTER_PORT, AGENT_PORT)]
    ports += [f"{port}/udp" for port in WIREGUARD_PORTS if swarm.encrypted or swarm.has_mesh]
    for port in (*ports, f"{swarm.data_path_port or VXLAN_PORT}/udp"):
        if port in host.ports:
            yield f"{host.ports[port]} uses port {port}, which the swarm needs; free the port"
    for node in swarm.nodes:
        if node.description.hostname == host.hostname:
            yield f"a node has its host name {host.hostname}; rename the host, or use `swarmctl node replace`"
    is_translated = not wish.behind_nat and translated_address(host, wish.advertise_addr)
    if is_translated and own_address(host, wish.listen_addr):
        yield f"{wish.advertise_addr} is on no interface, so it must listen at all addresses; leave out listen-addr"
    for wanted in ("" if is_translated else wish.advertise_addr, wish.listen_addr, wish.data_path_addr):
        if wanted not in ("", "0.0.0.0", "::") and not own_address(host, wanted):
            own = ", ".join(f"{address.ip} ({address.interface})" for address in host.addresses) or "none"
            yield f"it has no address or interface {wanted}; it has {own}"
    if wish.behind_nat and not swarm.encrypted:
        yield "a host behind NAT needs an encrypted swarm; give --encrypted to `swarmctl swarm init` or `swarm update`"
    if wish.behind_nat and swarm.firewall and not wish.outer_addr:
        yield (
            "the managers' firewalls must admit its router while it joins; "
            f"name the router's public address as in {wish.destination},outer-addr=IP"
        )


def own_address(host: Facts, wanted: str) -> str:
    """The host's address that `wanted` names, as an IP address or an interface. Empty if it has none."""
    if wanted.count(":") == 1 or "]:" in wanted:
        wanted = wanted.removesuffix(f":{ENROLMENT_PORT}")
    with contextlib.suppress(ValueError):  # an interface
        wanted = str(ipaddress.ip_address(wanted.strip("[]")))
    return next((str(one.ip) for one in host.addresses if wanted in (str(one.ip), one.interface)), "")


def translated_address(host: Facts, wanted: str) -> str:
    """The IP address in `wanted`, if it can be the host's public address behind 1:1 NAT. Otherwise empty."""
    try:
        ip = ipaddress.IPv4Address(wanted.removesuffix(f":{ENROLMENT_PORT}"))
    except ValueError:
        return ""
    uplinks = [one.ip for one in host.addresses if one.default and one.ip.version == 4]
    is_near = any(ip in network for one in host.addresses for network in one.networks)
    return str(ip) if is_public(ip) and not is_near and uplinks and not uplinks[0].is_global else ""


def advertised_address(host: Facts, wanted: str) -> str:
    """Like `own_address`, but it may also be the public address behind 1:1 NAT."""
    return own_address(host, wanted) or translated_address(host, wanted)

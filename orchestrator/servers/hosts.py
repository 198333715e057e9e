"""Reads the facts about a server, and installs the package on it. A bare server may have no Python, so both use `sh`."""

import json
import re
import secrets
import shlex
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_interface, ip_network
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import RUN_DIRECTORY, STATE_DIRECTORY
from swarm.identity.keys import is_signed_by_holder
from swarm.identity.peers import peer_from_certificate
from swarm.network.subnets import SHORTEST_ROUTE

from orchestrator.servers.installation import layout
from orchestrator.servers.package import describe
from orchestrator.servers.package.target import PackageTarget
from orchestrator.servers.remote import Server

SWARMCTL = f"swarmctl --host unix://{RUN_DIRECTORY}"  # on a server: calls that server itself
LOCK_TIMEOUT = 900  # seconds to wait for another apt; the first unattended upgrade of a new server takes minutes
INSTALL_TIMEOUT = LOCK_TIMEOUT + 1800.0

# Prints lines of a key and a value. A command that fails leaves its key out.
_FACTS = f"""
set +e
fact() {{ key=$1; shift; "$@" 2>/dev/null | sed "s/^/$key /"; echo; }}
fact time date +%s
fact system sh -c '. /etc/os-release && echo "$ID $VERSION_ID" || uname -s'
fact name sh -c '. /etc/os-release && echo "$PRETTY_NAME"'
fact family sh -c '. /etc/os-release && echo "$ID $ID_LIKE"'
fact cloud-init timeout 30 cloud-init status
fact hostname uname -n
fact kernel uname -r
fact machine cat /proc/sys/kernel/random/boot_id
fact machine readlink /proc/self/ns/net
fact architecture dpkg --print-architecture
fact glibc getconf GNU_LIBC_VERSION
fact systemd ls -d /run/systemd/system
fact users cat /proc/self/uid_map
fact memory grep MemTotal /proc/meminfo
fact component apt-get indextargets --no-release-info --format '$(COMPONENT)'
fact available apt-cache pkgnames netavark
fact disk df -Pk /usr /var/lib /var/tmp
fact port ss -Hlntup
fact address ip -o address show up scope global
fact route ip -o -4 route show
fact any-route ip -o -4 route show table all type unicast
fact host-key cut -d ' ' -f 2 /etc/ssh/ssh_host_ed25519_key.pub
fact route6 ip -o -6 route show
fact groups id -Gn "$login"
fact package dpkg-query -W -f '${{db:Status-Status}} ${{Version}}' swarmctl
fact program swarmctl --version
fact record ls {STATE_DIRECTORY}/node.json
fact info {SWARMCTL} info --format json
"""

# apt writes to a file, so that it continues if the connection breaks. Its own timeout covers only the lock of dpkg.
_INSTALL = f"""
trap 'rm -r "${{package%/*}}"' EXIT
log=${{package%/*}}/log
end=$(($(date +%s) + {LOCK_TIMEOUT}))
export DEBIAN_FRONTEND=noninteractive
patiently() {{
    until "$@" >"$log" 2>&1 </dev/null; do
        grep -Eq 'Could not get lock|lock.* by another process' "$log" && [ "$(date +%s)" -lt $end ] || return 1
        sleep 1
    done
}}
[ -z "$(ls /var/lib/dpkg/updates)" ] || patiently dpkg --force-confold --configure -a || true
patiently apt-get update || true  # the old lists may do
patiently apt-get install --yes --no-remove --no-install-recommends --allow-downgrades \\
    -o Dpkg::Options::=--force-confold "$package" || {{ cat "$log"; exit 1; }}
"""

# Signs its input with the node's key. The signature is the first line, and the certificate follows.
_PROOF = f"""
cd {STATE_DIRECTORY}/certificates
openssl dgst -sha256 -hex -sign node.key
cat node.pem
"""

_ALL_USERS = ["0", "0", "4294967295"]  # uid_map outside a user namespace

IpAddress = IPv4Address | IPv6Address


@dataclass(frozen=True)
class Address:
    """An IP address of a host."""

    ip: IpAddress
    interface: str  # empty for the public address behind 1:1 NAT
    networks: tuple[IPv4Network | IPv6Network, ...]  # its subnet, and those with a route through its interface
    default: bool = False  # its interface has the default route
    leased: bool = False  # from DHCP, or from a router's advertisement


@dataclass(frozen=True)
class Facts:
    """What a server says about itself. A text is empty if the server has no such thing."""

    hostname: str
    machine: str  # differs between any two running hosts, also between clones
    system: str  # "debian 12"
    kernel: str
    architecture: str  # in dpkg's words
    systemd: bool
    free_bytes: int
    clock_ahead: float  # seconds by which its clock differs at least from this machine's
    ports: Mapping[str, str]  # the listening programs, by "2377/tcp"
    addresses: Sequence[Address]
    groups: Sequence[str]  # of the user who logs in
    system_name: str = ""  # "Debian GNU/Linux 12 (bookworm)"
    glibc: str = ""  # "2.36"
    family: Sequence[str] = ()  # its distribution, and those that it derives from
    memory_bytes: int = 0  # 0 if unknown
    user_namespace: bool = False  # its root is not the kernel's
    has_universe: bool = False  # apt has that component of Ubuntu, or another source of our dependencies
    cloud_init_runs: bool = False
    networks: Sequence[IPv4Network] = ()  # that it has or routes to, without overlays
    host_key: str = ""  # the public Ed25519 key of its sshd
    login_address: str = ""  # the IPv4 address at which this machine reaches it
    package: str = ""  # the version of the package, if it is completely installed
    program: str = ""  # the version of `swarmctl`, however it was installed
    has_record: bool = False  # of a membership; it is also known while swarmd is stopped
    # From the running swarmd:
    version: str = ""
    state: str = ""  # inactive, pending, active or error
    message: str = ""
    node_id: str = ""
    cluster_id: str = ""
    role: str = ""  # manager or worker
    address: str = ""

    @property
    def target(self) -> PackageTarget:
        return PackageTarget(self.architecture)


def facts(server: Server) -> Facts:
    """Reads the facts of a server, and changes nothing. Raises the errors of `Server.run`."""
    asked = time.time()
    text = server.run(f"login={shlex.quote(server.user)}{_FACTS}", timeout=120.0).out
    return parse_facts(text, asked, time.time())


def require_node(server: Server, node_id: str, ca_pem: bytes) -> None:
    """Raises FailedPrecondition unless the server has that node's key. A host can report any id."""
    challenge = secrets.token_hex().encode()
    result = server.run(_PROOF, stdin=challenge, check=False)
    first, _, certificate = result.out.encode().partition(b"\n")
    signature = bytes.fromhex(found[1].decode()) if (found := re.search(rb"= ((?:[\da-f]{2})+)$", first)) else b""
    if is_signed_by_holder(challenge, signature, certificate, ca_pem):
        peer = peer_from_certificate(certificate)
        if peer.is_node and peer.name == node_id:
            return
    why = result.reason if result.code else "it lacks a key of that node from the swarm's current CA"
    raise FailedPrecondition(f"it says that it is node {node_id!r}, but cannot prove that: {why}")


def parse_facts(text: str, asked: float, answered: float) -> Facts:
    """Parses the facts that a server has printed about itself.

    `asked` and `answered` are this machine's times before and after the server printed `text`."""
    lines: dict[str, list[str]] = defaultdict(list)
    for line in text.splitlines():
        key, _, value = line.partition(" ")
        lines[key].append(value)

    def one(key: str) -> str:
        return " ".join(lines[key]).strip()

    clock = int(one("time") or asked)
    node = _node(one("info"))
    return Facts(
        hostname=one("hostname"),
        machine=one("machine"),
        system=one("system"),
        kernel=one("kernel"),
        architecture=one("architecture"),
        systemd=bool(one("systemd")),
        free_bytes=min((int(free) * 1024 for free in re.findall(r"(\d+) +\d+% ", one("disk"))), default=0),
        clock_ahead=clock - min(max(clock, asked), answered),
        ports=_ports(lines["port"]),
        addresses=[
            *_addresses("inet", lines["address"], lines["route"]),
            *_addresses("inet6", lines["address"], lines["route6"]),
        ],
        groups=one("groups").split(),
        system_name=one("name") or one("system"),
        glibc=one("glibc").removeprefix("glibc "),
        family=one("family").split(),
        memory_bytes=int(re.sub(r"\D", "", one("memory")) or 0) * 1024,
        user_namespace=one("users").split() not in ([], _ALL_USERS),
        has_universe="universe" in lines["component"] or "netavark" in lines["available"],
        cloud_init_runs="status: running" in lines["cloud-init"],
        networks=_networks(lines["any-route"]),
        host_key=one("host-key"),
        package=one("package").removeprefix("installed ") if one("package").startswith("installed ") else "",
        program=one("program").rpartition(" ")[2],
        has_record=bool(one("record")),
        **{key: node.get(key) or "" for key in ("version", "state", "message", "node_id", "cluster_id", "address")},
        role=(node.get("role") or "") if node.get("node_id") else "",
    )


def _node(info: str) -> Any:
    try:
        return json.loads(info)["nodes"][0]
    except ValueError, LookupError:
        return {}


def _ports(lines: Sequence[str]) -> dict[str, str]:
    found = (re.match(r'(tcp|udp) +\S+ +\d+ +\d+ +\S+:(\d+) (?:.*?"(.*?)")?', line) for line in lines)
    return {f"{one[2]}/{one[1]}": one[3] or "the kernel" for one in found if one}


def _addresses(family: str, lines: Sequence[str], routes: Sequence[str]) -> list[Address]:
    targets = defaultdict(list)
    for route in routes:
        if found := re.match(r"(default|[\da-f:./]+) .*?\bdev (\S+)", route):
            targets[found[2]].append(found[1])
    addresses = []
    for line in lines:
        found = re.match(rf"\d+: (\S+) +{family} ([\da-f:./]+)", line)
        if found and not {"temporary", "deprecated", "dadfailed"} & set(line.split()):
            name, own = found[1], ip_interface(found[2])
            routed = (ip_network(target) for target in targets[name] if target != "default")
            networks = dict.fromkeys(network for network in (own.network, *routed) if own.ip in network)
            addresses.append(
                Address(own.ip, name, tuple(networks), "default" in targets[name], "dynamic" in line.split())
            )
    return addresses


def _networks(routes: Sequence[str]) -> list[IPv4Network]:
    foreign = (route for route in routes if not re.search(r" dev sw([\da-f]{4,}|mesh)\b", route))
    found = {IPv4Network(target[1]) for route in foreign if (target := re.match(r"([\d./]+) ", route))}
    return sorted(network for network in found if network.prefixlen >= SHORTEST_ROUTE)


def install(server: Server, package: Path) -> None:
    """Installs the package and its dependencies, and restarts swarmd in that version. Raises the errors of `Server.run`."""
    if facts(server).package == describe(package).version:  # apt would do nothing, but another version may be current
        server.run(layout.INSTALL_PACKAGED, timeout=INSTALL_TIMEOUT)
        return
    script = f"package={shlex.quote(server.upload(package))}{_INSTALL}"
    result = server.run(script, timeout=INSTALL_TIMEOUT, check=False)
    if result.code:
        ours = re.findall(r"^Error: ((?:.+\n)+?)dpkg: error", result.out, re.MULTILINE)  # from the package's scripts
        reasons = ours[:1] or re.findall(r"^(?:E: |Error: |dpkg: error|.*Depends: ).*", result.out, re.MULTILINE)
        said = "; ".join(" ".join(reason.split()) for reason in reasons[:3]) or result.reason
        raise FailedPrecondition(f"apt cannot install the package: {said}")

"""Names and numbers of our kernel objects. They are the same on every host and after every start.

We recognise our interfaces by their alias: never change or remove one that is not `ours`. Standalone containers and their
networks have an alias and a table of their own. So leaving a swarm does not touch them.
"""

import functools
import hashlib
from pathlib import Path

from swarm.basics.names import MARK_PREFIX, NFT_TABLE
from swarm.network.mesh import WIREGUARD_OVERHEAD

from agent.host.layout import ContainerOwner

ALIAS = "swarm:"
STANDALONE_ALIAS = "swarm-local:"
BRIDGE_PREFIX = "sw"
STANDALONE_BRIDGE_PREFIX = "swl"
BUILD_BRIDGE_PREFIX = "swbuild"
MESH_LINK = "swmesh"  # leads from the host to the namespace of the mesh
MESH_ALIAS = f"{ALIAS}mesh"
TABLE = NFT_TABLE  # nftables, in the host's and in the containers' namespaces
STANDALONE_TABLE = "swarm_local"  # in the host's namespace
FORWARDING_TABLE = "swarm_forwarding"  # the same
FIREWALL_TABLE = "swarm_firewall"  # the same
VRRP_TABLE = "swarm_vrrp"  # the same
UNTRACKED_TABLE = "swarm_untracked"  # the same
HANDOVER_TABLE = "swarm_handover"  # the same
BUILD_TABLE_PREFIX = "swarm_build_"  # the same
LEGACY_TABLES = Path("/proc/net/ip_tables_names")  # lists those of iptables-legacy, which nftables does not see
COPY_SUFFIX = "_expected"  # of the copy with which a table is compared

VXLAN_OVERHEAD = 50  # bytes: IPv4 20, UDP 8, VXLAN 8, inner Ethernet 14 (the outer one does not count)
MINIMUM_MTU = 576
DEFAULT_MTU = 1500

INGRESS_ROUTES = 5353  # routing table inside a container, for replies from published ports
INGRESS_RULE_PRIORITY = 100
OUTSIDE_ROUTES = 5354  # routing table of the host, for replies to outside clients with addresses of overlays
OUTSIDE_RULE_PRIORITY = 32765  # just before the main table, so that the rules of other programs come first
OUTSIDE_MARK = 0x54000000  # of these connections; firewalls would let MARK_PREFIX pass
REMOVAL_GROUP = 0x53574D00  # interface group that the kernel deletes in one step
ROUTE_PROTOCOL = 0x53  # marks our routes: the unreachable ones, and that to the host's public address behind 1:1 NAT
VRRP = 112  # the IP protocol in which keepalived elects the holder of floating addresses
MAX_ZONE = 65535


def bridge_name(vni: int) -> str:
    return f"{BRIDGE_PREFIX}{vni:x}"


def tunnel_name(vni: int) -> str:
    return f"sx{vni:x}"


def vni_of(name: str) -> int | None:
    """The VNI of our bridge or tunnel device with this name; None if the name is not one of ours."""
    try:
        vni = int(name[2:], 16)
    except ValueError:
        return None
    return vni if name in (bridge_name(vni), tunnel_name(vni)) else None


def port_name(task_id: str, network_id: str) -> str:
    """The name of the host's end of a container's interface."""
    return "sv" + hashlib.sha256(f"{task_id}/{network_id}".encode()).hexdigest()[:12]


def overlay_alias(network_id: str) -> str:
    return f"{ALIAS}network {network_id}"


def standalone_bridge_name(network_id: str) -> str:
    return f"{STANDALONE_BRIDGE_PREFIX}{network_id[:12]}"


def standalone_network_alias(network_id: str) -> str:
    return f"{STANDALONE_ALIAS}network {network_id}"


def subject(container_id: str, owner: ContainerOwner) -> str:
    """What messages call the container."""
    return f"task {container_id}" if owner is ContainerOwner.TASK else f"container {container_id[:12]}"


def port_alias(container_id: str, owner: ContainerOwner) -> str:
    return (
        f"{ALIAS}task {container_id}" if owner is ContainerOwner.TASK else f"{STANDALONE_ALIAS}container {container_id}"
    )


def is_port(alias: str) -> bool:
    """Whether this is the alias of a container's interface."""
    return alias.startswith((f"{ALIAS}task ", f"{STANDALONE_ALIAS}container "))


def belongs_to_swarm(alias: str) -> bool:
    """Whether the interface belongs to a task or a network of the swarm. Others belong to builds and standalone containers."""
    return alias.startswith((overlay_alias(""), f"{ALIAS}task "))


def ours(alias: str) -> bool:
    """Whether the interface with this alias is one of ours."""
    return alias.startswith((ALIAS, STANDALONE_ALIAS))


def node_mark(number: int) -> int:
    return MARK_PREFIX | number


def node_zone(number: int) -> int:
    """The conntrack zone of connections that arrived through that node. Zone 0 holds all others."""
    return (number - 1) % MAX_ZONE + 1


@functools.lru_cache(maxsize=4096)  # called at every change of any service
def rotation(name: str) -> int:
    """A number derived from the name. It makes load balancers start with different backends."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:4], "big")


def mesh_namespace(run_dir: Path) -> Path:
    return run_dir / "mesh"


def mesh_mtu(path_mtu: int) -> int:
    """The MTU inside WireGuard. `path_mtu`: of the paths between the hosts, 0 if unknown."""
    return (path_mtu or DEFAULT_MTU) - WIREGUARD_OVERHEAD


def tunnel_mtu(underlay: int) -> int:
    """The MTU inside the overlay. `underlay`: MTU of the interface that carries the tunnels, 0 if unknown."""
    return max(MINIMUM_MTU, (underlay or DEFAULT_MTU) - VXLAN_OVERHEAD)

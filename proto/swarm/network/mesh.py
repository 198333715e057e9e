"""The rules of the mesh that managers and agents share: its addresses, its MTU and the steps of a key rotation.

The mesh is the WireGuard tunnels between all nodes. The VXLAN packets of encrypted networks travel inside it.

Two WireGuard devices take turns. A device has one private key, and replacing it loses packets until each peer knows the new
one. The price is a second UDP port.

The mesh has IPv4 addresses: IPv6 would cost 20 bytes of each packet, and some hosts turn it off.
"""

import enum
import ipaddress
from functools import lru_cache

from swarm.basics.names import WIREGUARD_PORTS
from swarm.v1.types_pb2 import NetworkSpec

MESH_KEY = "mesh"  # of the `Mesh` among a node's assignments
ENCRYPTED_OPTION = "encrypted"  # of a network, as in Docker: `--opt encrypted`
KEY_ROTATION = 12 * 3600.0  # seconds between two rotations, as in Docker
SHORTEST_KEY_ROTATION = 60.0
WIREGUARD_OVERHEAD = 80  # bytes: IPv6 40, UDP 8, WireGuard 32
SMALLEST_PATH_MTU = 1280

# Reserved addresses, which no network of a user has. The last three bytes of each are the node's number.
HOSTS = "240.0.0.0/8"  # of the hosts, for calls to and from nodes behind NAT
TUNNELS = "241.0.0.0/8"  # the ends of the VXLAN tunnels


class MeshPhase(enum.IntEnum):
    """The phases of a rotation of the mesh's keys.

    `Mesh.step` passes these for each generation of keys. It rises when all live nodes have applied it."""

    STEADY = 0  # nodes have one key
    CREATE = 1  # they create the next key and report it
    LEARN = 2  # they know each other's next keys
    SWITCH = 3  # they send with the next key; the step after this deletes the old one


def phase_of(step: int) -> MeshPhase:
    return MeshPhase(step % len(MeshPhase))


def held_generations(step: int) -> tuple[int, ...]:
    """The generations of the keys that a node has at this step."""
    generation = step // len(MeshPhase)
    return (generation,) if phase_of(step) is MeshPhase.STEADY else (generation, generation + 1)


def sending_generation(step: int) -> int:
    """The generation of the key with which a node sends at this step."""
    return (step + 1) // len(MeshPhase)


def slot_of(generation: int) -> int:
    """Which of a node's two WireGuard devices has the keys of this generation."""
    return generation % len(WIREGUARD_PORTS)


def port_of(generation: int) -> int:
    """The UDP port of that device."""
    return WIREGUARD_PORTS[slot_of(generation)]


@lru_cache(maxsize=2048)  # a node behind NAT needs those of all others behind NAT each second
def address_in(subnet: str, node_number: int) -> str:
    """A node's address in a subnet of the mesh, such as `HOSTS`."""
    return str(ipaddress.IPv4Address(subnet.partition("/")[0]) + node_number)


def is_mesh_address(address: str) -> bool:
    """Whether this IP address is one of the mesh. Only nodes behind NAT have one as their address."""
    return any(address.startswith(subnet.partition("0.0.0/8")[0]) for subnet in (HOSTS, TUNNELS))


def agent_host(address: str, node_number: int, *, from_behind_nat: bool) -> str:
    """The address of a node's agent. Callers behind NAT use the mesh, because firewalls do not know their addresses."""
    return address_in(HOSTS, node_number) if from_behind_nat else address


def asks_for_encryption(spec: NetworkSpec) -> bool:
    """Whether the network has the option `encrypted`. It needs no value."""
    return spec.options.get(ENCRYPTED_OPTION, "false").lower() not in ("false", "0")

"""The addresses of nodes, as the sets of our table need them. Pure."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain, islice

from swarm.network.mesh import is_mesh_address
from swarm.v1.dispatcher_pb2 import NodePeer

from agent.network.incremental import Incremental, ShardedDict, changed_keys

_KINDS = ("ip", "ip6", "mesh")


@dataclass(frozen=True)
class Addresses:
    """Addresses of nodes, sorted into IPv4, IPv6 and those of the mesh. Each kind has the form of `ElementSet.elements`."""

    ip: Mapping[str, str] = field(default_factory=dict)
    ip6: Mapping[str, str] = field(default_factory=dict)
    mesh: Mapping[str, str] = field(default_factory=dict)  # of nodes behind NAT

    @classmethod
    def of(cls, *addresses: str) -> Addresses:
        return cls().changed(added=addresses)

    def changed(self, *, added: Iterable[str] = (), removed: Iterable[str] = ()) -> Addresses:
        kinds = {kind: ShardedDict(getattr(self, kind)) for kind in _KINDS}
        for address in added:
            kinds[_kind_of(address)][address] = ""
        for address in removed:
            kinds[_kind_of(address)].pop(address, None)
        return Addresses(**kinds)

    def some(self, count: int) -> list[str]:
        """Up to `count` of the addresses outside the mesh.

        The choice is arbitrary, because sorting all would slow each join."""
        return sorted(islice(chain(self.ip, self.ip6), count))

    def missing_from(self, other: Addresses) -> Iterator[str]:
        for kind in _KINDS:
            theirs = getattr(other, kind)
            yield from (address for address in changed_keys(getattr(self, kind), theirs) if address not in theirs)


class PeerAddresses:
    """A function that collects one address of each node. An empty one is left out."""

    def __init__(self, address_of: Callable[[NodePeer], str]) -> None:
        def element(peer: NodePeer, kind: str) -> dict[str, str]:
            address = address_of(peer)
            return {address: ""} if address and _kind_of(address) == kind else {}

        self._kinds = {kind: Incremental(element) for kind in _KINDS}

    def __call__(self, peers: Mapping[str, NodePeer]) -> Addresses:
        return Addresses(**{kind: elements(peers, kind) for kind, elements in self._kinds.items()})


def _kind_of(address: str) -> str:
    return "ip6" if ":" in address else "mesh" if is_mesh_address(address) else "ip"

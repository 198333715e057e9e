"""The nftables tables inside a container's namespace: virtual IPs, DNS redirection, and replies from published ports.

Pure: turns a view and a wiring into `NftTable`s.

Virtual IPs: the output hook sends each new connection to one of the service's serving tasks, round-robin, and conntrack
keeps it there. A packet that is still addressed to a virtual IP after that has no backend and is rejected at once. The
prerouting and forward hooks do the same for packets that the container routes, as a VPN gateway does.
Each mapped port of a virtual IP has a rule of its own.

After a new rule, the kernel validates all chains of the table, and every container on the network pays for that. So only a
virtual IP with several backends or mapped ports has a chain. The others are elements of one map.

Published ports: a packet arrives with the client's own address, from the bridge of the node that the client connected
to. The packet's source MAC identifies that node and sets the connection's mark. Replies carry the mark, which routes
them out of the ingress interface. There the egress hook addresses them to the node's bridge.

Each node has a conntrack zone, because the same client address and port may arrive through two nodes at once. The nat
chain on input lets conntrack distinguish the replies. The destination becomes the container's first address, because UDP
servers answer from it and some programs listen only there.

Only hosts open connections on the ingress network. A task with a raw socket can bypass its own table, so the receiver also
drops those that come from another MAC than a bridge's, or from a task's address.

If the interface of an overlay is gone or down, its packets would take the default route. They are dropped there. The host
cannot do that: it has no route to an internal network, and other containers may call a real network with the same addresses.
"""

import ipaddress
import itertools
import socket
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache

from swarm.basics import names
from swarm.basics.names import MARK_MASK, MARK_PREFIX
from swarm.specs.networking.ports import PortKey, mapping_key
from swarm.v1.dispatcher_pb2 import NodePeer

from agent.network.container import calls
from agent.network.dns.protocol import RESOLVER_ADDRESS, RESOLVER_PORT
from agent.network.incremental import Incremental, changed_keys
from agent.network.kernel import nft_messages
from agent.network.kernel.ruleset import MISSED, Chain, Dnat, ElementSet, NftTable, balanced
from agent.network.layout import TABLE, node_mark, node_zone, rotation
from agent.network.view import NetworkView
from agent.network.wiring import Interface, Wiring

type Backends = Mapping[str, tuple[str, ...]]  # virtual IP → addresses of the serving tasks
type Mappings = Mapping[str, Mapping[PortKey, int]]  # virtual IP → the tasks' port for each mapped one
type _Entries = tuple[tuple[str, Dnat | None], ...]  # the argument of `_balancers`, hashable

BLOCK = 32  # node numbers; the containers of a larger swarm know whole blocks
_BALANCING = ("ip daddr vmap @vips", "dnat to ip daddr map @sole_backends", f"ip daddr @served {MISSED}")


@dataclass(frozen=True)
class Rules:
    """All that the tables of one container follow from."""

    wiring: Wiring
    virtual_ips: Mapping[str, Backends]  # by network
    macs: Mapping[int, str]
    mappings: Mappings

    def tables(self) -> tuple[NftTable, ...]:
        return task_tables(self.wiring, self.virtual_ips, self.macs, self.mappings)

    def backends(self) -> Backends:
        return _backends(self.wiring, self.virtual_ips)

    def differs_only_in_backends(self, other: Rules) -> bool:
        """Whether `rebalancing` can make the change. It knows no mapped ports."""
        same_nodes = self.macs is other.macs or self.wiring.ingress is None or self.macs == other.macs
        return same_nodes and self.wiring is other.wiring and self._mapped() == other._mapped()

    def _mapped(self) -> Mapping[str, object]:
        backends = self.backends() if self.mappings else {}
        return {address: (ports, backends[address]) for address, ports in self.mappings.items() if address in backends}


class BackendChanges:
    """Finds the virtual IPs that differ between two `Rules` of a container.

    The containers of a network share its `Backends`, so this compares each pair once. Use one instance for one view."""

    def __init__(self) -> None:
        # By the ids of a pair. The entry keeps the pair alive, so that no other object gets these ids.
        self._compared: dict[tuple[int, int], tuple[list[str], object]] = {}

    def __call__(self, old: Rules, new: Rules) -> tuple[Backends, Backends]:
        """The backends of these virtual IPs, before and after. Both rules must have the same wiring."""
        befores, afters = (_networks(rules.wiring, rules.virtual_ips) for rules in (old, new))
        changed = [address for pair in zip(befores, afters, strict=True) for address in self._changed(*pair)]
        before, after = (
            {address: network[address] for network in networks for address in changed if address in network}
            for networks in (befores, afters)
        )
        return before, after

    def _changed(self, old: Backends, new: Backends) -> list[str]:
        key = id(old), id(new)
        if key not in self._compared:
            self._compared[key] = list(changed_keys(old, new)), (old, new)
        return self._compared[key][0]


def _dnat(backends: tuple[str, ...], start: int) -> Dnat | None:
    return balanced(backends, start) if backends else None


def _balancers(virtual_ips: Mapping[str, Dnat | None], mappings: Mappings | None = None) -> NftTable:
    """The part of a container's table that implements these virtual IPs. None stands for one without backends."""
    served = {address: dnat for address, dnat in virtual_ips.items() if dnat is not None}
    chains, verdicts, sole_backends = {}, {}, {}
    for address, dnat in served.items():
        mapped = [
            f"{protocol} dport {port} {statement}"
            for (protocol, port), target in (mappings or {}).get(address, {}).items()
            for statement in (f"{dnat} : {target}", MISSED)
        ]
        if mapped or len(dnat.backends) > 1:
            name = f"vip_{socket.inet_aton(address).hex()}"
            chains[name], verdicts[address] = Chain((*mapped, dnat)), f"jump {name}"
        else:
            sole_backends[address] = dnat.backends[0]
    sets = {
        "vips": ElementSet("map", "ipv4_addr : verdict", verdicts),
        "sole_backends": ElementSet("map", "ipv4_addr : ipv4_addr", sole_backends),
        "served": ElementSet("set", "ipv4_addr", dict.fromkeys(served, "")),
        "addresses": ElementSet("set", "ipv4_addr", dict.fromkeys(virtual_ips, "")),
    }
    return NftTable("ip", TABLE, sets, chains)


def rebalancing(old: Backends, new: Backends, start: int) -> bytes:
    """The netlink transaction that turns `old` into `new`; empty if they are equal. `start`: see `balanced`."""

    def entries(virtual_ips: Backends, address: str) -> _Entries:
        return ((address, _dnat(virtual_ips[address], start)),) if address in virtual_ips else ()

    changed = sorted({address for address, _ in old.items() ^ new.items()})
    return nft_messages.transaction(_change(one, entries(old, one), entries(new, one)) for one in changed)


@lru_cache(maxsize=64)  # the containers of a host get the same changes
def _change(address: str, old: _Entries, new: _Entries) -> bytes:
    map_id = int.from_bytes(socket.inet_aton(address), "big")
    return nft_messages.difference(_balancers(dict(old)), _balancers(dict(new)), map_id)


def _networks(wiring: Wiring, virtual_ips: Mapping[str, Backends]) -> list[Backends]:
    return [virtual_ips.get(one.network_id, {}) for one in wiring.interfaces if not one.ingress]


def _backends(wiring: Wiring, virtual_ips: Mapping[str, Backends]) -> Backends:
    found: dict[str, tuple[str, ...]] = {}
    for network in _networks(wiring, virtual_ips):
        found.update(network)
    return found


def balancing(view: NetworkView) -> dict[str, Backends]:
    """The virtual IPs of each network, by network id. All containers on a network share them."""
    found: dict[str, Backends] = {}
    for overlay in view.overlays:
        backends = overlay.backends()
        found[overlay.network.id] = {
            service.virtual_ip: tuple(sorted(backends.get(service.service_id, ())))
            for service in overlay.services
            if service.virtual_ip
        }
    return found


def port_mappings(view: NetworkView) -> Mappings:
    return {
        service.virtual_ip: {mapping_key(each): each.target_port for each in service.port_mappings}
        for overlay in view.overlays
        for service in overlay.services
        if service.port_mappings
    }


def withdrawn(old: Mapping[str, Backends], new: Mapping[str, Backends]) -> dict[str, set[str]]:
    """Returns, by network, the backends that no virtual IP uses any more."""
    found = {}
    for network_id, services in old.items():
        before = _all_backends(services.values())
        gone = before - _all_backends(new.get(network_id, {}).values())
        if gone:
            found[network_id] = gone
    return found


def _all_backends(backends: Iterable[tuple[str, ...]]) -> set[str]:
    return {address for addresses in backends for address in addresses}


class BridgeMacs:
    """A function that returns the bridge MAC of every node, including this one, by node number.

    A new MAC rewrites the tables of all containers. So in a large swarm they also get the numbers that come next, up to a
    quarter of the swarm's size.
    """

    def __init__(self) -> None:
        self._blocks = Incremental[NodePeer, int, bool](lambda peer: {peer.number // BLOCK: True})

    def __call__(self, view: NetworkView) -> Mapping[int, str]:
        if len(view.peers) < BLOCK:
            return _macs(frozenset({view.node_number, *(peer.number for peer in view.peers.values())}), 1)
        blocks = {view.node_number // BLOCK, *self._blocks(view.peers)}
        step = 1 << (len(blocks) // 8).bit_length()
        last = max(blocks)
        return _macs(frozenset({*blocks, *range(last, last - last % step + step)}), BLOCK)


@lru_cache(maxsize=1)
def _macs(blocks: frozenset[int], size: int) -> Mapping[int, str]:
    numbers = (block * size + offset for block in sorted(blocks) for offset in range(size))
    return {number: names.bridge_mac(number) for number in numbers if number}


def task_tables(
    wiring: Wiring, virtual_ips: Mapping[str, Backends], macs: Mapping[int, str], mappings: Mappings | None = None
) -> tuple[NftTable, ...]:
    """All tables of one container's namespace."""
    start = rotation(wiring.task_id)
    balancers = _balancers(
        {address: _dnat(backends, start) for address, backends in _backends(wiring, virtual_ips).items()}, mappings
    )
    chains = {**balancers.chains, **calls.CHAINS}
    chains["output_nat"] = Chain(
        (
            *(
                f"ip daddr {RESOLVER_ADDRESS} {protocol} dport 53 dnat to {RESOLVER_ADDRESS}:{RESOLVER_PORT}"
                for protocol in ("udp", "tcp")
            ),
            *_BALANCING,
        ),
        "type nat hook output priority -100; policy accept;",
    )
    refusals = ["ip daddr @addresses meta l4proto tcp reject with tcp reset", "ip daddr @addresses reject"]
    chains["forward_nat"] = Chain(_BALANCING, "type nat hook prerouting priority -100; policy accept;")
    chains["forward_filter"] = Chain(tuple(refusals), "type filter hook forward priority 0; policy accept;")
    ingress = wiring.ingress
    if ingress is not None:
        refusals.append(f'oifname "{ingress.name}" ct direction original ct state new reject')
        chains |= _ingress_chains(ingress, wiring.primary, macs)
    chains["output_filter"] = Chain(tuple(refusals), "type filter hook output priority 0; policy accept;")
    if strays := tuple(_stray_rules(wiring)):
        chains["strays"] = Chain(strays, "type filter hook postrouting priority 0; policy accept;")
    table = replace(balancers, sets={**balancers.sets, **calls.SETS}, chains=chains)
    return (table,) if ingress is None else (table, _egress_table(ingress, macs))


def _stray_rules(wiring: Wiring) -> Iterator[str]:
    """Rules that drop an overlay's packets on the other interfaces that lead outside."""
    subnets = {one: ipaddress.IPv4Interface(one.cidr).network for one in wiring.interfaces}
    for overlay, way_out in itertools.permutations(wiring.interfaces, 2):
        if overlay.vni and way_out.gateway and not way_out.ingress and not subnets[overlay].overlaps(subnets[way_out]):
            yield f'oifname "{way_out.name}" ip daddr {subnets[overlay]} drop'


def _ingress_chains(ingress: Interface, primary: Interface | None, macs: Mapping[int, str]) -> dict[str, Chain]:
    zones = ", ".join(f"{mac} : {node_zone(number)}" for number, mac in macs.items())
    marks = ", ".join(f"{mac} : {node_mark(number):#x}" for number, mac in macs.items())
    arriving = f'iifname "{ingress.name}"'
    subnet = ipaddress.IPv4Interface(ingress.cidr).network
    chains = {
        "arrival_zone": Chain(
            (f"{arriving} ct original zone set ether saddr map {{ {zones} }}",),
            "type filter hook prerouting priority -300; policy accept;",
        ),
        "arrival_mark": Chain(
            (
                f"{arriving} ct state new ct mark set ether saddr map {{ {marks} }}",
                f"{arriving} ct state new ct mark and {MARK_MASK:#x} != {MARK_PREFIX:#x} drop",
                f"{arriving} ct state new ip saddr {subnet} ip saddr != {ingress.gateway or subnet.network_address} drop",
            ),
            "type filter hook prerouting priority -150; policy accept;",
        ),
        "input_nat": Chain((), "type nat hook input priority 100; policy accept;"),
        "reply_mark": Chain(
            (f"ct direction reply ct mark and {MARK_MASK:#x} == {MARK_PREFIX:#x} meta mark set ct mark",),
            "type route hook output priority -150; policy accept;",
        ),
    }
    if primary is not None:
        rule = f"{arriving} ip daddr {ingress.address} dnat to {primary.address}"
        chains["arrival_nat"] = Chain((rule,), "type nat hook prerouting priority -100; policy accept;")
    return chains


def _egress_table(ingress: Interface, macs: Mapping[int, str]) -> NftTable:
    choices = ", ".join(f"{node_mark(number):#x} : {mac}" for number, mac in macs.items())
    rule = f"ether daddr set meta mark map {{ {choices} }}"
    hook = f'type filter hook egress device "{ingress.name}" priority 0; policy accept;'
    return NftTable("netdev", TABLE, chains={"egress": Chain((rule,), hook)})

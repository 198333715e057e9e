"""The rules that keep the tasks and builds of teams from closed destinations (`swarm.specs.teams.egress`).

They are in the host's table, because a container with NET_ADMIN can change its own. They match a task by its bridge and its
address, because teams can share a network. Containers resolve names through the host, so DNS always works.

Published ports and the proxy stay open on all nodes and floating addresses, as they are to any client, except for copies of
stacks. For each service, a set notes the private destinations that were refused lately, so that `status` can name them.
"""

import hashlib
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace

from swarm.specs.https.proxies import PROXY_PORTS
from swarm.specs.teams.egress import PRIVATE, EgressDestination, opens_denied, parse_destination, parse_subnet
from swarm.v1.types_pb2 import Egress

from agent.network.kernel.nft import NftContexts
from agent.network.kernel.ruleset import Chain, ElementSet, NftTable
from agent.network.layout import TABLE
from agent.network.overlay_plan import Overlay
from agent.network.view import Confined

_REJECT = "reject with icmp admin-prohibited"
_HOST = "fib daddr type local"
_REFUSED = "ipv4_addr . inet_service; size 16; timeout 10m; flags dynamic,timeout"
_ELEMENT = re.compile(r"(\d+\.\d+\.\d+\.\d+) \. (\d+)")


def egress_rules(egress: Egress, open_to_all: Iterable[str] = (), refusal: str = _REJECT) -> tuple[str, ...]:
    """The rules of a chain for new connections. `open_to_all` are further conditions; `refusal` is for private destinations."""
    allowed = list(map(parse_destination, egress.allowed))
    rules = [f"{_condition(each)} return" for each in allowed if opens_denied(egress, each)]
    rules += [f"ip daddr {parse_subnet(subnet)} {_REJECT}" for subnet in egress.denied]
    if egress.closes_private:
        rules += [f"{condition} return" for condition in ("ct status dnat", *open_to_all, *map(_condition, allowed))]
        rules += [f"{_HOST} {refusal}", f"ip daddr {{ {', '.join(PRIVATE)} }} {refusal}"]
    return tuple(rules)


def _condition(destination: EgressDestination) -> str:
    where = _HOST if destination.subnet is None else f"ip daddr {destination.subnet}"
    return f"{where} meta l4proto {{ tcp, udp }} th dport {destination.port}" if destination.port else where


def confined_table(
    table: NftTable, tasks: Collection[Confined], overlays: Mapping[str, Overlay], published: Iterable[tuple[str, int]]
) -> NftTable:
    """Adds the rules for these tasks to the host's table. `published`: protocols and ports that all nodes have."""
    if not tasks:
        return table
    sets, chains = dict(table.sets), dict(table.chains)
    sources: dict[str, str] = {}
    closed: dict[str, str] = {}
    for task in tasks:
        name = _name(task)
        if name not in chains:
            sets[name] = ElementSet("set", _REFUSED)
            nodes = (_HOST, "ip daddr @tunnel_ends", *(f"ip daddr {each}" for each in task.egress.proxy_addresses))
            open_to_all = [f"{node} ip protocol . th dport @public" for node in nodes]
            chains[name] = Chain(egress_rules(task.egress, open_to_all, f"goto {name}_refused"))
            note = f"meta l4proto {{ tcp, udp }} meta pkttype host update @{name} {{ ip daddr . th dport }}"
            chains[f"{name}_refused"] = Chain((note, _REJECT))
        sources |= dict.fromkeys(_sources(task, overlays), f"jump {name}")
        if task.egress.closes_published:
            allowed = (f"{_condition(parse_destination(each))} return" for each in task.egress.allowed)
            chains[f"{name}_local"] = Chain((*allowed, "drop"))
            closed |= dict.fromkeys(_sources(task, overlays), f"jump {name}_local")
    if closed:  # before a published port turns the destination into a container
        sets["closed"] = ElementSet("map", "ifname . ipv4_addr : verdict", closed)
        rule = f"ct state new {_HOST} iifname . ip saddr vmap @closed"
        chains["egress_prerouting"] = Chain((rule,), "type filter hook prerouting priority -150; policy accept;")
    public = {*published, *(("tcp", port) for port in PROXY_PORTS)}
    sets["public"] = ElementSet("set", "inet_proto . inet_service", {f"{one} . {port}": "" for one, port in public})
    sets["confined"] = ElementSet("map", "ifname . ipv4_addr : verdict", sources)
    # Connections to other containers have rules of their own.
    for hook, passed in (("input", ()), ("forward", ("oifname @bridges accept",))):
        rules = ("ct state established,related accept", *passed, "iifname . ip saddr vmap @confined")
        chains[f"egress_{hook}"] = Chain(rules, f"type filter hook {hook} priority -5; policy accept;")
    return replace(table, sets=sets, chains=chains)


def _sources(task: Confined, overlays: Mapping[str, Overlay]) -> Iterator[str]:
    for network_id, address in task.addresses:
        if network_id in overlays:
            yield f'"{overlays[network_id].bridge}" . {address}'


def _name(task: Confined) -> str:
    """The name for a task's egress rules. Other rules get another name, so their set of refused destinations starts empty."""
    digest = hashlib.sha256(task.service_id.encode() + task.egress.SerializeToString(deterministic=True))
    return f"egress_{digest.hexdigest()[:12]}"


def read_refused(contexts: NftContexts, tasks: Iterable[Confined]) -> set[tuple[str, str]]:
    """The ids of services, each with an ADDRESS:PORT that it could not reach. Runs on a thread. Raises InternalError."""
    services = {_name(task): task.service_id for task in tasks if task.egress.closes_private}
    with contexts.open() as nft:
        return {
            (service_id, f"{address}:{port}")
            for name, service_id in services.items()
            for address, port in _ELEMENT.findall(nft.run(f"list set ip {TABLE} {name}"))
        }

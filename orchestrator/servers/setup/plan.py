"""Decides what happens to each host. Pure."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from swarm.network.subnets import is_public
from swarm.v1 import types_pb2 as types

from orchestrator.servers.hosts import Address, Facts
from orchestrator.servers.setup.checks import JoinedSwarm, advertised_address, own_address, problems, translated_address
from orchestrator.servers.setup.choices import address_choices, choose_roles
from orchestrator.servers.setup.wishes import MANAGER, WORKER, Wish


@dataclass(frozen=True)
class SetupPlan:
    facts: Facts
    wish: Wish
    role: str
    address: str  # empty for a host behind NAT that chooses its own
    version: str  # of the swarm

    @property
    def joins(self) -> bool:
        return not self.facts.node_id

    @property
    def installs(self) -> bool:
        has = self.facts.version or (self.facts.package and self.facts.program)
        return self.joins and has != self.version

    @property
    def flags(self) -> list[str]:
        """The flags for `swarm init` and `swarm join` on the host."""
        availability = self.wish.availability or "active"
        flags = [
            f"--advertise-addr={self.address}",
            f"--listen-addr={self.wish.listen_addr}",
            f"--availability={availability}",
        ]
        if self.wish.data_path_addr:
            flags.append(f"--data-path-addr={own_address(self.facts, self.wish.data_path_addr)}")
        if self.wish.behind_nat:
            flags.append("--behind-nat")
        return flags


def first_manager(wishes: Sequence[Wish]) -> Wish | None:
    """The host that creates the swarm. If it is a member already, the others join its swarm."""
    return min((wish for wish in wishes if wish.role != WORKER), key=lambda wish: wish.role != MANAGER, default=None)


def plan(
    hosts: Mapping[Wish, Facts],
    swarm: JoinedSwarm,
    probe: Callable[[Mapping[Wish, SetupPlan]], dict[Wish, str]] = lambda _: {},
) -> tuple[dict[Wish, SetupPlan], dict[Wish, str]]:
    """Returns the plans of the hosts that can take part, and the reasons of the others.

    `probe` says which hosts do not reach the others with these plans, and why. The first addresses that pass are taken."""
    refused = _duplicates(hosts)
    for wish, host in hosts.items():
        if reason := next(problems(host, wish, swarm), ""):
            refused.setdefault(wish, reason)
    able = {wish: host for wish, host in hosts.items() if wish not in refused}
    fixed = {
        wish: host.address or advertised_address(host, wish.advertise_addr or wish.listen_addr)
        for wish, host in able.items()
    }
    # The address of a host behind NAT says nothing about the network of the others.
    nat_nodes = {node.id for node in swarm.nodes if node.behind_nat}
    reachable = {wish: host for wish, host in able.items() if not wish.behind_nat and host.node_id not in nat_nodes}
    of_nodes = (node.description.address for node in swarm.nodes if not node.behind_nat)
    known = filter(None, (*(fixed[wish] for wish in reachable), *of_nodes))
    public = len(reachable) < len(able)
    choices = address_choices(
        {wish.destination: _offered(host, public=public) for wish, host in reachable.items() if not fixed[wish]},
        [ip_address(address) for address in known],
    )
    managers = sum(node.spec.desired_role == types.NODE_ROLE_MANAGER for node in swarm.nodes)
    roles = choose_roles({wish.destination: wish.role for wish, host in able.items() if not host.node_id}, managers)
    for wish in reachable:
        if not fixed[wish] and wish.destination not in choices[0]:
            refused[wish] = f"it has no IP address of its own; name one as in {wish.destination},advertise-addr=IP"
            del able[wish]
    failures = []
    for chosen in choices:
        plans = {}
        for wish, host in able.items():
            address = fixed[wish] or str(chosen.get(wish.destination, ""))
            role = swarm.role_of(host.node_id) or roles[wish.destination]
            plans[wish] = SetupPlan(host, wish, role, address, swarm.version)
        if refused or not (unreachable := probe(plans)):
            return plans, refused
        failures.append(({wish: one for wish, one in plans.items() if wish not in unreachable}, unreachable))
    return min(failures, key=lambda failure: len(failure[1]))


def _offered(host: Facts, *, public: bool) -> Sequence[Address]:
    """The addresses that the host could advertise.

    With `public`, only the addresses that hosts behind NAT can reach, if it has any."""
    addresses = list(host.addresses)
    if translated := translated_address(host, host.login_address):
        addresses.append(Address(ip_address(translated), "", ()))
    return [one for one in addresses if public and is_public(one.ip)] or addresses


def _duplicates(hosts: Mapping[Wish, Facts]) -> dict[Wish, str]:
    found: dict[Wish, str] = {}
    machines: dict[str, Wish] = {}
    names: dict[str, Wish] = {}
    for wish, host in hosts.items():
        if (first := machines.setdefault(host.machine, wish)) != wish:
            found[wish] = f"it is the same machine as {first.destination}; name each host once"
        elif (first := names.setdefault(host.hostname, wish)) != wish:
            found[wish] = (
                f"{first.destination} has the host name {host.hostname} too; rename one with `hostnamectl hostname NAME`"
            )
    return found

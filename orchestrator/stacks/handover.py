"""Ports and subnets that a stack needs and that its old objects still hold. Pure.

The managers refuse a port until its holder gives it up. So a service that gives up a port changes before the one that takes it.
If no order achieves that, or a network must go first, services get an interim spec. The next `stack deploy` replaces an interim
spec like any other, so an interrupted deployment can be repeated.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from ipaddress import IPv4Network

from swarm.errors import AlreadyExists
from swarm.names import STACK_LABEL
from swarm.specs.modes import mode_name
from swarm.specs.ports import PortKey, port_key
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.compose.finishing import in_order

NO_NODE = "node.labels.stack-deploy==unfinished"  # a constraint that no node meets


def held_by_leftovers(
    stack: str, specs: Sequence[types.ServiceSpec], present: Iterable[types.ServiceSpec], *, prune: bool
) -> set[str]:
    """The names of services that the files no longer name and that publish ports of `specs`. Raises AlreadyExists if they will
    not be removed, and for ports of services outside the stack."""
    names = {spec.name for spec in specs}
    others = [holder for holder in present if holder.name not in names]
    leftovers, sentences = set(), []
    for spec in specs:
        for port, holder in _taken(spec, others):
            advice = "choose another port or remove that one"
            if holder.labels.get(STACK_LABEL) == stack:
                leftovers.add(holder.name)
                advice = "the files no longer name that one, so --prune removes it"
            if holder.name not in leftovers or not prune:
                sentences.append(
                    f'service "{spec.name}": port {port[1]}/{port[0]} is already published by service "{holder.name}"; {advice}'
                )
    if sentences:
        raise AlreadyExists("\n".join([*sentences, "Nothing was deployed."]))
    return leftovers


def replaced_networks(
    stack: str, specs: Sequence[types.NetworkSpec], present: Iterable[types.Network], *, prune: bool
) -> list[types.Network]:
    """The networks that the files no longer name and that have subnets of `specs`. Raises AlreadyExists without `prune`."""
    names = {spec.name for spec in specs}
    leftovers = [one for one in present if one.spec.labels.get(STACK_LABEL) == stack and one.spec.name not in names]
    pairs = [(spec, old) for spec in specs for old in leftovers if _overlap(spec.subnet, old.subnet)]
    if pairs and not prune:
        sentences = (
            f'network "{spec.name}": subnet {spec.subnet} overlaps with {old.subnet} of network "{old.spec.name}"; '
            "the files no longer name that one, so --prune removes it, and its services have no tasks meanwhile"
            for spec, old in pairs
        )
        raise AlreadyExists("\n".join([*sentences, "Nothing was deployed."]))
    return list({old.id: old for _, old in pairs}.values())


def _overlap(first: str, second: str) -> bool:
    try:
        return IPv4Network(first).overlaps(IPv4Network(second))
    except ValueError:  # there is none, or the managers will refuse it
        return False


def uses(spec: types.ServiceSpec, network_ids: Collection[str]) -> bool:
    """Whether a stored service is on one of the networks."""
    return any(config.network in network_ids for config in spec.task.networks)


def in_turn(specs: Sequence[types.ServiceSpec], present: Sequence[types.ServiceSpec]) -> list[types.ServiceSpec]:
    """The services, each after those that it depends on. If possible, also after those whose ports it takes."""
    by_name = {spec.name: spec for spec in specs}
    needs = {spec.name: {one.service for one in spec.depends_on} & by_name.keys() for spec in specs}
    kept = [holder for holder in present if holder.name in by_name]
    names = in_order(
        {spec.name: needs[spec.name] | {holder.name for _, holder in _taken(spec, kept)} for spec in specs}
    )
    return [by_name[name] for name in dict.fromkeys([*names, *in_order(needs), *by_name])]


def interim(
    stored: types.ServiceSpec, earlier: Iterable[types.ServiceSpec], networks: Collection[str]
) -> types.ServiceSpec:
    """A service without what is needed before its own turn: ports of `earlier` services, and the `networks` with these ids.

    A service that leaves a network has no tasks meanwhile. They would lack their peers, or land on the default network."""
    made = types.ServiceSpec()
    made.CopyFrom(stored)
    taken = {port for spec in earlier for port, _ in _taken(spec, [stored])}
    del made.ports[:]
    made.ports.extend(port for port in stored.ports if port_key(port) not in taken)
    if uses(stored, networks):
        del made.task.networks[:], made.depends_on[:]
        made.task.networks.extend(config for config in stored.task.networks if config.network not in networks)
        made.task.placement.constraints.append(NO_NODE)
        if mode_name(made) == "replicated":
            made.mode.replicated.replicas = 0
    return made


def interims(
    ordered: Sequence[types.ServiceSpec], present: Iterable[types.ServiceSpec], networks: Collection[str]
) -> Iterator[tuple[types.ServiceSpec, Sequence[types.ServiceSpec]]]:
    """The stored services that need an `interim` spec, each with the services before it. `ordered`: see `in_turn`."""
    stored = {spec.name: spec for spec in present}
    for place, spec in enumerate(ordered):
        if spec.name in stored and interim(stored[spec.name], ordered[:place], networks) != stored[spec.name]:
            yield stored[spec.name], ordered[:place]


def _taken(
    spec: types.ServiceSpec, holders: Iterable[types.ServiceSpec]
) -> Iterator[tuple[PortKey, types.ServiceSpec]]:
    """The ports of `spec` that other services publish. Services can share a port only if all use host mode."""
    wanted = {port_key(port): port.mode for port in spec.ports if port.published_port}
    for holder in holders if wanted else ():
        for port in holder.ports if holder.name != spec.name else ():
            if port_key(port) in wanted and {port.mode, wanted[port_key(port)]} != {types.PUBLISH_MODE_HOST}:
                yield port_key(port), holder

"""Compares a stack with the swarm before `stack deploy` changes anything: refusals, warnings and notes."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from swarm.errors import FailedPrecondition, NotFound
from swarm.names import STACK_LABEL
from swarm.specs.files import keyed_digest
from swarm.specs.modes import mode_name
from swarm.specs.volumes import binds
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.service.listing import network_names
from orchestrator.cli.commands.stack.removal import files_of, networks_of
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import listed
from orchestrator.stacks.compose.converting import Stack
from orchestrator.stacks.handover import held_by_leftovers, in_turn, interim, interims, replaced_networks, uses

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller

CHECKS_STACKS = 4  # the feature level since which managers can check a stack
CHECK_TIMEOUT = 30.0  # seconds; the managers ask the nodes about published ports


@dataclass(frozen=True)
class Found:
    """What is in the swarm before the stack is deployed."""

    services: Sequence[types.Service]  # of the stack
    others: Sequence[types.Service]
    missing_networks: Sequence[types.NetworkSpec]
    leftovers: Collection[str]  # services to remove first, because they hold ports or networks that must go
    replaced_networks: Sequence[types.Network]  # to remove first, because the stack needs their subnets


def examined(managers: Caller[ControlStub], stack: Stack, *, prune: bool) -> Found:
    """Raises a SwarmError if the swarm is not as the stack needs it."""
    pages = listed(managers, lambda stub: stub.ListServices)
    everyone = [summary.service for page in pages for summary in page.services if not summary.service.removing]
    own = [service for service in everyone if service.spec.labels.get(STACK_LABEL) == stack.name]
    _check_volumes(stack, own)
    _check_modes(stack, own)
    leftovers = held_by_leftovers(stack.name, stack.services, [service.spec for service in everyone], prune=prune)
    others = [service for service in everyone if service not in own]
    networks = networks_of(managers)
    missing = _missing_networks(managers, stack, networks)
    named = {name for kind, name in stack.external if kind == "network"}
    replaced = replaced_networks(
        stack.name, stack.networks, [one for one in networks if one.spec.name not in named], prune=prune
    )
    on_replaced = {service.spec.name for service in own if uses(service.spec, {network.id for network in replaced})}
    leftovers |= on_replaced - {spec.name for spec in stack.services}
    return Found(own, others, missing, leftovers, replaced)


def check_accepted(managers: Caller[ControlStub], stack: Stack, found: Found) -> None:
    """Raises FailedPrecondition with everything that the managers would refuse."""
    gone = [service.id for service in found.services if service.spec.name in found.leftovers]
    gone += [network.id for network in found.replaced_networks]
    answer = checked_stack(managers, stack, found.missing_networks, gone, [one.spec for one in found.services])
    if answer is not None and answer.problems:
        raise FailedPrecondition("\n".join([*answer.problems, "Nothing was deployed."]))


def checked_stack(
    managers: Caller[ControlStub],
    stack: Stack,
    networks: Iterable[types.NetworkSpec],
    removed: Collection[str] = (),
    present: Sequence[types.ServiceSpec] = (),
) -> control.CheckStackResponse | None:
    """What the managers say about the stack before it is deployed. None if older ones cannot tell."""
    cluster = managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster
    if cluster.feature_level < CHECKS_STACKS:
        return None
    request = control.CheckStackRequest(removed=removed, networks=networks, key=secrets.token_bytes(32))
    for kind, files in (("secret", stack.secrets), ("config", stack.configs)):
        for file in files:
            digest = keyed_digest(request.key, file.data)
            sent = request.files.add(kind=kind, spec=file, size=len(file.data), digest=digest)
            sent.spec.ClearField("data")
    ordered = in_turn(stack.services, present)
    request.services.extend(
        interim(stored, earlier, removed) for stored, earlier in interims(ordered, present, removed)
    )
    request.services.extend(ordered)
    return managers.call(lambda stub: stub.CheckStack, request, timeout=CHECK_TIMEOUT)


def _check_volumes(stack: Stack, services: Iterable[types.Service]) -> None:
    """Raises FailedPrecondition if the files give an existing volume other options."""
    present = {
        mount.source: mount.volume.spec.options
        for service in services
        for mount in service.spec.task.container.mounts
        if mount.type == types.MOUNT_TYPE_VOLUME and mount.source
    }
    for spec in stack.services:
        for mount in spec.task.container.mounts:
            if mount.source in present and mount.volume.spec.options != present[mount.source]:
                raise FailedPrecondition(
                    f'volume "{mount.source}" keeps the driver_opts that it was made with; give the new one another name'
                )


def _check_modes(stack: Stack, services: Iterable[types.Service]) -> None:
    """Raises FailedPrecondition if a service would have another mode, which cannot change."""
    present = {service.spec.name: mode_name(service.spec) for service in services}
    for spec in stack.services:
        if mode_name(spec) != present.get(spec.name, mode_name(spec)):
            raise FailedPrecondition(
                f'service "{spec.name}" is {present[spec.name]} and cannot become {mode_name(spec)}; '
                f"remove it first (`swarmctl service rm {spec.name}`)"
            )


def _missing_networks(
    managers: Caller[ControlStub], stack: Stack, networks: Iterable[types.Network]
) -> list[types.NetworkSpec]:
    """The networks to create. Raises NotFound, FailedPrecondition if something else that the stack needs is not there."""
    present = {network.spec.name: network.spec for network in networks}
    missing = []
    for kind, name in stack.external:
        if name not in (present if kind == "network" else {one.spec.name for one in files_of(managers, kind)}):
            missing.append(
                f'{kind} "{name}" is external, and it is not there; create it first (`swarmctl {kind} create`)'
            )
    if missing:
        raise NotFound("\n".join(missing))
    for spec in stack.networks:
        if spec.name in present and (difference := network_difference(spec, present[spec.name])):
            raise FailedPrecondition(difference)
    # Those with a subnet come first, so that the managers do not choose it for another one.
    return sorted((spec for spec in stack.networks if spec.name not in present), key=lambda spec: not spec.subnet)


def network_difference(spec: types.NetworkSpec, present: types.NetworkSpec) -> str:
    """Says why a network of the swarm is not the one that the files describe. Empty if it is."""
    if spec.labels[STACK_LABEL] != present.labels.get(STACK_LABEL):
        return f'network "{spec.name}" exists already, and this stack did not make it; write external: true to use it'
    fields = [
        field.name for field in spec.DESCRIPTOR.fields if getattr(spec, field.name) != getattr(present, field.name)
    ]
    if not fields:
        return ""
    return (
        f'network "{spec.name}" has another {" and ".join(fields)} than the files say, and networks cannot change; '
        "remove the stack first, or name another network"
    )


def tell_bound(managers: Caller[ControlStub], stack: Stack, present: Collection[str]) -> None:
    """Says which new services have volumes that bind them to a node."""
    used = {
        spec.name: [
            mount for mount in spec.task.container.mounts if mount.type == types.MOUNT_TYPE_VOLUME and mount.source
        ]
        for spec in stack.services
        if spec.name not in present and not mode_name(spec).startswith("global")
    }
    if not any(used.values()):
        return
    declared = {volume.spec.name: volume.spec for volume in files_of(managers, "volume")}
    for service, mounts in used.items():
        names = {
            mount.source: None
            for mount in mounts
            if binds(mount.volume.spec, declared.get(mount.source, types.VolumeSpec()))
        }
        if names:
            output.note(f"{service} stays on the node where it first runs, with its data: {', '.join(names)}")


def warn_of_shared_names(managers: Caller[ControlStub], stack: Stack, others: Iterable[types.Service]) -> None:
    """Tasks of a stack find its own `db`. But others on the same network find that of every stack under this name."""
    shared = {name for kind, name in stack.external if kind == "network"}
    if not shared:
        return
    names = network_names(managers)
    taken = {
        (names.get(config.network, ""), alias)
        for service in others
        for config in service.spec.task.networks
        for alias in config.aliases
    }
    for network in sorted(shared):
        ambiguous = {
            alias: spec.name
            for spec in stack.services
            for config in spec.task.networks
            for alias in config.aliases
            if config.network == network and (network, alias) in taken
        }
        if ambiguous:
            output.note(
                f'Warning: services of other stacks on network "{network}" find more than one service as '
                f"{', '.join(ambiguous)}; they should use whole names, as {next(iter(ambiguous.values()))}"
            )

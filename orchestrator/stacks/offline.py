"""Why the managers would refuse a stack in an empty swarm that has its external objects. `stack config` needs no swarm."""

from collections.abc import Callable, Iterator
from functools import partial
from ipaddress import IPv4Network
from itertools import combinations
from typing import Any

from swarm.basics.errors import AlreadyExists, InvalidArgument, NotFound, SwarmError
from swarm.specs.https.proxies import publishes_proxy_port
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.syntax.checks import check_labels, check_name, in_field
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.checks import policy_refusals, refusals
from orchestrator.stacks.handover import overlap, port_conflicts
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.validation.files import MAX_CONFIG_BYTES, MAX_OBJECT_NAME, MAX_SECRET_BYTES, check_file_spec
from orchestrator.validation.networks import check_network_spec
from orchestrator.validation.services import (
    address_subject,
    check_fixed_address,
    check_kernel_names,
    check_mount_placeholders,
    check_sole_writer,
)


def offline_refusals(stack: Stack) -> Iterator[SwarmError]:
    yield from (error for error in refusals(stack, CurrentObjects(), prune=False) if not isinstance(error, NotFound))
    if errors := list(_errors(_object_checks(stack))):
        yield from errors
        return  # the other checks expect valid subnets
    yield from _errors(_service_checks(stack))
    yield from _conflicts(stack)
    if not _named_volumes(stack):  # a volume may have got its backups from `volume update`
        yield from policy_refusals(stack, CurrentObjects())


def offline_warnings(stack: Stack) -> list[str]:
    """Names the refusals that depend on the swarm. It says nothing about external volumes."""
    return (
        list(map(str, policy_refusals(stack, CurrentObjects()))) if all(map(stack.owns, _named_volumes(stack))) else []
    )


def _named_volumes(stack: Stack) -> list[types.VolumeSpec]:
    return [mount.volume.spec for spec in stack.services for mount in volume_mounts(spec.task) if mount.source]


def _errors(checks: Iterator[Callable[[], None]]) -> Iterator[SwarmError]:
    for check in checks:
        try:
            check()
        except SwarmError as error:
            yield error


def _object_checks(stack: Stack) -> Iterator[Callable[[], None]]:
    for kind, check, specs in (
        ("network", check_network_spec, stack.networks),
        ("secret", check_file_spec(1, MAX_SECRET_BYTES), stack.secrets),
        ("config", check_file_spec(0, MAX_CONFIG_BYTES), stack.configs),
    ):
        for spec in specs:
            yield in_field(f'{kind} "{spec.name}"')(partial(_check_object, check, spec))


def _check_object(check: Callable[[Any], None], spec: Any) -> None:
    check_name("name", spec.name, dots=True, maximum=MAX_OBJECT_NAME)
    check_labels("labels", spec.labels)
    check(spec)


def _service_checks(stack: Stack) -> Iterator[Callable[[], None]]:
    networks, volumes = ({spec.name: spec for spec in stack.specs(kind)} for kind in ("network", "volume"))
    for place, spec in enumerate(stack.services):
        earlier = stack.services[:place]
        yield partial(check_kernel_names, spec, known=types.ServiceSpec())
        yield partial(check_mount_placeholders, spec, known=types.ServiceSpec())
        for mount in volume_mounts(spec.task):
            yield partial(check_sole_writer, spec, mount, volumes.get(mount.source, types.VolumeSpec()), earlier)
        for wanted in spec.task.networks:
            if wanted.virtual_ip and wanted.network in networks:
                yield partial(_check_address, spec, wanted.virtual_ip, networks[wanted.network], earlier)


def _check_address(
    spec: types.ServiceSpec, address: str, network: types.NetworkSpec, others: list[types.ServiceSpec]
) -> None:
    check_fixed_address(spec, address, network)
    for other in others:
        if any((each.network, each.virtual_ip) == (network.name, address) for each in other.task.networks):
            raise AlreadyExists(f'{address_subject(spec, address)}: service "{other.name}" has it; choose another one')
    subnet = IPv4Network(network.subnet)
    if address in map(str, (subnet[0], network.gateway or subnet[1], subnet[-1])) or not overlap(
        address, network.subnet
    ):
        raise InvalidArgument(f"{address_subject(spec, address)}: choose a free address of {network.subnet}")


def _conflicts(stack: Stack) -> Iterator[SwarmError]:
    for one, other in combinations(stack.networks, 2):
        if one.name != other.name and overlap(one.subnet, other.subnet):
            yield AlreadyExists(
                f'network "{other.name}": subnet {other.subnet} overlaps with {one.subnet} of network "{one.name}"; '
                "choose another, or none to have one chosen"
            )
    for first, second in combinations((spec.name for spec in stack.services), 2):
        if first.lower() == second.lower():
            yield AlreadyExists(
                f'services "{first}" and "{second}": DNS does not tell upper from lower case; rename one'
            )
    domain = next((route.domain for spec in stack.services for route in spec.routes), "")
    for place, spec in enumerate(stack.services):
        if domain and (port := publishes_proxy_port(spec, types.Cluster(), ())):
            yield AlreadyExists(
                f'service "{spec.name}": the proxy needs port {port}/tcp for {domain}; publish another port'
            )
        for (protocol, port), holder in port_conflicts(spec, stack.services[:place]):
            yield AlreadyExists(
                f'service "{spec.name}": port {port}/{protocol} is already published by service "{holder.name}"; '
                "choose another port"
            )

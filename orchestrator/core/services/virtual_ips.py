"""Checks the virtual IPs that a service asks for."""

from swarm.basics.errors import AlreadyExists, InvalidArgument
from swarm.v1 import types_pb2 as types

from orchestrator.core.allocator.networks import AddressPool, NetworkAllocator
from orchestrator.core.allocator.rotation import Rotation
from orchestrator.core.store import Snapshot
from orchestrator.validation.services import address_subject, check_fixed_address


def check_virtual_ips(snapshot: Snapshot, spec: types.ServiceSpec) -> None:
    """Checks that the virtual IPs that the spec asks for are valid and free.

    `spec` names its networks by id. Raises AlreadyExists if another service has or requests one of the addresses, and
    InvalidArgument if an address is unavailable for any other reason."""
    for wanted in spec.task.networks:
        if not wanted.virtual_ip:
            continue
        subject = address_subject(spec, wanted.virtual_ip)
        network = snapshot.networks.get(wanted.network) or types.Network()
        check_fixed_address(spec, wanted.virtual_ip, network.spec)
        holders = [
            service for service in snapshot.services if _has_or_requests_address(service, network.id, wanted.virtual_ip)
        ]
        for other in holders:
            if other.spec.name != spec.name and not other.removing:
                raise AlreadyExists(f'{subject}: service "{other.spec.name}" has it; choose another one')
        allocated = NetworkAllocator(snapshot, (), Rotation()).allocate(network) or network  # a new one lacks a gateway
        if not holders and not AddressPool(snapshot, allocated, Rotation()).take_virtual_ip(wanted.virtual_ip):
            raise InvalidArgument(f"{subject}: choose a free address of {network.spec.subnet}")


def _has_or_requests_address(service: types.Service, network_id: str, address: str) -> bool:
    asked = ((each.network, each.virtual_ip) for each in service.spec.task.networks)
    held = ((each.network_id, each.address) for each in service.virtual_ips)
    return (network_id, address) in {*asked, *held}

"""Services that ask for a fixed address."""

import pytest
from swarm.basics.errors import SwarmError
from swarm.v1 import types_pb2 as types

from orchestrator.core.services.changes import create_service
from orchestrator.core.store import Create
from tests.support.simulations.control_plane.world import World, service_spec


def asking(address: str, network: str = "back") -> types.ServiceSpec:
    spec = service_spec(1)
    spec.name = "new"
    spec.task.networks.add(network=network, virtual_ip=address)
    return spec


@pytest.fixture
def world() -> World:
    """The service `first` has 10.9.0.3, and its task 10.9.0.4."""
    made, auxiliary = World(1, nodes=1), {"service:dns": "10.9.0.2", "router": "10.9.0.99"}
    spec = types.NetworkSpec(name="back", subnet="10.9.0.0/24", aux_addresses=auxiliary)
    made.commit("api", [Create(types.Network(id="back-id", spec=spec))])
    made.create_service("first", asking(""))
    made.run(10)
    return made


def test_a_service_gets_its_reserved_address_and_can_change_it(world: World) -> None:
    create_service(world.snapshot, asking("10.9.0.2"), ids=world.new_id)
    dns = world.create_service("dns", asking("10.9.0.2"))
    world.run(10)
    assert world.snapshot.services[dns].virtual_ips[0].address == "10.9.0.2"
    world.update_service(dns, lambda spec: setattr(spec.task.networks[0], "virtual_ip", "10.9.0.53"))
    world.run(60)
    assert world.snapshot.services[dns].virtual_ips[0].address == "10.9.0.53" and world.serving(dns)


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        (asking("10.9.0.3"), 'service "first" has it'),
        *((asking(each), "a free address of") for each in ("10.9.0.1", "10.9.0.4", "10.9.0.99", "10.8.0.2", "x")),
        (asking("10.9.0.9", "host"), "created with a subnet"),
    ],
)
def test_an_address_that_is_not_free_is_refused(world: World, spec: types.ServiceSpec, reason: str) -> None:
    with pytest.raises(SwarmError, match=reason):
        create_service(world.snapshot, spec, ids=world.new_id)

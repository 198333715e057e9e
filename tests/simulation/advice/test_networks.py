"""The advice about networks that are full, or that hide a network of a host."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.v1.control_pb2 import RemoveRequest

from orchestrator.core.store import copy_of
from tests.support.simulations.advice.cases import advised, change, follows, opened
from tests.support.simulations.advice.command_line import CommandLine
from tests.support.simulations.control_plane.stacks import StackWorld

SMALL, LARGE = "10.9.0.0/28", "10.8.0.0/24"
QUICK = "--update-monitor 1s --update-parallelism 0"


@pytest.fixture
def terminal() -> Iterator[CommandLine]:
    with opened(StackWorld(1, nodes=2)) as made:
        yield made


def write_stack(name: str, subnet: str, replicas: int) -> None:
    network = f"{{ipam: {{config: [{{subnet: {subnet}}}]}}}}" if subnet else "{}"
    web = f"{{image: good, networks: [{name}], deploy: {{replicas: {replicas}, update_config: {{monitor: 1s}}}}}}"
    Path("compose.yaml").write_text(f"services: {{web: {web}}}\nnetworks: {{{name}: {network}}}")


def add_route(terminal: CommandLine, network: str) -> None:
    """A host gets a route to the subnet of this network."""
    world = terminal.world
    subnet = world.snapshot.networks.by_name(network).subnet
    change(world, world.snapshot.nodes["n2"], description={"host_networks": [subnet]})


@follows("network:crowded")
@pytest.mark.slow
def test_services_move_to_a_larger_network(terminal: CommandLine, finding: str) -> None:
    terminal.enter(f"swarmctl network create --internal --attachable --opt mtu=1400 --subnet {SMALL} back")
    expected = copy_of(terminal.world.snapshot.networks.by_name("back")).spec
    terminal.enter(f"swarmctl service create --name web --network back --replicas 12 {QUICK} good")
    with advised(terminal, finding) as advice:
        advice.enter("network create", CIDR=LARGE)
        advice.enter("service update", SERVICE="web")
        advice.enter("network rm")
    expected.name, expected.subnet = "back-2", LARGE
    assert terminal.world.snapshot.networks.by_name("back-2").spec == expected


@follows("network:crowded")
@pytest.mark.slow
def test_the_network_of_a_stack_gets_a_larger_subnet(terminal: CommandLine, finding: str) -> None:
    write_stack("back", SMALL, 12)
    terminal.enter("swarmctl stack deploy shop")
    with advised(terminal, finding, "another name and a larger subnet in the stack's files") as advice:
        write_stack("other", LARGE, 12)
        advice.enter("stack deploy")
        advice.enter("network rm")


@pytest.mark.slow
@follows("network:hides-host-network")
def test_services_move_to_a_free_subnet(terminal: CommandLine, finding: str) -> None:
    terminal.enter("swarmctl network create back")
    terminal.enter(f"swarmctl service create --name web --network back {QUICK} good")
    add_route(terminal, "back")
    with advised(terminal, finding) as advice:
        advice.enter("network create")
        advice.enter("service update", SERVICE="web")
        advice.enter("network rm")


@pytest.mark.slow
@follows("network:hides-host-network")
def test_services_leave_the_default_network(terminal: CommandLine, finding: str) -> None:
    terminal.enter(f"swarmctl service create --name web --replicas 2 {QUICK} good")
    add_route(terminal, "default")
    with advised(terminal, finding, leaves_note=True) as advice:
        advice.enter("network create")
        advice.enter("service update", SERVICE="web")


@pytest.mark.slow
@follows("network:hides-host-network")
@pytest.mark.parametrize("subnet", [SMALL, ""])
def test_the_network_of_a_stack_gets_a_free_subnet(terminal: CommandLine, finding: str, subnet: str) -> None:
    write_stack("back", subnet, 1)
    terminal.enter("swarmctl stack deploy shop")
    add_route(terminal, "shop_back")
    with advised(terminal, finding, "another name and a free subnet in the stack's files") as advice:
        write_stack("other", LARGE, 1)
        advice.enter("stack deploy")
        advice.enter("network rm")


@follows("network:hides-host-network")
def test_the_ingress_network_is_replaced(terminal: CommandLine, finding: str) -> None:
    add_route(terminal, "ingress")
    with advised(terminal, finding, "`docker network rm ingress`") as advice:
        terminal.call("RemoveNetwork", RemoveRequest(reference="ingress", force=True))  # as Docker's API does
        advice.enter("network create")
    assert terminal.world.snapshot.networks.by_name("ingress").subnet

"""Assignments in the form that releases up to level 10 left on the disks of nodes."""

from swarm.v1.dispatcher_pb2 import AssignedObject
from swarm.v1.proxy_pb2 import RoutedService
from swarm.v1.types_pb2 import Network, PortConfig, Task

from agent.session.old_assignments import joined, with_logins_opened


def test_ports_and_encrypted_networks_return_to_their_fields() -> None:
    everywhere, local = PortConfig(published_port=80), PortConfig(published_port=81, host_ip="127.0.0.1")
    old = AssignedObject(task=Task(host_ports=[everywhere]), limited_ports=[local])
    assert joined(old) == AssignedObject(task=Task(host_ports=[everywhere, local]))
    network = Network(id="n", encrypted=True)
    assert joined(AssignedObject(encrypted_network=network)) == AssignedObject(network=network)


def test_a_route_with_a_login_keeps_only_its_real_subnets() -> None:
    old = RoutedService(routes=[{"login": "shop", "allow": ["10.0.0.0/8", "login needs a newer swarmd"]}])
    assert with_logins_opened(old).routes[0].allow == ["10.0.0.0/8"]

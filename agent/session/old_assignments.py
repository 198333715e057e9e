"""Reads assignments in the form that releases up to level 10 left in a node's file. Pure.

Those releases hid from early agents what they would have exposed. Ports with a `host_ip` and encrypted networks are in separate
fields of `AssignedObject`. A route with a login has an entry in `allow` that is no subnet, and that would close the route.
"""

from copy import deepcopy

from swarm.v1.dispatcher_pb2 import AssignedObject
from swarm.v1.proxy_pb2 import RoutedService

_NO_SUBNET = "login needs a newer swarmd"


def joined(received: AssignedObject) -> AssignedObject:
    """The object with its ports and its network in their usual fields."""
    if received.HasField("encrypted_network"):
        return AssignedObject(network=received.encrypted_network)
    if not (received.limited_ports or received.ipv6_ports):
        return received
    whole = deepcopy(received)
    ports = whole.service.ports if whole.HasField("service") else whole.task.host_ports
    ports.extend([*received.limited_ports, *received.ipv6_ports])
    del whole.limited_ports[:], whole.ipv6_ports[:]
    return whole


def with_logins_opened(received: RoutedService) -> RoutedService:
    """The service without the entries that close its routes."""
    if not any(route.login for route in received.routes):
        return received
    made = deepcopy(received)
    for route in made.routes:
        route.allow[:] = [subnet for subnet in route.allow if subnet != _NO_SUBNET]
    return made

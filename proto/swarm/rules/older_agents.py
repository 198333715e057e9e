"""Hides from older agents what they would expose, in the assignments that are sent and in those on a node's disk.

An older agent does not know `PortConfig.host_ip` and would open such a port on all addresses. It does not know
`Network.encrypted` and would send plain packets. So these ports and networks are in fields of `AssignedObject` that it
does not know either, and it does not set them up at all.

It does not know `Route.login` either. If it lacked the route, a shorter one would get the requests. So it gets the route
with an entry in `allow` that is no subnet, closes the route, and quotes that entry in its problem.
"""

from __future__ import annotations

from copy import deepcopy
from typing import Any

from swarm.v1.dispatcher_pb2 import AssignedObject
from swarm.v1.proxy_pb2 import RoutedService

_NO_SUBNET = "login needs a newer swarmd"


def separated(whole: AssignedObject) -> AssignedObject:
    """The object as it is sent and stored."""
    if whole.network.encrypted:
        return AssignedObject(encrypted_network=whole.network)
    limited = [port for port in _ports(whole) if port.host_ip]
    return _with_ports(whole, [port for port in _ports(whole) if not port.host_ip], limited) if limited else whole


def joined(received: AssignedObject) -> AssignedObject:
    """The reverse of `separated`."""
    if received.HasField("encrypted_network"):
        return AssignedObject(network=received.encrypted_network)
    limited = [*received.limited_ports, *received.ipv6_ports]
    return _with_ports(received, [*_ports(received), *limited], []) if limited else received


def with_logins_closed(service: RoutedService) -> RoutedService:
    """The service as it is sent."""
    made = deepcopy(service)
    for route in made.routes:
        if route.login:
            route.allow.append(_NO_SUBNET)
    return made


def with_logins_opened(received: RoutedService) -> RoutedService:
    """The reverse of `with_logins_closed`."""
    if not any(route.login for route in received.routes):
        return received
    made = deepcopy(received)
    for route in made.routes:
        route.allow[:] = [subnet for subnet in route.allow if subnet != _NO_SUBNET]
    return made


def _ports(assigned: AssignedObject) -> Any:
    return assigned.service.ports if assigned.HasField("service") else assigned.task.host_ports


def _with_ports(assigned: AssignedObject, ports: list[Any], limited: list[Any]) -> AssignedObject:
    changed = AssignedObject()
    changed.CopyFrom(assigned)
    del _ports(changed)[:], changed.limited_ports[:], changed.ipv6_ports[:]
    _ports(changed).extend(ports)
    for port in limited:
        (changed.ipv6_ports if ":" in port.host_ip else changed.limited_ports).append(port)
    return changed

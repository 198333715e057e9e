"""Hides from older agents what they would expose, in the assignments that are sent and in those on a node's disk.

An older agent does not know `PortConfig.host_ip` and would open such a port on all addresses. It does not know
`Network.encrypted` and would send plain packets. So these ports and networks are in fields of `AssignedObject` that it
does not know either, and it does not set them up at all.
"""

from __future__ import annotations

from typing import Any

from swarm.v1.dispatcher_pb2 import AssignedObject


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

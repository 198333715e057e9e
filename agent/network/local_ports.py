"""Gives ports of the host to the containers that people run by hand.

A port is held before the data plane is asked about it, so two containers that start together cannot get the same one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from swarm.errors import ResourceExhausted
from swarm.v1 import containers_pb2 as containers

from agent.network.local_choice import CHOSEN_PORTS, check_ports, collide, refuse_port
from agent.network.local_holdings import Held, Holdings
from agent.network.wiring import OpenPort

PortUsers = Callable[[Collection[OpenPort]], Awaitable[Mapping[OpenPort, str]]]  # see `EnginePlane.port_users`


class HostPorts:
    """Holds ports of the host that no other container, service or program has."""

    def __init__(self, holdings: Holdings, users: PortUsers) -> None:
        self._holdings = holdings
        self._users = users
        self._next = 0  # position in CHOSEN_PORTS

    async def hold(self, held: Held, asked: Sequence[containers.LocalPort]) -> None:
        """Adds the ports to `held`. Raises InvalidArgument, InUse, ResourceExhausted."""
        # `0.0.0.0:80:80` and `[::]:80:80` together are one port here.
        wanted = dict.fromkeys(zip(check_ports(asked), (port.last_host_port for port in asked), strict=True))
        given = [port for port, last in wanted if port.number and not last]
        self._check_free(given)
        held.ports += tuple(given)
        for port, why in (await self._users(given)).items() if given else ():
            raise refuse_port(port, why)
        for port, last in wanted:
            if not port.number:
                if not await self._hold_one(held, port, self._in_turn()):
                    raise ResourceExhausted("all ports of this host are in use; remove containers that publish ports")
            elif last and not await self._hold_one(held, port, range(port.number, last + 1)):
                raise refuse_port(port, f"so are all others up to {last}")

    def _check_free(self, ports: Iterable[OpenPort]) -> None:
        """Raises InUse if a container has one of the ports, or if two of them collide. A range may bring thousands."""
        by_number: defaultdict[int, list[OpenPort]] = defaultdict(list)
        for held in self._holdings.containers.values():
            for port in held.ports:
                by_number[port.number].append(port)
        for port in ports:
            if any(collide(port, other) for other in by_number[port.number]):
                raise refuse_port(port)
            by_number[port.number].append(port)

    def _in_turn(self) -> Iterator[int]:
        """Goes on where the last search ended, so a port that has just become free is not used again at once."""
        for _ in CHOSEN_PORTS:
            number = CHOSEN_PORTS[self._next]
            self._next = (self._next + 1) % len(CHOSEN_PORTS)
            yield number

    async def _hold_one(self, held: Held, wanted: OpenPort, numbers: Iterable[int]) -> bool:
        """Holds the first of these ports that is free. Returns whether there was one."""
        for number in numbers:
            port = replace(wanted, number=number)
            if self._holdings.has_port(port):
                continue
            held.ports += (port,)
            if not await self._users([port]):
                return True
            held.ports = tuple(one for one in held.ports if one != port)
        return False

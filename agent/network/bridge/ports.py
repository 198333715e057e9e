"""Gives ports of the host to standalone containers.

A port is held before the data plane is asked about it, so two containers that start together cannot get the same one.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from swarm.basics.errors import ResourceExhausted
from swarm.v1 import containers_pb2 as containers

from agent.network.bridge.allocation import EPHEMERAL_PORTS, check_ports, collide, refuse_port
from agent.network.bridge.endpoints import Allocation, Allocations
from agent.network.wiring import ALL_IPV4, OpenPort

type PortUsers = Callable[[Collection[OpenPort]], Awaitable[Mapping[OpenPort, str]]]  # see `StandalonePlane.port_users`


class _Taken:
    """Ports by their numbers, because one container may have tens of thousands."""

    def __init__(self, ports: Iterable[OpenPort]) -> None:
        self._by_number: defaultdict[int, list[OpenPort]] = defaultdict(list)
        for port in ports:
            self._by_number[port.number].append(port)

    def take(self, port: OpenPort) -> bool:
        """Adds the port unless it collides with another. Returns whether it was added."""
        others = self._by_number[port.number]
        if any(collide(port, other) for other in others):
            return False
        others.append(port)
        return True


class HostPorts:
    """Holds ports of the host that no other container, service or program has."""

    def __init__(self, allocations: Allocations, users: PortUsers) -> None:
        self._allocations = allocations
        self._users = users
        self._next = 0  # position in EPHEMERAL_PORTS

    async def hold(self, held: Allocation, asked: Sequence[containers.LocalPort], default_ip: str = "") -> None:
        """Adds the ports to `held`. `default_ip` is for those without an address.

        Raises InvalidArgument, InUse, ResourceExhausted."""
        each = dict.fromkeys(zip(check_ports(asked, default_ip), (port.last_host_port for port in asked), strict=True))
        # `0.0.0.0:80:80` and `[::]:80:80` together are one port here.
        wanted = [
            (port, last)
            for port, last in each
            if port.address != ALL_IPV4 or (replace(port, address=""), last) not in each
        ]
        given = [port for port, last in wanted if port.number and not last]
        self._check_free(given)
        held.ports += tuple(given)
        if given and (users := await self._users(given)):
            port = next(iter(users))
            raise refuse_port(port, users[port])
        for port, last in wanted:
            rest = iter(range(port.number, last + 1))  # each search continues the previous one
            if last and not await self._choose(held, [port], rest.__iter__):
                raise refuse_port(port, f"so are all others up to {last}")
        if not await self._choose(held, [port for port, _ in wanted if not port.number], self._round_robin):
            raise ResourceExhausted("all ports of this host are in use; remove containers that publish ports")

    def _taken(self) -> _Taken:
        """The ports of all containers. Valid until the next `await`."""
        return _Taken(port for held in self._allocations.containers.values() for port in held.ports)

    def _check_free(self, ports: Iterable[OpenPort]) -> None:
        """Raises InUse if a container has one of the ports, or if two of them collide."""
        taken = self._taken()
        for port in ports:
            if not taken.take(port):
                raise refuse_port(port)

    def _round_robin(self) -> Iterator[int]:
        """Continues the last search, so that a port that has just become free is not reused at once."""
        for _ in EPHEMERAL_PORTS:
            number = EPHEMERAL_PORTS[self._next]
            self._next = (self._next + 1) % len(EPHEMERAL_PORTS)
            yield number

    async def _choose(self, held: Allocation, wanted: Sequence[OpenPort], numbers: Callable[[], Iterable[int]]) -> bool:
        """Holds each port with the first of `numbers()` that is free. Returns whether there were enough.

        Asks the data plane about all ports at once, and chooses again for those that a service or program uses."""
        used: set[OpenPort] = set()
        while wanted:
            taken, chosen = self._taken(), []
            for port in wanted:
                candidates = (replace(port, number=number) for number in numbers())
                free = next((one for one in candidates if one not in used and taken.take(one)), None)
                if free is None:
                    return False
                chosen.append(free)
            held.ports += tuple(chosen)
            used.update(await self._users(chosen))
            wanted = [port for port in chosen if port in used]
            held.ports = tuple(port for port in held.ports if port not in used)
        return True

"""The published ports of a host, joined into ranges that need one rule each. Pure."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from swarm.specs.networking.ports import MAX_RELAYED_RANGE, span

EVERYWHERE = "0.0.0.0/0"


@dataclass(frozen=True, order=True)
class PublishedPort:
    """A published port of this host, or a range of them, and its backends."""

    protocol: str
    number: int
    target: int
    backends: tuple[str, ...]
    address: str = ""  # open at this address or subnet only
    address6: str = ""  # the IPv6 address that `address` stands for
    further: int = 0  # ports that follow both `number` and `target`

    @property
    def numbers(self) -> range:
        return range(self.number, self.number + self.further + 1)

    @property
    def key(self) -> str:
        return f"{self.protocol} . {span(self.number, self.further)} . {self.address or EVERYWHERE}"

    @property
    def chain(self) -> str:
        where = f"_{self.address}".translate(str.maketrans("./", "__")) if self.address else ""
        return f"port_{self.protocol}_{self.number}{where}"

    @property
    def translation(self) -> str:
        """What follows the address in a `dnat` statement. nftables cannot add to a port, so a shifted range needs a map."""
        if not self.further:
            return f":{self.target}"
        if self.target == self.number:
            return ""
        pairs = ", ".join(f"{number} : {target}" for target, number in enumerate(self.numbers, self.target))
        return f" : {self.protocol} dport map {{ {pairs} }}"


def joined(ports: Iterable[tuple[int, PublishedPort]]) -> tuple[PublishedPort, ...]:
    """Joins port numbers into the fewest ranges. The range beside each number has its target and its backends."""
    alike: dict[tuple[object, ...], tuple[PublishedPort, set[int]]] = {}
    for number, port in ports:
        kind = port.protocol, port.target - port.number, port.backends, port.address, port.address6
        alike.setdefault(kind, (port, set()))[1].add(number)
    found = []
    for port, numbers in alike.values():
        firsts = sorted(number for number in numbers if number - 1 not in numbers)
        lasts = sorted(number for number in numbers if number + 1 not in numbers)
        for first, last in zip(firsts, lasts, strict=True):
            found.append(replace(port, number=first, target=first + port.target - port.number, further=last - first))
    return tuple(sorted(found))


def relayed_ports(ports: Iterable[PublishedPort]) -> Iterator[tuple[str, int, str]]:
    """The protocol, number and address of each port for the IPv6 relay.

    The relay needs a socket for each port, so it gets a long range only if that names an IPv6 address."""
    for port in ports:
        if port.address6 or len(port.numbers) <= MAX_RELAYED_RANGE:
            yield from ((port.protocol, number, port.address6 or port.address) for number in port.numbers)

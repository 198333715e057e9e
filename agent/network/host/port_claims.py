"""Decides which published ports services get on this host.

A port belongs to its first user. If a program of the host uses a port when a service publishes it, the program
keeps it, and the service's port is not programmed on this host. `port_conflicts` tries again later. If a program starts after
the port was published, the service keeps it. The address of a port matters only if it changes: at further addresses, a
program may have been first.

The functions run on a thread in the host's namespace.
"""

import re
from collections.abc import Collection, Iterable, Mapping

from swarm.basics.errors import InternalError
from swarm.specs.networking.ports import PortKey, port_range

from agent.network.host.published import EVERYWHERE, PublishedPort, joined
from agent.network.kernel.listeners import find_programs
from agent.network.kernel.nft import NftContexts
from agent.network.layout import TABLE

_ELEMENT = re.compile(r"\b(tcp|udp) \. ([\d-]+)(?: \. ([\d./]+))?")  # tables of older agents have no addresses


class PortClaims:
    """Claims the published ports on this host.

    `conflicts` maps the published ports that services do not get here to the programs that use them."""

    def __init__(self, contexts: NftContexts) -> None:
        self._contexts = contexts
        self._claimed: Mapping[PortKey, str] | None = None  # ports and their addresses; None: unknown, read the kernel
        self.conflicts: Mapping[PortKey, str] = {}
        self.containers: Mapping[PortKey, str] = {}  # ports of standalone containers

    def claim(self, ports: Collection[PublishedPort]) -> tuple[PublishedPort, ...]:
        """Returns the ports that services get. A range loses only the ports that programs use."""
        wanted = {(port.protocol, number): port.address for port in ports for number in port.numbers}
        self._claimed = {port: held for port, held in self._held().items() if held in ("", wanted.get(port))}
        self.conflicts = self.find_conflicts(wanted)
        self._claimed = {port: address for port, address in wanted.items() if port not in self.conflicts}
        if not self.conflicts:
            return tuple(ports)
        return joined(
            (number, port) for port in ports for number in port.numbers if (port.protocol, number) in self._claimed
        )

    def find_conflicts(self, ports: Iterable[PortKey]) -> dict[PortKey, str]:
        """Maps the ports that services could not get now to the programs that use them."""
        new = set(ports) - self._held().keys()
        found = {port: self.containers[port] for port in new if port in self.containers}
        others = new - found.keys()
        return found | (find_programs(others) if others else {})

    def find_silenced(self) -> dict[PortKey, str]:
        """Maps ports of services to the programs that use them too, and so get no connections.

        Programs still get connections to other addresses than the port's."""
        everywhere = {port for port, address in self._held().items() if not address}
        return find_programs(everywhere) if everywhere else {}

    def _held(self) -> Mapping[PortKey, str]:
        if self._claimed is None:
            self._claimed = self._programmed()
        return self._claimed

    def _programmed(self) -> dict[PortKey, str]:
        """The ports that an earlier agent process programmed."""
        with self._contexts.open() as nft:
            try:
                # nftables 1.0.6 finds only the last one if both are listed at once.
                listed = nft.run(f"list map ip {TABLE} ports") + nft.run(f"list set ip {TABLE} refused")
            except InternalError:  # the table does not exist yet
                return {}
        return {
            (protocol, number): "" if address == EVERYWHERE else address
            for protocol, numbers, address in _ELEMENT.findall(listed)
            for number in port_range(numbers)
        }

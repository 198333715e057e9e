"""Notices that the advertised address or the data path address has left the host, and finds the new one.

STATE/addresses says where each was last seen, because after a reboot the kernel no longer knows.
"""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import ip_address

from swarm.basics.names import ADDRESS_LOST
from swarm.concurrency.cancellation import run_shielded
from swarm.host import durable
from swarm.v1.types_pb2 import HostProblem

from agent.network.host.addresses import HostAddress, HostAddresses
from agent.network.host.routes import address_behind
from agent.node.addresses.choice import place_of, successor
from agent.node.description import is_own
from agent.node.options import Options
from agent.node.record import NodeRecord

log = logging.getLogger(__name__)

FILE_NAME = "addresses"

type Places = dict[str, list[HostAddress]]  # by address


class AddressWatch:
    """Follows the node's addresses when the host gets new ones.

    `change` replaces the `record`. `problems` names an address that is gone and has not been replaced."""

    def __init__(
        self,
        options: Options,
        host: HostAddresses,
        record: Callable[[], NodeRecord],
        change: Callable[[NodeRecord], Awaitable[None]],
    ) -> None:
        self._path, self._fixed = options.state / FILE_NAME, options.fixed_address
        self._host, self._record, self._change = host, record, change
        self._places: Places | None = None  # until the file is read
        self.problems: list[HostProblem] = []

    async def run(self) -> None:
        with self._host.changes() as changed:
            while True:
                await self.check()
                await changed()

    async def check(self) -> None:
        """Looks for addresses that are gone, and replaces them if it can. Raises OSError."""
        before = self._places if self._places is not None else await asyncio.to_thread(self._load)
        present, problems = await self._host.read(), []
        for address in self._addresses():
            place = before.get(address, [])
            if not await asyncio.to_thread(_is_gone, address, place, present):
                continue
            new = successor(address, place, present, await self._host.interfaces())
            if new and address != self._fixed:
                log.warning("this node moves from %s to %s", address, new)
                await self._change(self._record().moved(address, new))
            elif not self._record().behind_nat:  # others do not need its address
                problems.append(self._lost(address, new))
        self.problems = problems[:1]
        self._places = {each: place_of(each, present) or before.get(each, []) for each in self._addresses()}
        if self._places != before:
            await run_shielded(asyncio.to_thread(self._store, self._places))

    def _addresses(self) -> list[str]:
        record = self._record()
        return [each for each in (record.address, record.data_path_address) if each]

    def _lost(self, address: str, new: str) -> HostProblem:
        advice = f"give the host {address} again"
        if address == self._record().address:
            advice += f", or start swarmd there with --advertise-addr {new or 'ADDRESS'}"
            problem = f"no longer has its address {address}"
        else:
            advice += ", or give the same interface another address"
            problem = f"no longer has its data path address {address}"
        if new:
            problem += f"; it has {new} now, but the option --advertise-addr of its swarmd fixes the old one"
            advice += ", or without that option"
        return HostProblem(kind=ADDRESS_LOST, problem=problem, advice=advice)

    def _load(self) -> Places:
        try:
            stored = json.loads(self._path.read_bytes())
            return {address: [HostAddress(*one) for one in place] for address, place in stored.items()}
        except OSError, ValueError, TypeError, AttributeError:  # the subnet still shows most new addresses
            return {}

    def _store(self, places: Places) -> None:
        try:
            durable.write_atomically(self._path, json.dumps(places).encode())
        except OSError as error:
            log.error("%s cannot be written: %s; continuing without it", self._path, error)


def _is_gone(address: str, place: Sequence[HostAddress], present: Sequence[HostAddress]) -> bool:
    """Whether the host has lost this address.

    Some addresses work without an interface: by a local route, or behind 1:1 NAT."""
    if ip_address(address).is_loopback or any(one.ip == address for one in present):
        return False
    return not address_behind(address) and (bool(place) or not is_own(address))

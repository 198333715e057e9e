"""The networks of standalone containers, as files in `STATE/engine/networks`.

`bridge`, `host` and `none` exist always. Only `bridge` and user-defined networks have a subnet.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path

from google.protobuf.message import DecodeError
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.host import durable
from swarm.v1 import containers_pb2 as containers

DEFAULT = "bridge"
HOST = "host"
NONE = "none"
OVERLAY = "overlay"  # the driver of the swarm's networks, which are not stored here
PREDEFINED = (DEFAULT, HOST, NONE)


class NetworkStore:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._networks: dict[str, containers.LocalNetwork] = {}

    def load(self) -> None:
        """Reads the files. Ignores those that cannot be understood."""
        for path in sorted(self._directory.glob("[0-9a-f]*")):
            try:
                network = containers.LocalNetwork.FromString(path.read_bytes())
            except DecodeError:
                continue
            self._networks[network.id] = network

    def __iter__(self) -> Iterator[containers.LocalNetwork]:
        """Iterates over the networks in the order of their creation."""
        return iter(sorted(self._networks.values(), key=lambda one: (one.created_at.ToNanoseconds(), one.id)))

    async def put(self, network: containers.LocalNetwork) -> None:
        """Stores a network durably. Raises OSError."""
        await asyncio.to_thread(durable.make_directory, self._directory)
        await asyncio.to_thread(durable.write_atomically, self._directory / network.id, network.SerializeToString())
        self._networks[network.id] = network

    async def drop(self, network_id: str) -> None:
        """Removes a network from the store. No container finds the network meanwhile. Raises OSError, and keeps it then."""
        network = self._networks.pop(network_id)
        try:
            await asyncio.to_thread(durable.remove, self._directory / network_id)
        except OSError:
            self._networks[network_id] = network
            raise

    def by_name(self, name: str) -> containers.LocalNetwork | None:
        return next((network for network in self._networks.values() if network.spec.name == name), None)

    def find(self, reference: str) -> containers.LocalNetwork:
        """The network with this id, name, or beginning of an id. Raises NotFound and InvalidArgument."""
        found = self._networks.get(reference) or self.by_name(reference)
        if found is not None:
            return found
        beginning = [network for id_, network in self._networks.items() if reference and id_.startswith(reference)]
        if len(beginning) > 1:
            raise InvalidArgument(
                f"network {reference} is ambiguous ({len(beginning)} matches found based on ID prefix)"
            )
        if not beginning:
            raise NotFound(f"network {reference} not found")
        return beginning[0]

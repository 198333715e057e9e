"""Keeps the agent port open, through which managers and other nodes call this one. It follows the node's address."""

import logging
from collections.abc import Callable

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.pulse import Pulse
from swarm.identity.peers import TlsFiles
from swarm.network.addresses import join_address
from swarm.network.mesh import HOSTS, address_in
from swarm.rpc.servers import RpcServer

from agent.node.description import is_own
from agent.node.parts import NodeParts
from agent.node.record import NodeRecord, is_unknown_manager

log = logging.getLogger(__name__)

MESH_CHECK_INTERVAL = 2.0  # seconds between two looks for this host's address in the mesh


class AgentPort:
    """The servers of the agent port. A node also works without them, but others cannot reach its logs and images."""

    def __init__(
        self,
        parts: NodeParts,
        tls: TlsFiles,
        record: Callable[[], NodeRecord],
        add_services: Callable[[RpcServer], None],
    ) -> None:
        self._parts, self._tls, self._record, self._add_services = parts, tls, record, add_services
        self._moved = Pulse()
        self.problem = ""

    def moved(self) -> None:
        """Opens the port anew if the record has another listen address."""
        self._moved.beat()

    async def run(self) -> None:
        while True:
            host = self._record().listen_address
            await self._serve(host, until=lambda: self._record().listen_address != host)  # noqa: B023 – it is awaited here
            self.problem = ""

    async def run_in_mesh(self, has_mesh: Callable[[], bool]) -> None:
        """Opens the port also at this host's address in the mesh, once it has one. Nodes behind NAT call it there."""
        while not (has_mesh() and is_own(host := address_in(HOSTS, self._record().number))):
            await self._parts.sleep(MESH_CHECK_INTERVAL)
        await self._serve(host)

    async def _serve(self, host: str, until: Callable[[], object] = lambda: False) -> None:
        """Keeps the port open at `host`. Checks `until` after each move."""
        server = self._listen(host)
        try:
            if server is not None:
                await self._parts.until_serving()
                await run_shielded(server.start())
            await self._moved.wait_until(until)
        finally:
            if server is not None:
                await run_shielded(server.stop())

    def _listen(self, host: str) -> RpcServer | None:
        server = RpcServer(is_revoked=lambda peer: is_unknown_manager(peer, self._record().manager_ids))
        self._add_services(server)
        try:
            server.listen_tls(join_address(host, self._record().agent_port), self._tls.read)
        except SwarmError as error:
            self.problem = f"managers cannot reach this node's logs and images: {error}"
            log.error("%s", self.problem)
            return None
        return server

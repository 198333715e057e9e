"""Runs the probes of disks and tunnels, reports their fault, and makes the proxy obey the leader's verdict."""

import logging
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from swarm.basics import names
from swarm.concurrency.timers import sleep_about
from swarm.v1.types_pb2 import HostFault

from agent.network.kernel.rtnetlink import mac_bytes
from agent.network.overlay.tcp_echo import TcpEcho
from agent.node.fitness.disks import DiskProbe, hang_at
from agent.node.fitness.tunnels import TunnelProbe
from agent.node.paths import UNSUPPORTED, neighbours_of
from agent.proxy.proxy import Proxy
from agent.session.assigned import Assigned
from agent.session.client import SessionClient

log = logging.getLogger(__name__)

INTERVAL = 1.0  # seconds between two rounds
LONELY_ROUNDS = 60  # without a session; the verdict then lapses, because this may have become the last proxy


class FitnessWatch:
    def __init__(self, node_id: str, session: SessionClient, assigned: Assigned, proxy: Proxy) -> None:
        self._node_id, self._session, self._assigned, self._proxy = node_id, session, assigned, proxy
        self.is_unfit: bool | None = None  # None: no manager has said it yet
        self._lonely_rounds = 0
        self.fault: HostFault | None = None

    def take_verdict(self, *, is_unfit: bool) -> None:
        if is_unfit and not self.is_unfit:
            log.warning("the managers have taken this node out of service")
        elif self.is_unfit and not is_unfit:
            self._session.reopen()  # from then on, stopping tasks wait for this node again
        self.is_unfit = is_unfit

    async def run(self, state: Path, bridge: Callable[[], str]) -> None:
        """Probes the host until it is cancelled.

        `bridge` returns the name of the ingress network's bridge, or "" if there is none."""
        with ExitStack() as probes:
            disk, echo = probes.enter_context(closing(DiskProbe(state))), None
            try:
                echo = probes.enter_context(closing(TcpEcho()))
            except OSError as error:
                if error.errno not in UNSUPPORTED:
                    raise
                log.warning("this node cannot probe its tunnels with TCP: %s", error)
            tunnels = TunnelProbe(self._neighbours, self._tunnel_ends)
            while True:
                await sleep_about(INTERVAL)
                of_tunnels = None
                if echo is not None and (name := bridge()):
                    of_tunnels = tunnels.round(echo.read(name, partial(self._neighbours, reverse=True)))
                    echo.ask(tunnels.targets)
                self._report(disk.round() or of_tunnels, state)
                self._proxy.floating.hears_nobody = of_tunnels is not None and not self._session.connected_to
                await self._obey()

    def _neighbours(self, *, reverse: bool = False) -> dict[bytes, str]:
        nearest = neighbours_of(self._node_id, self._assigned.mirror.peers.values(), reverse=reverse)
        return {mac_bytes(names.bridge_mac(peer.number)): peer.node_id for peer in nearest}

    def _tunnel_ends(self) -> list[str]:
        peers = self._assigned.mirror.peers
        ends = filter(None, (peers.get(self._node_id), *neighbours_of(self._node_id, peers.values())))
        return [peer.data_path_address or peer.address for peer in ends]

    def _report(self, fault: HostFault | None, state: Path) -> None:
        if fault == self.fault:
            return
        self.fault = fault
        self._session.describe()
        if self._assigned.set_disk_hung(fault == hang_at(state)):  # a further disk does not have the assignments
            self._session.reopen()

    async def _obey(self) -> None:
        self._lonely_rounds = 0 if self._session.connected_to else self._lonely_rounds + 1
        if self._lonely_rounds >= LONELY_ROUNDS:
            self.is_unfit = False
        if self.is_unfit is not None:
            await self._proxy.set_unfit(self.is_unfit)

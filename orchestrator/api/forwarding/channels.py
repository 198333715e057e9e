"""Keeps this manager's connections to other managers and to agents, one for each peer.

A connection uses the certificate that was valid when it was opened. After a renewal, the next call to a peer opens a new
connection. The old connection closes when its calls have ended, at the latest after CLOSING_GRACE.

Each connection takes 100 kB and pings every two seconds. So only some stay open without a call, and only for a while.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import grpc
from swarm.basics.clock import seconds_of
from swarm.basics.names import AGENT_PORT
from swarm.identity.peers import TlsMaterial
from swarm.network.addresses import join_address
from swarm.network.mesh import agent_host
from swarm.rpc.channels import open_channel
from swarm.v1 import types_pb2

MAX_CHANNELS = 256  # if there are more, the least recently used one is closed when its calls have ended
IDLE = 60  # seconds without a call after which gRPC disconnects; the next call connects again
CLOSING_GRACE = 30.0  # seconds that calls on a replaced connection get to end
_NOWHERE = "127.0.0.1:0"  # no process can listen there


@dataclass
class _Open:
    address: str
    tls: TlsMaterial
    channel: grpc.aio.Channel
    peer_since: float

    def missed_return_of_peer(self, peer_since: float) -> bool:
        """Whether the peer has returned since the channel was opened, but the channel has not reconnected yet.

        gRPC would fail each call with its last error, until its next attempt."""
        return peer_since != self.peer_since and self.channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE


class PeerChannels:
    """The connections to all peers. `tls` returns this manager's current certificate.

    Calls to the agent of a node that `is_barred` fail as if it were unreachable."""

    def __init__(
        self,
        tls: Callable[[], TlsMaterial],
        *,
        is_barred: Callable[[types_pb2.Node], bool] = lambda _: False,
        max_channels: int = MAX_CHANNELS,
        closing_grace: float = CLOSING_GRACE,
    ) -> None:
        self._tls = tls
        self._is_barred = is_barred
        self._max_channels = max_channels
        self._closing_grace = closing_grace
        self._open: dict[tuple[str, str, bool], _Open] = {}  # the least recently used first
        self._closing: set[asyncio.Task[None]] = set()

    def to(
        self, address: str, expected_name: str, daemon: str = "manager", *, patient: bool = False, since: float = 0.0
    ) -> grpc.aio.Channel:
        """The channel to the peer at `address` (HOST:PORT). The peer's certificate must have the name `expected_name`.

        The daemons of one node share that name. Transfers share a second connection, which is `patient`.
        `since` is the time at which the peer last went down or came up, if that is known."""
        tls, key = self._tls(), (expected_name, daemon, patient)
        known = self._open.pop(key, None)
        if known is not None and (known.address != address or known.tls != tls or known.missed_return_of_peer(since)):
            self._retire(known, self._closing_grace)
            known = None
        if known is None:
            options = {"grpc.client_idle_timeout_ms": 1000 * IDLE}
            known = _Open(address, tls, open_channel(address, tls, expected_name, options, patient=patient), since)
        self._open[key] = known
        if len(self._open) > self._max_channels:
            self._retire(self._open.pop(next(iter(self._open))), math.inf)
        return known.channel

    async def call_once[T](
        self, address: str, expected_name: str, call: Callable[[grpc.aio.Channel], Awaitable[T]]
    ) -> T:
        """Makes a rare call on a connection of its own. The handshake costs less than the pings until the next call."""
        async with open_channel(address, self._tls(), expected_name) as channel:
            return await call(channel)

    def to_agent(self, node: types_pb2.Node, *, patient: bool = False) -> grpc.aio.Channel:
        """The channel to a node's agent."""
        address = _NOWHERE if self._is_barred(node) else agent_address(node)
        return self.to(address, node.id, "agent", patient=patient, since=seconds_of(node.status.since))

    def _retire(self, old: _Open, grace: float) -> None:
        closing = asyncio.get_running_loop().create_task(old.channel.close(grace))
        self._closing.add(closing)
        closing.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        """Closes all connections without waiting for their calls."""
        closing = [*self._closing]
        for task in closing:
            task.cancel()
        await asyncio.gather(
            *closing, *(known.channel.close() for known in self._open.values()), return_exceptions=True
        )
        self._open.clear()


def agent_address(node: types_pb2.Node, *, from_behind_nat: bool = False) -> str:
    """HOST:PORT at which a node's agent listens."""
    description = node.description
    host = agent_host(description.address, node.number, from_behind_nat=from_behind_nat)
    return join_address(host, description.agent_port or AGENT_PORT)

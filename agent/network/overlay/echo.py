"""Checks from one side whether tunnel packets pass to another host and back.

The agent sends a frame through the ingress network to the other host's bridge, and that host's agent sends one back. The
frames have an EtherType of their own, so the socket sees no other traffic. The reader pauses after a number of them, so a
container that sends such frames cannot keep the agent busy.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable

from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import sleep_about

ETHER_TYPE = 0x88B5  # reserved for local use by IEEE 802
PAUSE = 1.0  # seconds
TIMEOUT = 4.0
MAX_FRAMES = 200  # between two pauses
_REQUEST, _REPLY = b"?", b"!"


class TunnelEcho:
    """Checks whether tunnel packets pass to another host and back.

    `bridge` returns the name of the ingress network's bridge, or "" if there is none."""

    def __init__(self, bridge: Callable[[], str]) -> None:
        self._bridge = bridge
        self._socket: socket.socket | None = None
        self._unanswered: set[bytes] = set()  # MACs
        self._received = Pulse()

    async def serve(self) -> None:
        """Answers other hosts and takes their answers until it is cancelled. Raises OSError."""
        kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
        with socket.socket(socket.AF_PACKET, kind, socket.htons(ETHER_TYPE)) as self._socket:
            while True:
                for _ in range(MAX_FRAMES):
                    with contextlib.suppress(OSError):  # the bridge is gone
                        await self._take_frame(self._socket)
                await sleep_about(PAUSE)

    async def _take_frame(self, frames: socket.socket) -> None:
        data, (interface, _, kind, _, mac) = await asyncio.get_running_loop().sock_recvfrom(frames, 1)
        if interface != self._bridge() or kind != socket.PACKET_HOST:
            return
        if data == _REQUEST:
            frames.sendto(_REPLY, (interface, ETHER_TYPE, 0, 0, mac))
        else:
            self._unanswered.discard(mac)
            self._received.beat()

    async def is_lost(self, mac: bytes, size: int = 1) -> bool:
        """Whether `size` bytes to the bridge with this MAC get no answer. False if none can be sent."""
        if self._socket is None:
            return False
        try:
            self._socket.sendto(_REQUEST.ljust(size), (self._bridge(), ETHER_TYPE, 0, 0, mac))
        except OSError:
            return False
        self._unanswered.add(mac)
        return not await self._received.wait_until(lambda: mac not in self._unanswered, TIMEOUT)

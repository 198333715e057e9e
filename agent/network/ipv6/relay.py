"""The process that relays published ports from IPv6 to IPv4. It outlives `swarmd`.

A request on its socket is one line of JSON: the listeners of some publishers. Those of other publishers stay. The reply lists
the open listeners. A port that another process has is left out, and the next request tries it again.

After SIGTERM, or a request that leaves no listener, it closes its ports. It exits when its TCP connections have ended.

The kernel has no NAT64, HAProxy has no UDP, and `socat` needs a process for each port and connection. The relay calls the
host's own IPv4 port, so balancing and draining exist once. It uses about 21 MB, so it runs only if needed.
"""

import asyncio
import contextlib
import json
import logging
import os
import signal
import socket
import sys
from pathlib import Path

from swarm.host import footprint, logs
from swarm.host.readiness import announce_ready
from swarm.network.addresses import join_address

from agent.network.ipv6.datagrams import Datagrams
from agent.network.ipv6.listeners import MAX_MESSAGE, SOCKET, PortListener
from agent.network.ipv6.streams import RelayedStreams

log = logging.getLogger(__name__)

DRAIN_TIMEOUT = 3600.0  # seconds for open connections, after the ports were closed
EXPIRY_INTERVAL = 10.0  # seconds
_IP_FREEBIND = 15  # ip(7): the host may get the address later


class Relay:
    """The listeners of one host."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._streams, self._datagrams = RelayedStreams(), Datagrams()
        self._wanted: dict[str, list[PortListener]] = {}  # by publisher
        self._open: dict[PortListener, tuple[socket.socket, asyncio.Task[None]]] = {}
        self._refused: set[PortListener] = set()
        self._changing = asyncio.Lock()
        self._stopping = asyncio.Event()

    async def run(self, ready_fd: int) -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, self._stop)
        server = await asyncio.start_unix_server(self._answer, self._path, limit=MAX_MESSAGE)
        announce_ready(ready_fd)
        while not self._stopping.is_set():
            self._datagrams.expire(loop.time())
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), EXPIRY_INTERVAL)
        server.close()
        async with self._changing:
            await self._listen(set())
        if self._streams.connections:
            await asyncio.wait(self._streams.connections, timeout=DRAIN_TIMEOUT)

    def _stop(self) -> None:
        if not self._stopping.is_set():  # later the socket may be a successor's
            self._path.unlink(missing_ok=True)
            self._stopping.set()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, ValueError):  # `swarmd` repeats the request
            request = json.loads(await reader.readline())
            async with self._changing:
                if self._stopping.is_set():
                    return
                self._wanted |= {name: [PortListener(*one) for one in ports] for name, ports in request.items()}
                await self._listen({one for ports in self._wanted.values() for one in ports})
                if not any(self._wanted.values()):
                    self._stop()
                writer.write(json.dumps(list(self._open)).encode() + b"\n")
            await writer.drain()

    async def _listen(self, wanted: set[PortListener]) -> None:
        closing = [self._open.pop(one) for one in self._open.keys() - wanted]
        for _, task in closing:
            task.cancel()
        await asyncio.gather(*(task for _, task in closing), return_exceptions=True)
        for listening, _ in closing:
            listening.close()
        known, self._refused = self._refused, set()
        for one in wanted - self._open.keys():
            try:
                listening = _bind(one)
            except OSError as error:
                self._refused.add(one)
                if one not in known:
                    log.warning(
                        "%s/%s is not published: %s", join_address(one.address, one.number), one.protocol, error
                    )
                continue
            serve = self._streams.serve if one.protocol == "tcp" else self._datagrams.serve
            self._open[one] = listening, asyncio.create_task(serve(listening, one.target))


def _bind(listener: PortListener) -> socket.socket:
    is_tcp = listener.protocol == "tcp"
    with contextlib.ExitStack() as undo:
        made = undo.enter_context(socket.socket(socket.AF_INET6, socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM))
        made.setblocking(False)
        made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        made.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        if is_tcp:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # closed connections do not count
        else:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        made.bind((listener.address, listener.number))
        if is_tcp:
            made.listen(socket.SOMAXCONN)
        undo.pop_all()
    return made


async def _serve(path: Path, ready_fd: int) -> None:
    await Relay(path).run(ready_fd)


def main() -> None:
    _, run_dir, _, ready_fd = sys.argv
    footprint.bound_heaps()
    logs.set_up(name="swarm-ipv6")
    os.umask(0o077)
    asyncio.run(_serve(Path(run_dir) / SOCKET, int(ready_fd)))


if __name__ == "__main__":
    main()

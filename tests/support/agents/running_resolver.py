"""A resolver whose loop runs on a thread, with containers and upstream servers on loopback."""

import asyncio
import contextlib
import random
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from agent.network.dns.server import Container, Limits, Resolver
from agent.network.dns.sockets import ServeStream, SocketListener

TEST_TIMEOUT = 30.0  # seconds until a test gives up


class LocalResolver(Resolver):
    """A resolver with its own asyncio loop. Prepare it with `call`, then use it inside `running`."""

    def __init__(self, directory: Path, limits: Limits) -> None:
        super().__init__(directory, directory / "resolv.conf", random.Random(1), limits)
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._listeners: list[SocketListener] = []

    def call[T](self, function: Callable[[], T]) -> T:
        async def on_loop() -> T:
            return function()

        return self._runner.run(on_loop())

    def serve(self, sock: socket.socket, serve: ServeStream) -> None:
        self._listeners.append(self.call(lambda: self.clients.serve_connections(sock, serve)))

    def connect(self, serve: ServeStream) -> socket.socket:
        """A client whose connection `serve` handles."""
        sock = socket.create_server(("127.0.0.1", 0))
        self.serve(sock, serve)
        return socket.create_connection(sock.getsockname(), TEST_TIMEOUT)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        loop = self._runner.get_loop()
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()

    def add(self, description: dict[str, Any], datagrams: socket.socket, stream: socket.socket) -> str:
        """Serves a container on these sockets. Returns its id."""
        key = str(len(self._containers))
        self._containers[key] = self.call(lambda: Container(self, description, datagrams, stream))
        return key

    def close(self) -> None:
        for listener in self._listeners:
            listener.close()
        super().close()
        self._runner.close()


class LocalContainer:
    """A container on the network `n`, without a namespace."""

    def __init__(self, resolver: LocalResolver, **description: Any) -> None:
        datagrams, stream = socket.socket(type=socket.SOCK_DGRAM), socket.create_server(("127.0.0.1", 0))
        datagrams.bind(("127.0.0.1", 0))
        self._addresses = {socket.SOCK_DGRAM: datagrams.getsockname(), socket.SOCK_STREAM: stream.getsockname()}
        self.id = resolver.add({"networks": ["n"], "outside": False, **description}, datagrams, stream)

    def client(self, kind: socket.SocketKind = socket.SOCK_DGRAM) -> socket.socket:
        client = socket.socket(type=kind)
        client.settimeout(TEST_TIMEOUT)
        client.connect(self._addresses[kind])
        return client

"""A resolver whose loop runs on a thread, with containers and upstream servers on loopback."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Coroutine, Iterator
from typing import Any, TypeVar

from agent.network.resolver import Container, Resolver
from agent.network.resolver_loop import Loop

T = TypeVar("T")

PATIENCE = 30.0  # seconds until a test gives up


def completed(work: Coroutine[Any, Any, T]) -> T:
    """Runs `work` on a loop of its own."""
    results: list[T] = []

    async def task() -> None:
        try:
            results.append(await work)
        finally:
            loop.stop()

    with contextlib.closing(Loop()) as loop:
        loop.start(task())
        loop.run()
    return results[0]


@contextlib.contextmanager
def running(loop: Loop) -> Iterator[None]:
    thread = threading.Thread(target=loop.run)
    thread.start()
    try:
        yield
    finally:
        loop.stop()
        thread.join()


class LocalContainer:
    """A container on the network `n`, without a namespace."""

    def __init__(self, resolver: Resolver, **description: Any) -> None:
        datagrams, stream = socket.socket(type=socket.SOCK_DGRAM), socket.create_server(("127.0.0.1", 0))
        datagrams.bind(("127.0.0.1", 0))
        self._addresses = {socket.SOCK_DGRAM: datagrams.getsockname(), socket.SOCK_STREAM: stream.getsockname()}
        self.served = Container(resolver, {"networks": ["n"], "outside": False, **description}, datagrams, stream)

    def client(self, kind: socket.SocketKind = socket.SOCK_DGRAM) -> socket.socket:
        client = socket.socket(type=kind)
        client.settimeout(PATIENCE)
        client.connect(self._addresses[kind])
        return client

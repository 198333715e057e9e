"""Visitors of a port, and a server outside the swarm that shows what doing nothing costs."""

import contextlib
import itertools
import socket
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from orchestrator.lab import wiring
from orchestrator.lab.quickstart import BUSYBOX
from tests.bench.gaps.swarms import Host

BARE_PORT = 18080
TIMEOUT, PAUSE = 0.25, 0.05  # seconds for a request, and between two
OUTAGE = 1.0  # seconds; a shorter time without a response is noise of a busy machine


class Visitor:
    """It runs on the host `origin`, and is content with a response from any of the `entrances`."""

    def __init__(self, origin: Host, entrances: Sequence[Host], port: int) -> None:
        self._origin, self._targets = origin, [(host.address, port) for host in entrances]
        self._responses: list[float] = []

    def visit(self) -> bool:
        if is_served := any(map(self._responds, self._targets)):
            self._responses.append(time.monotonic())
        return is_served

    def is_served_since(self, moment: float) -> bool:
        return bool(self._responses) and self._responses[-1] > moment

    def outage(self, began: float) -> float:
        """All the seconds since then in which it got no response."""
        moments = [began, *(each for each in self._responses if each > began)]
        return sum(later - earlier for earlier, later in itertools.pairwise(moments) if later - earlier > OUTAGE)

    def _responds(self, target: tuple[str, int]) -> bool:
        with (
            contextlib.suppress(OSError),
            wiring.socket_in(self._origin.namespace, socket.AF_INET, socket.SOCK_STREAM) as connection,
        ):
            connection.settimeout(TIMEOUT)
            connection.connect(target)
            connection.sendall(b"HEAD / HTTP/1.0\r\n\r\n")
            return connection.recv(100).startswith(b"HTTP/")
        return False


@contextlib.contextmanager
def visiting(*visitors: Visitor) -> Iterator[None]:
    done = threading.Event()

    def repeat(visitor: Visitor) -> None:
        while not done.wait(PAUSE):
            visitor.visit()

    with ThreadPoolExecutor(len(visitors)) as pool:
        loops = [pool.submit(repeat, visitor) for visitor in visitors]
        try:
            yield
        finally:
            done.set()
    for loop in loops:
        loop.result()


@contextlib.contextmanager
def bare_server(host: Host) -> Iterator[None]:
    inside = "nsenter", f"--net={wiring.NAMESPACES / host.namespace}"
    with subprocess.Popen([*inside, BUSYBOX, "httpd", "-f", "-p", str(BARE_PORT), "-h", "/sys/class/net"]) as server:
        try:
            yield
        finally:
            server.kill()

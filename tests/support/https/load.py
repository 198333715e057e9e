"""Clients that send numbered messages to `application`, expect their echo, and never retry.

Each client is a thread with one connection. It opens another only if the server announced the end in time, or after a
loss. It does not look whether an idle connection was closed: a real client can lose that race, too.
"""

import contextlib
import http.client
import itertools
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

import websocket

from tests.support.https.site import Site
from tests.support.waiting import eventually

PAUSE = 0.05  # seconds between two requests of a client


class Lost(Exception):
    """The response is not the echo."""


@dataclass(frozen=True)
class Loss:
    client: str
    address: str
    began: float  # time.time() when the request was sent
    reason: str

    def __repr__(self) -> str:
        when = f"{time.strftime('%T', time.gmtime(self.began))}.{int(self.began % 1 * 1000):03}"
        return f"{when} {self.client} at {self.address}: {self.reason}"


@dataclass
class Requests:
    """What the clients have seen so far."""

    answered: Counter[tuple[str, str]] = field(default_factory=Counter)  # by client and address
    lost: list[Loss] = field(default_factory=list)
    closed: list[tuple[str, int]] = field(default_factory=list)  # WebSockets that a task closed: its name, the code

    def wait(self, count: int = 5, *, but: str = "") -> None:
        """Waits until each client has got `count` more responses, except for those of the address `but`."""
        goals = {client: seen + count for client, seen in self.answered.items() if client[1] != but}

        def reached() -> bool:
            assert all(self.answered[client] >= goal for client, goal in goals.items()), self.lost[-10:]
            return True

        eventually(reached, timeout=120)


Echo = Callable[
    [bytes], bool
]  # sends a message and checks the response; false if the connection must not be used again
Client = Callable[[Site, Requests], contextlib.AbstractContextManager[Echo]]


@contextlib.contextmanager
def keep_alive(site: Site, _: Requests, path: str = "/echo") -> Iterator[Echo]:
    """POSTs with HTTP/1.1. A proxy must not repeat a POST, so it cannot hide a loss."""

    def echo(message: bytes) -> bool:
        connection.request("POST", path, message)
        response = connection.getresponse()
        body = response.read()
        if response.status != 200 or (path == "/echo" and body != message):
            raise Lost(f"{response.status} {body[:80]!r}")
        return not response.will_close

    with contextlib.closing(site.connection()) as connection:
        yield echo


def slow(site: Site, requests: Requests) -> contextlib.AbstractContextManager[Echo]:
    """Nearly always has a request in flight."""
    return keep_alive(site, requests, "/slow/0.3")


@contextlib.contextmanager
def new_connections(site: Site, requests: Requests) -> Iterator[Echo]:
    with keep_alive(site, requests) as echo:
        yield lambda message: echo(message) and False


@contextlib.contextmanager
def http2(site: Site, _: Requests) -> Iterator[Echo]:
    """POSTs with HTTP/2. It writes the frames itself, because libraries either retry or give up at a GOAWAY."""
    data, headers, reset, settings, goaway, window_update = 0, 1, 3, 4, 7, 8
    end_stream, end_headers, acknowledge = 1, 4, 1
    fields = {":method": "POST", ":scheme": "https", ":path": "/echo", ":authority": site.domain}
    block = b"".join(b"\0%c%b%c%b" % (len(k), k.encode(), len(v), v.encode()) for k, v in fields.items())
    streams = itertools.count(1, 2)

    def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
        return len(payload).to_bytes(3) + struct.pack("!BBI", kind, flags, stream) + payload

    def echo(message: bytes) -> bool:
        stream, body, usable = next(streams), b"", True
        connection.sendall(frame(headers, end_headers, stream, block) + frame(data, end_stream, stream, message))
        while len(head := incoming.read(9)) == 9:
            kind, flags, number = struct.unpack("!BBI", head[3:])
            payload = incoming.read(int.from_bytes(head[:3]))
            if kind == settings and not flags & acknowledge:
                connection.sendall(frame(settings, acknowledge, 0))
            usable &= kind != goaway
            body += payload if kind == data else b""
            if number == stream and (kind == reset or (kind in (data, headers) and flags & end_stream)):
                break
        if body != message:
            raise Lost(f"{body[:80]!r}{'' if usable else ' after GOAWAY'}")
        return usable

    with site.connect("h2") as connection, connection.makefile("rb") as incoming:
        assert connection.selected_alpn_protocol() == "h2"
        wide_window = frame(window_update, 0, 0, (1 << 30).to_bytes(4))
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(settings, 0, 0) + wide_window)
        yield echo


@contextlib.contextmanager
def web_socket(site: Site, requests: Requests) -> Iterator[Echo]:
    """A WebSocket is lost if it ends without its task's close frame."""

    def echo(message: bytes) -> bool:
        with contextlib.suppress(OSError):  # the close frame may be here already
            connection.send_binary(message)
        frame = connection.recv_frame()
        if frame.opcode == websocket.ABNF.OPCODE_CLOSE:
            requests.closed.append((task, int.from_bytes(frame.data[:2])))
            return False
        if frame.data != message:
            raise Lost(repr(frame.data[:80]))
        return True

    with site.connect() as tls:
        connection = websocket.create_connection(f"wss://{site.domain}/", site.timeout, socket=tls)
        task = str(connection.recv())
        yield echo


CLIENTS: Sequence[Client] = (keep_alive, slow, new_connections, http2, web_socket)


@contextlib.contextmanager
def load(*sites: Site, clients: Sequence[Client] = CLIENTS, pause: float = PAUSE) -> Iterator[Requests]:
    """Runs each client against each site. The block begins when all have a response, and ends with their last one."""
    requests, stop = Requests(), threading.Event()

    def run(client: Client, site: Site, key: tuple[str, str]) -> None:
        numbers = itertools.count()
        while not stop.wait(pause):
            began = time.time()
            try:
                with client(site, requests) as echo:
                    while True:
                        usable = echo(b"message %d" % next(numbers))
                        requests.answered[key] += 1
                        if not usable or stop.wait(pause):
                            break
                        began = time.time()
            except (Lost, OSError, http.client.HTTPException, websocket.WebSocketException) as error:
                requests.lost.append(Loss(*key, began, repr(error)[:200]))

    threads = []
    for site, client in itertools.product(sites, clients):
        key = (f"{client.__name__} of {site.domain}", site.address)
        requests.answered[key] = 0
        threads.append(threading.Thread(target=run, args=(client, site, key)))
    for thread in threads:
        thread.start()
    try:
        requests.wait(1)
        yield requests
    finally:
        stop.set()
        for thread in threads:
            thread.join()

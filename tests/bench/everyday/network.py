"""The rows of names and traffic. This process is the client and the server, with sockets that it opens in the containers."""

import socket
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from dnslib import EDNS0, RR, A, DNSRecord

from agent.network.dns.protocol import RESOLVER_ADDRESS
from agent.network.kernel.namespaces import enter
from tests.bench.everyday.inputs import BASE, REGISTRY, Inputs
from tests.bench.everyday.rows import (
    ONCE,
    RUN,
    SERVICE,
    Figure,
    Make,
    Prepare,
    Run,
    Step,
    Turn,
    timed,
    wait_for,
)
from tests.bench.everyday.sides import MANAGER, WORKER
from tests.bench.subject import Missed

TIMEOUT = 10.0
DNS_PORT = 53
PORT, CONTAINER_PORT, SERVICE_PORT = 80, 8080, 8081
OUTSIDE = "outside.test"  # the name that the manager's host answers as an upstream server
_OVERLAY = "network create -d overlay --attachable net"

Address = tuple[str, int]


def inside(namespace: Path) -> ThreadPoolExecutor:
    """A thread whose sockets belong to this network namespace."""

    def move() -> None:
        with namespace.open() as file:
            enter(file.fileno())

    return ThreadPoolExecutor(1, initializer=move)


def _namespace(turn: Turn, name: str) -> Path:
    (container,) = turn.docker(f"ps -q -f name={name}").split()
    return Path(f"/proc/{turn.docker(f'inspect -f {{{{.State.Pid}}}} {container}').strip()}/ns/net")


def _socket(namespace: Path, kind: socket.SocketKind) -> socket.socket:
    with inside(namespace) as thread:
        return thread.submit(socket.socket, socket.AF_INET, kind).result()


@contextmanager
def _serving(server: socket.socket, address: Address, serve_one: Callable[[socket.socket], object]) -> Iterator[None]:
    def serve() -> None:
        with suppress(OSError):  # the block has ended
            while True:
                serve_one(server)

    with server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind(address)
        if server.type == socket.SOCK_STREAM:
            server.listen(1000)
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            with suppress(OSError):  # a UDP socket is not connected, but this wakes its reader
                server.shutdown(socket.SHUT_RDWR)
            thread.join()


# ----------------------------------------------------------------------------------------------------------------- names


def dns(inputs: Inputs) -> Iterator[Step]:
    tasks, queries, started = inputs.sized(50), inputs.sized(6_000), inputs.sized(30)
    yield Prepare(_OVERLAY)
    yield Prepare(f"{SERVICE} --name web --network net --replicas {tasks} {BASE}")
    yield Prepare(lambda turn: turn.docker(f"{RUN} --name client --network net --dns {turn.host.address} {BASE}"))
    yield wait_for(partial(_resolves, "tasks.web", tasks))
    for name, about, aim in (
        ("web", "a service", 2),
        ("tasks.web", f"`tasks.NAME` of {tasks}", 2),
        (OUTSIDE, "forwarded", 1),
    ):
        for at_once in (1, 32):
            measure = partial(_queries, name, queries // 4 if name == OUTSIDE else queries, at_once)
            yield Figure(f"a DNS query, {about}, {at_once} at a time", measure, aim=aim)
    yield Make(partial(inputs.publish, "pulled", inputs.sized(6_500)))
    yield Figure("p99 of DNS during a pull", partial(_p99, f"pull {REGISTRY}/pulled:1", 1), ONCE)
    yield Figure(
        f"p99 of DNS while {started} containers start", partial(_p99, f"{RUN} --network net {BASE}", started), ONCE
    )


@contextmanager
def _resolver(turn: Turn, name: str) -> Iterator[tuple[socket.socket, bytes]]:
    """The client's socket, and its query."""
    query = DNSRecord.question(name)
    query.add_ar(EDNS0(udp_len=1232))
    with _socket(_namespace(turn, "client"), socket.SOCK_DGRAM) as client:
        client.settimeout(TIMEOUT)
        client.connect((RESOLVER_ADDRESS, DNS_PORT))
        yield client, bytes(query.pack())


def _addresses(client: socket.socket) -> int:
    """How many records the next reply has."""
    return int.from_bytes(client.recv(4096)[6:8])


def _resolves(name: str, count: int, turn: Turn) -> bool:
    with _resolver(turn, name) as (client, query):
        client.send(query)
        return _addresses(client) == count


def _queries(name: str, count: int, at_once: int, turn: Turn) -> Run:
    def ask() -> int:
        addresses = 0
        for number in range(count + at_once):
            if number >= at_once:
                addresses += _addresses(client)
            if number < count:
                client.send(number.to_bytes(4)[2:] + query[2:])
        return addresses

    upstream = _socket(turn.host.namespace, socket.SOCK_DGRAM)
    with _resolver(turn, name) as (client, query), _serving(upstream, (turn.host.address, DNS_PORT), _upstream()):
        return _each(timed(turn, ask), count)


def _upstream() -> Callable[[socket.socket], None]:
    reply = DNSRecord.question(OUTSIDE).reply()
    reply.add_answer(RR(OUTSIDE, rdata=A("192.0.2.1")))
    packed = bytes(reply.pack())

    def answer(server: socket.socket) -> None:
        query, client = server.recvfrom(4096)
        if not query:
            raise ConnectionAbortedError
        server.sendto(query[:2] + packed[2:], client)

    return answer


def _p99(command: str, times: int, turn: Turn) -> Run:
    def ask() -> int:
        client.send(query)
        return _addresses(client)

    runs: list[Run] = []
    with _resolver(turn, "web") as (client, query), ThreadPoolExecutor(4) as pool:
        commands = [pool.submit(turn.docker, command) for _ in range(times)]
        while len(runs) < 100 or not all(one.done() for one in commands):
            runs.append(timed(turn, ask))
            time.sleep(0.002)
        for one in commands:
            one.result()
    return Run(statistics.quantiles((run.seconds for run in runs), n=100)[-1], 0, {run.work for run in runs})


def _each(run: Run, count: int) -> Run:
    return Run(run.seconds / count, run.cpu / count, run.work)


# --------------------------------------------------------------------------------------------------------------- traffic


def traffic(inputs: Inputs) -> Iterator[Step]:
    yield Prepare(_OVERLAY)
    yield Prepare(_balanced_service)
    yield Prepare(f"{RUN} --name published -p {CONTAINER_PORT}:{PORT} {BASE}")
    yield Prepare(f"{RUN} --name server --network net {BASE}")
    yield Prepare(f"{RUN} --name client --network net {BASE}")
    yield Prepare(f"{RUN} --name distant --network net {BASE}", on=WORKER)
    yield wait_for(partial(_resolves, "balanced", 1))
    paths = {
        "`run -p`": partial(_published, "published", CONTAINER_PORT),
        "a service's port": partial(_published, "balanced", SERVICE_PORT),
        "an overlay on one host": partial(_by_name, "server", MANAGER),
        "an overlay between hosts": partial(_by_name, "distant", WORKER),
        "a virtual IP": partial(_by_name, "balanced", MANAGER),
    }
    for about, path in paths.items():
        yield Figure(f"a new connection, {about}", partial(_transfer, path, inputs.sized(1_000), 1))
        yield Figure(f"{inputs.sized(200)} MB, {about}", partial(_transfer, path, 1, inputs.sized(200) * 1_000_000))


def _balanced_service(turn: Turn) -> None:
    """Docker balances only with IPVS. Without it, Docker's task gets its connections directly, which is less work."""
    balances = turn.side.lab is not None or Path("/proc/net/ip_vs").exists()
    port, endpoint = ("ingress", "vip") if balances else ("host", "dnsrr")
    ways = f"--endpoint-mode {endpoint} -p mode={port},published={SERVICE_PORT},target={PORT}"
    turn.docker(f"{SERVICE} --name balanced --network net --constraint node.role==manager {ways} {BASE}")


Way = tuple[Path, Path, Address]  # the namespaces of client and server, and what the client dials


def _published(container: str, port: int, turn: Turn) -> Way:
    return turn.on(WORKER).host.namespace, _namespace(turn, container), (turn.host.address, port)


def _by_name(name: str, host: int, turn: Turn) -> Way:
    with _resolver(turn, name) as (client, query):
        client.send(query)
        records = DNSRecord.parse(client.recv(4096)).rr
    if not records:
        raise Missed(f"{name} has no address")
    return _namespace(turn, "client"), _namespace(turn.on(host), name), (str(records[0].rdata), PORT)


def _transfer(way: Callable[[Turn], Way], connections: int, size: int, turn: Turn) -> Run:
    """The time of one connection, over which the server sends `size` bytes."""
    source, target, address = way(turn)
    piece, buffer = bytes(min(size, 1_000_000)), bytearray(1_000_000)

    def send(server: socket.socket) -> None:
        with server.accept()[0] as connection:
            for _ in range(size // len(piece)):
                connection.sendall(piece)

    def fetch() -> int:
        received = 0
        for _ in range(connections):
            with socket.create_connection(address, TIMEOUT) as connection:
                while count := connection.recv_into(buffer):
                    received += count
        return received

    with _serving(_socket(target, socket.SOCK_STREAM), ("0.0.0.0", PORT), send), inside(source) as client:
        return _each(timed(turn, lambda: client.submit(fetch).result()), connections)

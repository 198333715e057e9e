"""The users of the stacks. They run on this machine, so no fault can take their records."""

import contextlib
import http.client
import itertools
import json
import re
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

from orchestrator.lab import wiring
from tests.soak import album, projects, shop
from tests.soak.facts import Ack, Album, Container, Probe, Problem, Reading, Span, Write
from tests.soak.plan import ALBUM, BLOG, LEDGER, STEADY
from tests.soak.projects import WRITER_PORTS
from tests.support.https.site import Site
from tests.support.lab import TestLab
from tests.support.waiting import eventually

PAGES, ORDERS, UPLOADS = OF_SHOP = (
    "pages",
    "orders",
    "uploads",
)  # clients; those of the blog and the album have their stacks' names
CROWD, BARE = "the crowd", "a bare server"
PAUSE = 0.4  # seconds between two steps of each loop
STATUS_PAUSE = 4.0
FAILURES = (AssertionError, OSError, http.client.HTTPException)


def numbers_in(rows: str) -> frozenset[int]:
    """The writes in the writer's file. A power cut may have left a part of one."""
    return frozenset(map(int, re.findall(r"<(\d+)>", rows)))


def floating_address(lab: TestLab) -> str:
    return str(lab.layout.subnet[222])


def _text(site: Site, path: str = "/", body: str = "") -> str:
    """Raises one of FAILURES, as the following functions do."""
    response = site.request(path, body.encode() or None, {"Content-Type": "application/x-www-form-urlencoded"})
    assert response.status == 200, f"status {response.status}"
    return response.body.decode()


def version_of(site: Site) -> str:
    found = re.search(r"release ([\w-]+)", _text(site))
    assert found, "the page is not the shop's"
    return found[1]


def write(site: Site, what: str, name: str) -> str:
    return _text(site, "/orders", f"item={name}") if what == ORDERS else _text(site, f"/uploads/{name}", name)


def stored(site: Site, what: str) -> set[str]:
    found = site.request(f"/{what}").json()[what]
    return {each["item"] for each in found} if what == ORDERS else set(found)


@contextlib.contextmanager
def _repeating(pause: float, *steps: Callable[[], None]) -> Iterator[None]:
    done = threading.Event()

    def repeat(step: Callable[[], None]) -> None:
        while not done.wait(pause):
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        loops = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            done.set()
    for loop in loops:
        loop.result()


class Clients:
    """Users of all stacks, and watchers of the containers and of `status`."""

    def __init__(
        self,
        lab: TestLab,
        containers: Callable[[], list[Container]],
        status: Callable[[str], list[Problem]],
        timeout: float,
    ) -> None:
        self._lab, self._containers, self._status = lab, containers, status
        self.shop = Site(shop.DOMAIN, floating_address(lab), lab.swarmctl("route", "ca"), timeout=timeout)
        self._blog = replace(self.shop, domain=projects.DOMAIN)
        self._album = replace(self.shop, domain=album.DOMAIN)
        self._numbers, self._names = itertools.count(1), map(str, itertools.count(1))
        self._writer_ports = list(WRITER_PORTS.values())  # the one that responded last comes first
        self._probes: dict[str, list[Probe]] = {client: [] for client in (BLOG, ALBUM, *OF_SHOP, CROWD, BARE)}
        self.manager = STEADY  # the one to ask; each round chooses one that its faults spare
        self.acks: list[Ack] = []
        self.photos: list[Ack] = []
        self.confirmed: dict[str, list[Write]] = {ORDERS: [], UPLOADS: []}
        self.readings: list[Reading] = []
        self.versions: set[str] = set()  # of the small stacks, that have answered
        self.sightings: set[tuple[Container, ...]] = set()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        visit = partial(self._probe, BLOG, lambda: self.versions.add(_text(self._blog)))
        upload = partial(self._probe, ALBUM, self._upload_photo)
        with self.shopping(), _repeating(PAUSE, visit, upload, self._write, self._watch):
            yield

    @contextlib.contextmanager
    def shopping(self) -> Iterator[None]:
        """Only the clients of the production example, and the watcher of `status`."""
        requests = {PAGES: partial(version_of, self.shop)}
        requests |= {what: partial(self._buy, what) for what in self.confirmed}
        probes = [partial(self._probe, client, request) for client, request in requests.items()]
        with _repeating(PAUSE, *probes), _repeating(STATUS_PAUSE, self._read_status):
            yield

    def crowd(self) -> contextlib.AbstractContextManager[None]:
        """Up to 20 further pages a second."""
        return _repeating(PAUSE, *[partial(self._probe, CROWD, partial(version_of, self.shop))] * 8)

    @contextlib.contextmanager
    def beside_bare_server(self, host: str) -> Iterator[None]:
        """The client BARE connects to a port of that host, with which the swarm has nothing to do."""
        place = self._lab.host(host)
        with wiring.socket_in(place.namespace, socket.AF_INET, socket.SOCK_STREAM) as server:
            server.bind((place.address, 0))
            server.listen()
            server.settimeout(self.shop.timeout)

            def call() -> None:
                with socket.create_connection(server.getsockname(), self.shop.timeout):
                    server.accept()[0].close()

            with _repeating(PAUSE, partial(self._probe, BARE, call)):
                yield

    def since(self, began: float, clients: Iterable[str] = (BLOG, ALBUM, *OF_SHOP)) -> dict[str, list[Probe]]:
        return {client: [each for each in self._probes[client] if each.ended >= began] for client in clients}

    def shop_versions(self) -> set[str]:
        """Those of the web servers, and of the worker that ships a new order."""
        name = next(self._names)
        write(self.shop, ORDERS, name)

        def shippers() -> set[str]:
            orders = self.shop.request("/orders").json()[ORDERS]
            return {each["shipped_by"] for each in orders if each["item"] == name} - {""}

        return eventually(shippers, period=1) | {version_of(self.shop) for _ in range(6)}

    def entrances(self) -> dict[str, dict[str, str]]:
        """The hosts at which each small stack responds, with their addresses."""
        hosts = {BLOG: self._lab.layout.managers, LEDGER: self._lab.layout.hosts}
        return {stack: {host.name: host.address for host in own} for stack, own in hosts.items()}

    def reaches(self, stack: str, address: str) -> bool:
        with contextlib.suppress(*FAILURES):
            return bool(
                _text(replace(self._blog, address=address)) if stack == BLOG else self._ask_writer(address, "/")
            )
        return False

    def ledger(self) -> tuple[str, frozenset[int]] | None:
        """The writer's node, and the writes that it has. None without a whole response."""
        rows = self._ask_writer(self.shop.address, "/cgi-bin/read")
        end = re.search(r"end (\w+)$", rows)
        return (end[1], numbers_in(rows)) if end else None

    def album(self) -> Album:
        """Raises one of FAILURES."""
        return Album(**json.loads(_text(self._album, "/contents")))

    def _upload_photo(self) -> None:
        number = next(self._numbers)
        answer = Album(**json.loads(_text(self._album, f"/upload/{number}", "photo")))
        self.photos.append(Ack(number, answer.node))
        self.versions.add(answer.version)

    def _probe(self, client: str, request: Callable[[], object]) -> None:
        began, error = time.time(), ""
        try:
            request()
        except FAILURES as failure:
            error = f"{time.strftime('%H:%M:%S')} {failure}"
        self._probes[client].append(Probe(began, time.time(), error))

    def _buy(self, what: str) -> None:
        began, name = time.time(), next(self._names)
        write(self.shop, what, name)
        self.confirmed[what].append(Write(name, Span(began, time.time())))

    def _read_status(self) -> None:
        began, problems = time.time(), self._status(self.manager)
        self.readings.append(Reading(Span(began, time.time()), problems))

    def _write(self) -> None:
        """It enters at each host in turn, so it would also reach a writer that the managers have given up."""
        number, hosts = next(self._numbers), self._lab.layout.hosts
        response = self._ask_writer(hosts[number % len(hosts)].address, f"/cgi-bin/append?{number}")
        if found := re.fullmatch(r"stored (\w+) (\S+)", response):
            self.acks.append(Ack(number, found[1]))
            self.versions.add(found[2])

    def _watch(self) -> None:
        self.sightings.add(tuple(self._containers()))

    def _ask_writer(self, address: str, path: str) -> str:
        """The body of a successful response, or else nothing."""
        for port in self._writer_ports:
            with contextlib.suppress(*FAILURES):
                response = self._lab.fetch(f"http://{address}:{port}{path}")
                self._writer_ports = sorted(self._writer_ports, key=lambda each: each != port)
                return response
        return ""

"""A shop lives on a bad network: constant loss, gaps, and hosts that get new addresses. Nobody types a command.

Each host gets a gap and a new address in turn. That repeats for SWARM_TEST_MINUTES, and SWARM_TEST_SEED chooses the gaps.
"""

import contextlib
import itertools
import os
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.soak import maintenance
from tests.soak.clients import FAILURES
from tests.support.examples import base_image
from tests.support.https.site import Site
from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

MINUTES = float(os.environ.get("SWARM_TEST_MINUTES", "0"))
SEED = int(os.environ.get("SWARM_TEST_SEED", "1"))
LOSS = "loss=2.54%"  # of each link; a packet between two hosts crosses two, so 5 % are lost
LONGEST_GAP, REST = 10.0, 20.0  # seconds
DOMAIN, DB = "shop.test", "shop_db"
COMPOSE = f"""
services:
  db:
    image: examples
    command: postgres-server
    user: postgres
    stop_signal: SIGINT
    environment: {{POSTGRES_PASSWORD_FILE: /run/secrets/password}}
    secrets: [password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {{test: pg_isready -h 127.0.0.1, start_period: 10m, start_interval: 1s}}
  web:
    image: examples
    command: python3 /web.py
    init: true
    configs: [{{source: web, target: /web.py}}]
    x-domains: ["{DOMAIN},port=8000"]
    deploy: {{replicas: 2}}
volumes:
  data: {{x-copies: {{count: 1, every: 15s, failover: 30s}}}}
secrets:
  password: {{content: umbrellas}}
configs:
  web: {{file: web.py}}
"""
WEB = """
import contextlib, http.server, psycopg2

class Orders(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()

    def do_POST(self):
        number = int(self.rfile.read(int(self.headers["Content-Length"])))
        try:
            login = "host=db user=postgres password=umbrellas connect_timeout=5 tcp_user_timeout=15000"
            with contextlib.closing(psycopg2.connect(login)) as connection, connection:
                connection.cursor().execute("INSERT INTO orders VALUES (%s)", [number])
        except psycopg2.Error:
            self.send_error(503)
        else:
            self.do_GET()

http.server.ThreadingHTTPServer(("", 8000), Orders).serve_forever()
"""


class Shop:
    """Its customer orders through the proxy of each manager in turn, at the address that the host has then."""

    def __init__(self, lab: TestLab) -> None:
        self.lab, self._authority = lab, lab.swarmctl("route", "ca")
        self.confirmed: dict[int, str] = {}  # the proxy of each order

    def sql(self, query: str) -> str:
        return self.lab.swarmctl("exec", f"{DB}.1", "psql", "-Atc", query)

    def database(self) -> tuple[list[str], str]:
        """It changes with any restart, also one of the container alone or after a crash of PostgreSQL."""
        started = self.sql("SELECT backend_start FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
        return [task.id for task in self.lab.tasks(DB)], started

    @contextlib.contextmanager
    def ordering(self) -> Iterator[None]:
        done = threading.Event()

        def order() -> None:
            for number in itertools.count():
                if done.wait(0.2):
                    return
                host = self.lab.layout.managers[number % len(self.lab.layout.managers)]
                site = Site(DOMAIN, host.address, self._authority, timeout=5)
                with contextlib.suppress(*FAILURES):
                    if site.request("/", str(number).encode()).status == 200:
                        self.confirmed[number] = host.name

        with ThreadPoolExecutor(1) as thread:
            customer = thread.submit(order)
            try:
                yield
            finally:
                done.set()
        customer.result()

    def wait_until_whole(self) -> None:
        """Each node is ready at its address, and each proxy takes orders."""
        layout, known = self.lab.layout, len(self.confirmed)

        def is_whole() -> bool:
            nodes = {
                name: (node["status"]["state"], node["description"]["address"])
                for name, node in self.lab.nodes().items()
            }
            assert nodes == {host.name: ("ready", host.address) for host in layout.hosts}
            assert set(list(self.confirmed.values())[known:]) == {host.name for host in layout.managers}
            return self.lab.managers_reachable()

        eventually(is_whole, timeout=120, period=1)


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "web.py").write_text(WEB)
    with temporary_lab(3, 1, with_registry=False, encrypted=True) as lab:
        maintenance.seal(lab)
        lab.swarmctl("image", "import", "--quiet", str(base_image()), "examples", timeout=600)
        lab.swarmctl("stack", "deploy", "--quiet", "-c", str(tmp_path / "compose.yaml"), "shop", timeout=600)
        shop = Shop(lab)
        shop.sql("CREATE TABLE orders (id int PRIMARY KEY)")
        eventually(lambda: " ago" in lab.swarmctl("volume", "ls").partition("(copy,")[2], timeout=180, period=1)
        lab.use_default_heartbeat()
        yield shop


def _faults() -> Iterator[str]:
    chance = random.Random(SEED)
    yield f"gap={LONGEST_GAP}"
    while True:
        yield "new-address"
        yield f"gap={chance.uniform(1, LONGEST_GAP):.1f}"


@pytest.mark.exclusive
def test_the_database_never_restarts_and_loses_no_write(shop: Shop) -> None:
    lab, first, faults = shop.lab, shop.database(), _faults()
    primary = lab.running(DB)[0].node
    hosts = sorted((host.name for host in lab.layout.hosts), key=lambda name: name != primary)
    with shop.ordering():
        lab.break_hosts(LOSS)
        shop.wait_until_whole()
        deadline = time.monotonic() + MINUTES * 60
        for turn, host in enumerate(itertools.cycle(hosts)):
            if turn >= len(hosts) and time.monotonic() > deadline:
                break
            for fault in itertools.islice(faults, 2):
                print(f"{time.strftime('%H:%M:%S')} {fault} {host}, after {len(shop.confirmed)} orders", flush=True)
                lab.break_hosts(fault, host)
                time.sleep(float(fault.partition("=")[2] or 0) + REST)  # the pace of the faults
                shop.wait_until_whole()
                assert eventually(shop.database) == first, f"{fault} {host} has restarted the database"
    stored = set(map(int, eventually(lambda: shop.sql("SELECT id FROM orders")).split()))
    assert not shop.confirmed.keys() - stored, "confirmed orders are lost"

"""A shop on three hosts that includes compose-examples/postgres-ha as its README says, and archives to a real S3 server.

A customer orders through the floating address. Each request inserts a row, so a response with 200 is a confirmed write.
"""

import asyncio
import http.client
import json
import re
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path

import yaml

from orchestrator.lab import hosts, wiring
from tests.support import s3
from tests.support.examples import EXAMPLES
from tests.support.https.site import Site
from tests.support.lab import Task, TestLab, isolate, temporary_lab
from tests.support.labs.registries import beside_registry
from tests.support.production import add_base_images
from tests.support.waiting import eventually

EXAMPLE = EXAMPLES / "postgres-ha"
README = (EXAMPLE / "README.md").read_text()
MEMBERS, ETCD, ARCHIVE, WEB = "shop_postgres", "shop_postgres-etcd", "shop_postgres-archive", "shop_web"
# Patroni's names. If their hosts lose power in this order, each host does so once.
ROLES = ("replica", "sync_standby", "leader")
TLS_PORT = 9443
# pgBackRest speaks only HTTPS.
TLS_PROXY = """
global
    maxconn 100
    lua-load delay.lua
listen s3
    mode http
    timeout connect 10s
    timeout client 1m
    timeout server 1m
    bind {address}:{tls_port} ssl crt s3.pem
    {rule}
    server s3 {address}:{port}
"""
# The rule `http-request lua.delay` adds the latency of a cloud.
DELAY = 'core.register_action("delay", {"http-req"}, function() core.msleep(100) end)'
# It knows only what the README puts into its environment.
APPLICATION = """
import contextlib, http.server, psycopg2

class Orders(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()

    def do_POST(self):
        number = int(self.rfile.read(int(self.headers["Content-Length"])))
        try:
            with contextlib.closing(psycopg2.connect(connect_timeout=2)) as connection:
                connection.cursor().execute("INSERT INTO orders VALUES (%s)", [number])
                connection.commit()
            self.send_response(200)
        except psycopg2.Error:
            self.send_response(503)
        self.end_headers()

http.server.ThreadingHTTPServer(("", 8000), Orders).serve_forever()
"""


def stack_of(application: str, domain: str) -> dict:
    """The README's Compose file. Its service `web` runs this Python program on each host."""
    stack = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", README, re.DOTALL)[0])
    stack["services"]["web"] |= {
        "build": "postgres-ha",
        "command": ["python3", "-c", application],
        "stop_signal": "SIGKILL",
        "x-domains": [f"{domain},port=8000"],
        "deploy": {"mode": "global"},
    }
    return stack


@dataclass
class Writes:
    confirmed: int = 0
    lost: int = 0  # of all rows that were ever confirmed
    longest_pause: float = 0.0  # seconds


class Shop:
    def __init__(self, lab: TestLab, directory: Path) -> None:
        self.lab, self.directory = lab, directory
        self.site = Site("shop.test", str(lab.layout.subnet[222]), timeout=3)
        self.confirmed: set[int] = set()
        self._numbers = count(1)
        self._s3 = lab.layout.registry_address

    def _run(self, *command: str) -> None:
        subprocess.run(command, cwd=self.directory, check=True, capture_output=True, timeout=60)

    def prepare(self) -> None:
        """Makes the project's files and the bucket."""
        shutil.copytree(EXAMPLE, self.directory / "postgres-ha")
        files = ("-keyout", "s3.pem.key", "-out", "s3.pem")
        self._run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={self._s3}", *files)
        (self.directory / "password").write_text("open 'sesame'\n")
        (self.directory / "archive.conf").write_text(
            (EXAMPLE / "archive.conf")
            .read_text()
            .replace("s3.example.com", f"{self._s3}:{TLS_PORT}")
            .replace("key=change-me", "key=ann")
            .replace("secret=change-me", "secret=umbrellas")
        )
        signed = ("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "ann:umbrellas")
        request = ("-X", "PUT", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
        self._run("curl", "--fail", "--noproxy", "*", *signed, *request, f"http://{self._s3}:{s3.PORT}/backups")

    @contextmanager
    def archive(self, rule: str = "") -> Iterator[None]:
        """Makes the S3 server reachable, behind this rule of HAProxy."""
        settings = TLS_PROXY.format(address=self._s3, tls_port=TLS_PORT, port=s3.PORT, rule=rule)
        (self.directory / "tls.cfg").write_text(settings)
        (self.directory / "delay.lua").write_text(DELAY)
        with subprocess.Popen([*beside_registry(self.lab), "haproxy", "-f", "tls.cfg"], cwd=self.directory) as proxy:
            try:
                eventually(lambda: socket.create_connection((self._s3, TLS_PORT), 3)).close()
                yield
            finally:
                proxy.kill()

    def write_files(self, version: int) -> None:
        """Another version replaces all tasks of the example, as a new image would."""
        stack = stack_of(APPLICATION, "shop.test")
        changed = {"environment": {"VERSION": str(version)}, "deploy": {"update_config": {"monitor": "500ms"}}}
        trust = {"volumes": [f"{self.directory}/s3.pem:/etc/ssl/certs/ca-certificates.crt:ro"]}
        changes = {
            "db": changed,
            "postgres": changed | trust,
            "postgres-etcd": changed,
            "postgres-archive": {"deploy": {"x-schedule": "@yearly"}},  # only `archives` starts it
        }
        stack["include"] = [{"path": [*stack["include"], "changes.yaml"]}]
        (self.directory / "changes.yaml").write_text(yaml.safe_dump({"services": changes}))
        (self.directory / "compose.yaml").write_text(yaml.safe_dump(stack))

    def deploy(self, *flags: str) -> str:
        file = str(self.directory / "compose.yaml")
        return self.lab.swarmctl("stack", "deploy", "--quiet", *flags, "-c", file, "shop", timeout=600)

    def create(self) -> None:
        self.write_files(0)
        self.deploy()
        self.members()
        assert self.archives()

    def archives(self) -> bool:
        """Runs the scheduled job now."""
        return self.lab.run("service", "restart", "--quiet", ARCHIVE, timeout=300).returncode == 0

    def sql(self, query: str) -> str:
        """Asks from the application's container."""
        return self.lab.swarmctl("exec", self.lab.running(WEB)[0].id, "psql", "-Atc", query).strip()

    def lost(self) -> set[int]:
        return self.confirmed - set(map(int, eventually(lambda: self.sql("SELECT id FROM orders")).split()))

    def members(self) -> dict[str, Task]:
        """The tasks by their roles. Waits until the database is whole, so that it can lose another host."""

        def find() -> dict[str, Task]:
            assert all(len(self.lab.running(service)) == 3 for service in (MEMBERS, ETCD, WEB))
            tasks = {task.name: task for task in self.lab.running(MEMBERS)}
            cluster = self.lab.swarmctl("exec", f"{MEMBERS}.1", "wget", "-qO-", "http://127.0.0.1:8008/cluster")
            members = json.loads(cluster)["members"]
            roles = {member["role"]: member["name"] for member in members if member["state"] == "running"}
            assert roles.keys() == set(ROLES), members
            return {role: tasks[f"{MEMBERS}.{name[-1]}"] for role, name in roles.items()}

        return eventually(find, timeout=300, period=0.5)

    @contextmanager
    def writing(self) -> Iterator[Writes]:
        """Orders before, during and after the block. The result is filled in at its end."""
        times: list[float] = []
        writes, done = Writes(), threading.Event()

        def order() -> None:
            while not done.wait(0.1):
                number = next(self._numbers)
                with suppress(OSError, http.client.HTTPException):
                    if self.site.request(body=str(number).encode()).status == 200:
                        self.confirmed.add(number)
                        times.append(time.monotonic())

        def wait_for_orders() -> None:
            before = len(times)
            eventually(lambda: len(times) > before + 5, timeout=240)

        with ThreadPoolExecutor() as pool:
            customer = pool.submit(order)
            try:
                wait_for_orders()
                yield writes
                wait_for_orders()
            finally:
                done.set()
        customer.result()
        writes.confirmed, writes.lost = len(times), len(self.lost())
        writes.longest_pause = max(later - earlier for earlier, later in pairwise(times))

    def cut_power(self, host: str) -> Writes:
        """The host stays off until writes continue. Returns when it is back."""
        with self.writing() as writes:
            self.lab.cut(host)  # or its kernel would close the connections of the killed processes
            self.lab.kill(host)
        asyncio.run(wiring.wire_host(self.lab.layout, self.lab.host(host)))
        isolate(self.lab, host)  # before its daemon starts
        asyncio.run(hosts.start_daemon(self.lab.host(host)))

        def ask(service: str, *command: str) -> str:
            """The managers may not have noticed the power cut yet, so only a task's own answer counts."""
            here = [task.id for task in self.lab.running(service) if task.node == host]
            return self.lab.swarmctl("exec", here[0], *command)

        eventually(lambda: ask(ETCD, "wget", "-qO-", "http://127.0.0.1:2379/health"), timeout=300, period=0.5)
        streams = "SELECT 1 FROM pg_stat_wal_receiver WHERE status = 'streaming'"
        eventually(lambda: ask(MEMBERS, "psql", "-Atc", streams), timeout=300, period=0.5)
        return writes

    def drain(self, host: str) -> Writes:
        with self.writing() as writes:
            drained = self.lab.run("node", "drain", host, timeout=300)
            assert drained.returncode == 10 and f"Stays on {host}: {MEMBERS}-" in drained.stderr, drained.stderr
            assert f"Keeps running on {host}: {MEMBERS}." in drained.stderr, drained.stderr
        self.lab.swarmctl("node", "update", "--availability", "active", host)
        return writes

    def update(self) -> Writes:
        with self.writing() as writes:
            self.write_files(next(self._numbers))
            self.deploy()
        return writes


@contextmanager
def running_shop(directory: Path, create: Callable[[Shop], None] = Shop.create) -> Iterator[Shop]:
    """It has one backup. A host that loses power also loses what it has not synced."""
    (directory / "s3").mkdir()
    with (
        temporary_lab(3, 0, with_registry=False, disks=True) as lab,
        s3.serving(directory / "s3", lab.layout.registry_address, *beside_registry(lab)),
    ):
        isolate(lab, "m1", "m2", "m3")  # the names of stopped tasks would be asked upstream
        shop = Shop(lab, directory)
        shop.prepare()
        lab.swarmctl("swarm", "update", "--proxy-address", shop.site.address)
        add_base_images(lab)
        with shop.archive():
            create(shop)
        eventually(lambda: shop.sql("CREATE TABLE IF NOT EXISTS orders (id int PRIMARY KEY)"))
        yield shop

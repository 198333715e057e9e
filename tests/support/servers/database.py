"""compose-examples/postgres-ha behind the floating address of test servers. It has no archive."""

import json
import shlex

import yaml

from tests.support.examples import DEBIAN, debian_image
from tests.support.postgres_ha import EXAMPLE, ROLES, stack_of
from tests.support.servers.floating import ADDRESS, TIMEOUT, FloatingSite
from tests.support.servers.host import Host
from tests.support.waiting import eventually

ORDER = "https://orders.test/order"
_WEB_TASK = "$(swarmctl service ps -q --filter desired-state=running --filter node=server1 orders_web)"
# Each request inserts a row. The ETag of the response is its id.
_APPLICATION = """
import contextlib, http.server, psycopg2, uuid

class Orders(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        order, status = uuid.uuid4().hex, 200
        if self.path == "/order":
            try:
                with contextlib.closing(psycopg2.connect(connect_timeout=2)) as connection:
                    connection.cursor().execute("INSERT INTO orders VALUES (%s)", [order])
                    connection.commit()
            except psycopg2.Error:
                status = 503
        self.send_response(status)
        self.send_header("ETag", order)
        self.end_headers()

http.server.ThreadingHTTPServer(("", 8000), Orders).serve_forever()
"""


class Orders:
    def __init__(self, swarm: FloatingSite) -> None:
        """Deploys the stack."""
        self._site, self._first = swarm.site, swarm.site.hosts[0]
        first = self._first
        first.put("/root/orders/postgres-ha", EXAMPLE)
        first.put("/root/orders/compose.yaml", yaml.safe_dump(stack_of(_APPLICATION, "orders.test")))
        first.put("/root/orders/password", "sesame\n")
        first.put(
            "/root/orders/archive.conf", (EXAMPLE / "archive.conf").read_text().replace("s3.example.com", "127.0.0.1")
        )
        first.swarmctl("image", "import", "-q", "-", DEBIAN, stdin=debian_image().read_bytes(), timeout=TIMEOUT)
        first.run("cd /root/orders; swarmctl stack deploy --quiet orders", timeout=2 * TIMEOUT)
        self._site.laptop.run(f"echo {ADDRESS} orders.test >>/etc/hosts", user="root")
        self._sql("CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY)")

    def _inside(self, task: str, *command: str) -> str:
        return self._first.swarmctl("exec", f"orders_{task}", *command).stdout

    def _sql(self, query: str) -> str:
        return eventually(
            lambda: self._first.run(f"swarmctl exec {_WEB_TASK} psql -Atc {shlex.quote(query)}").stdout,
            timeout=TIMEOUT,
            period=1,
        )

    def stored(self) -> set[str]:
        return set(self._sql("SELECT id FROM orders").split())

    def roles(self) -> dict[Host, str]:
        """Patroni's role on each server. Waits until the database is whole, so that it can lose another one."""

        def find() -> dict[Host, str]:
            streams = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
            assert self._sql(streams).strip() == "2"
            for slot in (1, 2, 3):
                self._inside(f"postgres-etcd.{slot}", "wget", "-qO-", "http://127.0.0.1:2379/health")
            members = json.loads(self._inside("postgres.1", "wget", "-qO-", "http://127.0.0.1:8008/cluster"))["members"]
            assert {each["role"] for each in members if each["state"] == "running"} == set(ROLES), members
            wanted = "--filter=desired-state=running", "--format={{.Name}} {{.Node}}"
            nodes = dict(
                map(str.split, self._first.swarmctl("service", "ps", *wanted, "orders_postgres").stdout.splitlines())
            )
            hosts = {host.name: host for host in self._site.hosts}
            return {hosts[nodes[f"orders_postgres.{each['name'][-1]}"]]: each["role"] for each in members}

        return eventually(find, timeout=TIMEOUT, period=1)

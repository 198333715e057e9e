"""Rehearsals and previews of compose-examples/django, whose real PostgreSQL takes orders all the time."""

import json
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from tests.support.examples import base_image
from tests.support.gitea import PASSWORD, gitea
from tests.support.https.load import load
from tests.support.https.site import Site
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.example_clients import SOURCE, customer
from tests.support.sops import encrypt
from tests.support.waiting import eventually

MIGRATION = """from django.db import migrations
class Migration(migrations.Migration):
    dependencies = [('shop', '0001_initial')]
    operations = [migrations.RunSQL({sql!r})]
"""
NEEDS_NO_ROWS = "CREATE UNIQUE INDEX one_order ON shop_order (shipped_by)"
DROPS_COLUMN = "ALTER TABLE shop_order DROP COLUMN shipped_by"
ADDS_COLUMN = "ALTER TABLE shop_order ADD COLUMN note text"
NEVER_ENDS = f"{DROPS_COLUMN}; SELECT pg_sleep(86400)"
WITHOUT_COLUMN = {
    "models.py": "from django.db import models\nclass Order(models.Model):\n    pass\n",
    "urls.py": "from django.http import HttpResponse\nfrom django.urls import path\nfrom shop.models import Order\n"
    "urlpatterns = [path('', lambda request: HttpResponse(str(Order.objects.last())))]\n",
    "management/commands/ship_orders.py": "import time\ntime.sleep(86400)\n",
}
CHECK = "web=python3 -m django shell -c 'from shop.models import Order; assert Order.objects.count() > 1'"
CONNECTS = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 3)"


@dataclass
class Shop:
    lab: TestLab
    site: Site
    directory: Path

    def files(self, name: str, sql: str = "", changed: dict[str, str] | None = None) -> str:
        """The proxy and production's services stay on m1, and the database on a node with the label `db`."""
        project = shutil.copytree(SOURCE, self.directory / name)
        with (project / "shop" / "settings.py").open("a") as settings:
            print(f"RELEASE = {name!r}", file=settings)
        added = {"migrations/0002_change.py": MIGRATION.format(sql=sql)} if sql else {}
        for file, text in (added | (changed or {})).items():
            (project / "shop" / file).write_text(text)
        compose = yaml.safe_load((project / "compose.yaml").read_text())
        if name == "pr1":
            compose["services"]["nginx"]["x-domains"].append("pr1.localhost,port=80")
            compose["services"]["web"]["environment"]["DOMAIN"] = "pr1.localhost"
        for key, service in compose["services"].items():
            place = "node.labels.db==yes" if key == "db" else "node.labels.site==yes"
            service["deploy"] = {"placement": {"constraints": [place]}}
        compose["volumes"]["data"] = {
            "name": "orders",
            "x-backups": {"to": str(self.directory / "backups"), "secret": "restic"},
        }
        (project / "compose.yaml").write_text(yaml.safe_dump(compose))
        return str(project / "compose.yaml")

    def deploy(self, file: str, *flags: str, stack: str = "shop", code: int = 0) -> str:
        done = self.lab.run("stack", "deploy", "-c", file, *flags, stack, timeout=600)
        print(f"deploy {' '.join(flags)} {stack}:", done.stdout, done.stderr, sep="\n")
        assert done.returncode == code, done.stdout + done.stderr
        return " ".join((done.stdout + done.stderr).split())

    def sql(self, query: str, stack: str = "shop") -> str:
        return self.lab.swarmctl("exec", f"{stack}_db", "psql", "-Atc", query).strip()

    def orders(self, stack: str = "shop") -> int:
        return int(self.sql("SELECT count(*) FROM shop_order", stack))

    def columns(self) -> set[str]:
        return set(self.sql("SELECT column_name FROM information_schema.columns WHERE table_name='shop_order'").split())

    def tasks(self) -> set[str]:
        return {task.id for key in ("db", "web", "worker", "nginx") for task in self.lab.running(f"shop_{key}")}

    def history(self) -> str:
        done = self.lab.run("stack", "history", "shop")
        assert done.returncode == 0, done
        return " ".join((done.stdout + done.stderr).split())

    def wait_until_alone(self) -> None:
        def others() -> list[str]:
            listed = (self.lab.swarmctl(kind, "ls") for kind in ("service", "network", "volume", "secret", "config"))
            return [word for text in listed for word in text.split() if word.startswith(("shop-rehearsal", "pr1_"))]

        eventually(lambda: not others(), timeout=180, period=2)


def open_shop(lab: TestLab, directory: Path) -> Shop:
    lab.swarmctl("image", "import", "--quiet", str(base_image()), "examples", timeout=180)
    lab.swarmctl("node", "update", "--label-add=site=yes", "m1")
    lab.swarmctl("node", "update", "--label-add=db=yes", "w1")
    (directory / "backups").mkdir()
    (directory / "restic").write_text("RESTIC_PASSWORD=sesame\n")
    lab.swarmctl("secret", "create", "restic", str(directory / "restic"))
    shop = Shop(lab, Site("django.localhost", lab.host("m1").address), directory)
    shop.deploy(shop.files("first"), "--rehearse")
    eventually(lambda: shop.site.request("/", b"").status == 200 and shop.orders() > 3, timeout=60)
    return shop


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with temporary_lab(1, 1, with_registry=False) as lab:
        yield open_shop(lab, tmp_path)


def test_a_rehearsal_stops_what_would_harm_production(shop: Shop) -> None:
    tasks = shop.tasks()
    with load(shop.site, clients=[customer]) as requests:
        said = shop.deploy(shop.files("unique", NEEDS_NO_ROWS), "--rehearse", code=7)
        assert "could not create unique index" in said and "It changed nothing in stack shop" in said

        said = shop.deploy(shop.files("drop", DROPS_COLUMN, WITHOUT_COLUMN), "--rehearse", code=7)
        assert "job migrate took" in said and "there is no way back" in said and "status 500" in said
        assert (shop.tasks(), shop.columns()) == (tasks, {"id", "shipped_by"})

        said = shop.deploy(shop.files("add", ADDS_COLUMN), "--rehearse", "--rehearse-check", CHECK)
        assert said.count("the check has passed") == 2 and "200 (before the update: 200)" in said
        assert "note" in shop.columns() and b"release add<" in shop.site.request("/", b"").body
    assert not requests.lost
    assert shop.sql("SELECT count(*) = max(id) FROM shop_order") == "t"
    shop.wait_until_alone()


def test_pushes_to_gitea_are_rehearsed_under_load(tmp_path: Path) -> None:
    with temporary_lab(1, 0, with_registry=False) as lab, gitea(lab.layout.gateway) as server:
        isolate(lab, "m1")
        lab.swarmctl("image", "import", "--quiet", str(base_image()), "examples", timeout=180)
        shop, repository = (
            Shop(lab, Site("django.localhost", lab.host("m1").address), tmp_path),
            server.repository("shop"),
        )
        shutil.copytree(SOURCE, repository.directory, dirs_exist_ok=True)
        encrypt(repository.directory / "password", "hush", lab.swarmctl("team", "key").strip())
        repository.push({"README.md": "The password is encrypted."})
        follow = ("stack", "follow", repository.https_url, *repository.https_flags, "--interval=1h", "--rehearse")
        assert (first := lab.run(*follow, stdin=PASSWORD, timeout=600)).returncode == 0, first
        assert lab.swarmctl("exec", "shop_db", "cat", "/run/secrets/password") == "hush"
        eventually(lambda: shop.site.request("/", b"").status == 200 and shop.orders() > 3, timeout=60)
        tasks, orders = shop.tasks(), shop.orders()

        def push(sql: str, changed: dict[str, str], code: int) -> str:
            files = {name: (SOURCE / "shop" / name).read_text() for name in WITHOUT_COLUMN} | changed
            files["migrations/0002_change.py"] = MIGRATION.format(sql=sql)
            repository.push({f"shop/{name}": text for name, text in files.items()})
            done = lab.run("source", "sync", "shop", timeout=600)
            assert done.returncode == code, done
            return " ".join((done.stdout + done.stderr).split())

        with load(shop.site, clients=[customer]) as requests:
            assert "could not create unique index" in push(NEEDS_NO_ROWS, {}, code=7)
            assert "there is no way back" in push(DROPS_COLUMN, WITHOUT_COLUMN, code=7)
            assert (shop.tasks(), shop.columns()) == (tasks, {"id", "shipped_by"})
            assert "200 (before the update: 200)" in push(ADDS_COLUMN, {}, code=0)
            assert "note" in shop.columns()
        assert not requests.lost and shop.orders() == orders + requests.answered.total()
        shop.wait_until_alone()


def test_a_preview_has_the_data_and_no_way_out_and_backups_are_rehearsed(shop: Shop) -> None:
    lab, orders, file = shop.lab, shop.orders(), shop.files("pr1", ADDS_COLUMN)
    shop.deploy(file, "--data-from", "shop", "--expires", "1h", stack="pr1")
    preview = Site("pr1.localhost", lab.host("m1").address)
    assert shop.orders("pr1") == orders and "note" not in shop.columns()
    eventually(lambda: preview.request("/", b"").status == 200, timeout=60)
    assert b"release first<" in shop.site.request("/").body
    shop.sql("DELETE FROM shop_order", "pr1")
    assert shop.orders() == orders and not (shop.directory / "backups" / "volumes" / "pr1_ext_orders").exists()
    found = json.loads(lab.swarmctl("stack", "diff", "--format=json", "-c", file, "pr1"))
    assert not found["changes"] and not found["refusals"]

    def connects(service: str, address: str) -> bool:
        return lab.run("exec", service, "python3", "-c", CONNECTS, address, "80").returncode == 0

    proxy = lab.host("m1").address
    assert connects("shop_nginx", proxy) and connects("pr1_web", "shop_nginx")  # the clone's own
    real = json.loads(lab.swarmctl("exec", "shop_nginx", "python3", "-c", ADDRESSES))
    assert real and not any(connects("pr1_nginx", address) for address in (proxy, *real))
    for change in (("--mount-add", "source=orders,target=/real"), ("--network-add", "shop_default")):
        assert "an isolated clone" in lab.refused("service", "update", "--detach", *change, "pr1_web")[1]
    assert "pr1" in lab.swarmctl("image", "ls", "--swarm")
    shop.deploy(file, "--expires", "1s", "--no-build", "--detach", stack="pr1")
    shop.wait_until_alone()
    assert "pr1" not in lab.swarmctl("image", "ls", "--swarm")

    first = str(shop.directory / "first" / "compose.yaml")
    eventually(lambda: lab.run("volume", "backups", "--now", "orders").returncode == 0, timeout=60)
    shop.deploy(first, "--rehearse-schedule", "* * * * *", "--rehearse-check", CHECK)
    eventually(lambda: ": passed" in shop.history(), timeout=400, period=3)
    shutil.rmtree(shop.directory / "backups" / "volumes" / "orders" / "data")
    eventually(lambda: "failed its rehearsal" in " ".join(lab.run("status").stdout.split()), timeout=400, period=3)
    shop.deploy(first, "--rehearse-schedule", "none")
    shop.wait_until_alone()


ADDRESSES = (
    "import json, re; text = open('/proc/net/fib_trie').read();"
    r"print(json.dumps(sorted({each for each in re.findall(r'(\S+)\n\s+/32 host', text) if each[:4] != '127.'})))"
)


def test_a_lost_leader_or_node_of_a_rehearsal_does_no_harm_under_load(tmp_path: Path) -> None:
    with temporary_lab(3, 1, with_registry=False) as lab:
        shop = open_shop(lab, tmp_path)
        lab.lead("m2")
        tasks, file, orders = shop.tasks(), shop.files("unique", NEEDS_NO_ROWS), shop.orders()

        def copy_runs() -> bool:
            return any(name.startswith("shop-rehearsal") and lab.running(name) for name in lab.services())

        with load(shop.site, clients=[customer]) as requests:
            shop.deploy(file, "--rehearse", "--detach")
            eventually(copy_runs, timeout=120)
            lab.kill("m2")
            eventually(
                lambda: "shop-rehearsal" in (text := shop.history()) and "migrate" in text.partition("Rehearsal 1")[2],
                timeout=300,
                period=2,
            )
            shop.wait_until_alone()

            # The backups are restored on another node if the database's own takes no tasks.
            lab.start("m2")
            eventually(lab.managers_reachable, timeout=120)
            eventually(lambda: lab.run("volume", "backups", "--now", "orders").returncode == 0, timeout=120)
            lab.swarmctl("node", "update", "--label-add=db=yes", "m2")
            lab.swarmctl("node", "update", "--availability=pause", "w1")
            endless = shop.files("endless", NEVER_ENDS)
            lose_node_during_migration(shop, "m2", endless, "--from-backups")
            requests.wait()
        assert not requests.lost and shop.tasks() == tasks
        orders += requests.answered.total()
        assert (shop.orders(), shop.columns()) == (orders, {"id", "shipped_by"})

        # This node has production's database too. So requests fail meanwhile, but no confirmed order is lost.
        lab.swarmctl("node", "update", "--label-rm=db", "m2")
        lab.swarmctl("node", "update", "--availability=active", "w1")
        with load(shop.site, clients=[customer]) as requests:
            lose_node_during_migration(shop, "w1", endless)
            requests.wait()
        orders += requests.answered.total()
        assert orders <= shop.orders() <= orders + len(requests.lost) and shop.columns() == {"id", "shipped_by"}


def lose_node_during_migration(shop: Shop, node: str, file: str, *flags: str) -> None:
    """Returns when the rehearsal has failed, the node is back, and the clone is gone."""
    lab = shop.lab

    def migrates() -> bool:
        found = [name for name in lab.services() if name.startswith("shop-rehearsal") and name.endswith("_db")]
        assert [task.node for name in found for task in lab.running(name)] == [node]
        query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        return shop.sql(query, found[0].removesuffix("_db")) == "1"

    shop.deploy(file, "--rehearse", "--detach", *flags)
    eventually(migrates, timeout=300, period=2)
    lab.cut(node)  # or its kernel would close the migration's connection, which a lost host cannot do
    lab.kill(node)
    eventually(lambda: "running in stack" not in shop.history(), timeout=180, period=2)
    assert f"node {node} has the clone's data, but is down" in shop.history()
    lab.start(node)
    lab.wait_ready(node, timeout=120)
    shop.wait_until_alone()

"""Runs the manual's risky procedures on the shop of docs/guides/going-live.md, with real PostgreSQL 15 and 18."""

import shutil
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import yaml

from orchestrator.lab.layout import load
from tests.support import postgres, production, programs
from tests.support.examples import base_image
from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.data_guide import PASSWORD, RESTORE, UPGRADE
from tests.support.manual import BLOCK, block_of, text_of
from tests.support.transcripts import Page, in_lab
from tests.support.waiting import eventually

RELEASING, TOTAL_LOSS = "docs/guides/releasing.md", "docs/guides/total-loss.md"
FILE = block_of("docs/guides/going-live.md#3-describe-the-application")
# The image `examples` has PostgreSQL 15 and the shop's libraries. So it is the base of both, which saves minutes.
DOCKERFILE = """
FROM examples
COPY shop shop
RUN mkdir /uploads && chown www-data /uploads
ENV DJANGO_SETTINGS_MODULE=shop.settings
USER www-data
"""
# The official image of version 18 also refuses to start if a volume is mounted at the path of the earlier versions.
START_18 = """
if grep -q " /var/lib/postgresql/data " /proc/mounts; then
    echo "version 18 needs its volume at /var/lib/postgresql" >&2
    exit 1
fi
exec postgres-server
"""
DATABASE = """
services:
  db:
    image: postgres:15
    environment: {POSTGRES_PASSWORD_FILE: /etc/hostname}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, start_period: 10m, start_interval: 1s}
    deploy: {placement: {constraints: [node.labels.db==yes]}}
volumes:
  data: {x-copies: {count: 1, every: 1h}}
"""
CLIENT = (
    "import sys, urllib.request as r; print(r.urlopen(sys.argv[1], *map(str.encode, sys.argv[2:])).read().decode())"
)


def visit(lab: TestLab, path: str, *body: str) -> str:
    words = "exec", "shop_web", "python3", "-c", CLIENT, f"http://127.0.0.1:8000{path}", *body
    return eventually(lambda: lab.swarmctl(*words), timeout=120, period=1)


@contextmanager
def shop(directory: Path) -> Iterator[TestLab]:
    """It runs on one host, and has one order and one upload. The backups go to the directories `shop` and `swarm`."""
    shutil.copytree(production.EXAMPLE / "app", directory / "app")
    (directory / "app/Dockerfile").write_text(DOCKERFILE)
    (directory / "compose.yaml").write_text(FILE.replace("x-copies:", "# x-copies:"))
    (directory / ".env").write_text(production.settings(DOMAIN="shop.localhost", BACKUPS=str(directory / "shop")))
    (directory / "vault.txt").write_text("RESTIC_PASSWORD=sesame\n")
    for name in ("shop", "swarm"):
        (directory / name).mkdir()
    with temporary_lab(1, 0, with_registry=False) as lab:
        lab.swarmctl("image", "import", "--quiet", str(base_image()), "examples", timeout=600)
        add_postgres(lab, directory / "postgres15", 15, 'CMD ["postgres-server"]')
        lab.swarmctl("secret", "create", "shop-backups", str(directory / "vault.txt"))
        lab.swarmctl("stack", "deploy", "-c", str(directory / "compose.yaml"), "shop", timeout=600)
        visit(lab, "/orders", "item=umbrella")
        visit(lab, "/uploads/receipt", "paid")
        yield lab


def add_postgres(lab: TestLab, context: Path, version: int, steps: str) -> None:
    """Builds a stand-in for the official image of this version."""
    context.mkdir(exist_ok=True)
    (context / "Dockerfile").write_text(f"FROM examples\n{steps}\n{postgres.settings(version)}")
    lab.swarmctl("image", "build", "--quiet", "--tag", f"postgres:{version}", str(context), timeout=600)


def add_postgres_18(lab: TestLab, context: Path) -> None:
    """Programs from conda-forge contain their own path, so the image has them there too."""
    source = programs.directory("postgres18")
    unused = shutil.ignore_patterns("*.a", "doc", "man", "locale", "terminfo")
    for name in ("bin", "lib", "share"):
        shutil.copytree(source / name, context / "18" / name, symlinks=True, ignore=unused)
    (context / "start").write_text(START_18)
    steps = f"""
COPY 18 {source}
COPY start /
RUN chmod a+x {" ".join(map(str, source.parents))} && rmdir /var/lib/postgresql/data
ENV PATH={source}/bin:/usr/bin
CMD ["sh", "/start"]
"""
    add_postgres(lab, context, 18, steps)


def test_the_shop_works_with_a_new_password(tmp_path: Path) -> None:
    settings = tmp_path / ".env"
    with shop(tmp_path) as lab:
        page = Page(RELEASING, in_lab(lab.name, tmp_path), only=[PASSWORD])
        for _ in range(4):
            page.example()
        password = lab.swarmctl("exec", "shop_web", "sh", "-c", "echo $PGPASSWORD").strip()
        assert password != "change-me" and "umbrella" in visit(lab, "/orders")
        production.edit(settings, password, "unknown-to-the-database")
        page.example(7)
        assert page.is_done() and "umbrella" in visit(lab, "/orders")


def test_a_major_upgrade_keeps_the_rows(tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"
    with shop(tmp_path) as lab:
        page = Page(RELEASING, in_lab(lab.name, tmp_path), only=[UPGRADE])
        add_postgres_18(lab, tmp_path / "image")
        production.edit(file, "postgres:15", "postgres:18")
        page.example(7)
        production.edit(file, "postgres:18", "postgres:15")
        assert "umbrella" in visit(lab, "/orders")
        added = text_of(f"{RELEASING}#upgrade-a-database-to-a-major-version").split("```yaml\n")[1].split("```")[0]
        service, volume = textwrap.dedent(added).removeprefix("services:\n").split("volumes:\n")
        production.edit(file, "\nvolumes:\n", f"{service}\nvolumes:\n")
        production.edit(file, "\nsecrets:\n", f"{volume}\nsecrets:\n")
        for _ in range(4):
            page.example()
        production.edit(file, "PGHOST: db", "PGHOST: db18")
        production.edit(file, "db: {condition", "db18: {condition")
        page.example()
        project = yaml.safe_load(file.read_text())
        del project["services"]["db"], project["volumes"]["data"]
        file.write_text(yaml.safe_dump(project, sort_keys=False))
        page.example()
        assert page.is_done()
        visit(lab, "/orders", "item=boots")
        lab.swarmctl("service", "restart", "shop_db18", timeout=300)
        assert "shop_db" not in lab.services() and "umbrella" in visit(lab, "/orders")
        query = "SELECT current_setting('server_version'), count(*) FROM shop_order"
        assert lab.swarmctl("exec", "shop_db18", "psql", "-Atc", query).strip() == "18.6|2"


def test_the_shop_returns_after_a_mistake_and_after_the_loss_of_everything(tmp_path: Path) -> None:
    vault, backups = tmp_path / "vault.txt", tmp_path / "shop"
    with shop(tmp_path) as lab:
        shell, own = in_lab(lab.name, tmp_path), {"s3:https://s3.example.com": str(tmp_path)}
        lab.swarmctl("secret", "create", "vault", str(vault))
        lab.swarmctl("swarm", "update", f"--backup-to={tmp_path}/swarm", "--backup-secret=vault")
        lab.swarmctl("stack", "backups", "--now", "shop", timeout=300)
        visit(lab, "/orders", "item=mistake")
        page = Page(RELEASING, shell, {"/backups": str(tmp_path)}, only=[RESTORE])
        page.example()
        page.example()
        assert "umbrella" in visit(lab, "/orders") and "mistake" not in visit(lab, "/orders")
        away = backups.rename(tmp_path / "away")
        page.example(10)
        away.rename(backups)
        assert page.is_done()
        eventually(lambda: "swarm state" in lab.run("status").stdout, timeout=300, period=1)

        for line in block_of(f"{TOTAL_LOSS}#practise-it").splitlines():
            assert shell(line).returncode == 0, line
        lab.layout = load(lab.name)
        failure = Page(TOTAL_LOSS, shell, own, only=["If a command fails"])
        production.edit(vault, "sesame", "wrong")
        failure.example(10)
        production.edit(vault, "wrong", "sesame")
        page = Page(TOTAL_LOSS, shell, own, without=["If a command fails"])
        for _ in range(3):
            page.example()
        assert "umbrella" in visit(lab, "/orders") and visit(lab, "/uploads/receipt") == "paid\n"
        # The restored state may be older than all backups. Then the swarm knows of none until it has made new ones.
        eventually(lambda: "never" not in lab.swarmctl("status"), timeout=120, period=1)
        page.example()
        assert page.is_done() and failure.is_done()


def test_the_rows_of_a_host_that_returns_can_be_read(tmp_path: Path) -> None:
    """The row is written after the last copy, so only the host that dies has it."""
    (tmp_path / "compose.yaml").write_text(DATABASE)
    section = text_of("docs/guides/troubleshooting.md#a-host-is-down").partition("### The host returns")[2]
    with temporary_lab(1, 1) as lab:
        lab.swarmctl("image", "import", "--quiet", str(base_image()), "examples", timeout=600)
        add_postgres(lab, tmp_path / "postgres15", 15, 'CMD ["postgres-server"]')
        lab.swarmctl("node", "update", "--label-add", "db=yes", "w1")
        lab.swarmctl("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop", timeout=600)
        lab.swarmctl("node", "update", "--label-add", "db=yes", "m1")
        eventually(lambda: lab.json("volume", "inspect", "shop_data")[0]["copies"], timeout=120, period=1)
        lab.swarmctl("exec", "shop_db", "psql", "-c", "CREATE TABLE orders AS SELECT 'umbrella' AS item")
        lab.kill("w1")
        eventually(lambda: lab.swarmctl("volume", "promote", "--force", "shop_data"))
        lab.wait_running("shop_db", 1, timeout=120)
        lab.start("w1")
        lab.wait_ready("w1")
        eventually(lambda: "volume backup --node w1" in lab.run("status").stdout, timeout=120, period=1)

        commands = "".join(BLOCK.findall(section)).replace("m3", "w1")
        assert in_lab(lab.name, tmp_path)(f"set -e\n{commands}").returncode == 0
        assert "umbrella" in (tmp_path / "lost.sql").read_text()
        lab.refused("volume", "rm", "--node", "m1", "shop_data")
        eventually(lambda: "volume backup" not in lab.run("status").stdout)
        assert lab.running("shop_db")

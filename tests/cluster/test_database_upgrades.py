"""New versions of databases that fail. A real MySQL 8.4 converts the files of 8.0, and then exits over a flag.

8.0 would refuse those files."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support import postgres, programs
from tests.support.lab import SWARMCTL, TestLab, temporary_lab
from tests.support.waiting import eventually

START = """
version=$1; shift
server="/$version/bin/mysqld --no-defaults --user=root --basedir=/$version --datadir=/data/mysql --mysqlx=0"
server="$server --performance-schema=0 --innodb-redo-log-capacity=8M"
[ -d /data/mysql ] || $server --initialize-insecure
[ -z "$PEER" ] || python3 -c 'import urllib.request as r; r.urlopen("http://peer/")'
exec $server "$@"
"""
COMPOSE = """
services:
  db:
    image: examples
    entrypoint: [sh, /start]
    command: {command}
    environment: {{PEER: "{peer}"}}
    stop_grace_period: 60s
    configs: [start]
    volumes: ["data:/data", "{old}:/8.0:ro", "{new}:/8.4:ro"]
    healthcheck: {{test: /8.0/bin/mysqladmin -h 127.0.0.1 ping, interval: 3s, start_period: {start_period}}}
  peer: {{image: web}}
volumes: {{data: }}
configs: {{start: {{file: start}}}}
"""
FLAG = "--default-authentication-plugin=mysql_native_password"


@pytest.mark.usefixtures("examples")
def test_mysql_survives_failed_upgrades_with_its_rows(lab: TestLab, tmp_path: Path) -> None:
    old, new = map(programs.directory, ("mysql80", "mysql84"))
    (tmp_path / "start").write_text(START)

    def deploy(command: str, *, peer: str = "", start_period: str = "1s") -> tuple[int, str]:
        text = COMPOSE.format(command=command, peer=peer, start_period=start_period, old=old, new=new)
        (tmp_path / "compose.yaml").write_text(text)
        done = lab.run("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop", timeout=400)
        print(done.stdout, done.stderr)
        return done.returncode, " ".join(done.stderr.split())

    def sql(query: str) -> list[str]:
        lab.wait_running("shop_db", 1, timeout=120)
        return lab.swarmctl("exec", "shop_db", "/8.0/bin/mysql", "-uroot", "-h127.0.0.1", "-Ne", query).split()

    def status() -> str:
        return " ".join(lab.run("status").stdout.split())

    def volumes() -> list[str]:
        return [name for name in lab.swarmctl("volume", "ls", "-q").split() if name.startswith("shop_data")]

    state = "SELECT version(), @@hostname, count(*) FROM shop.orders"
    try:
        code, said = deploy(f"8.0 {FLAG}", start_period="300s")
        assert code == 0, said
        sql("CREATE DATABASE shop; CREATE TABLE shop.orders (id int); INSERT INTO shop.orders VALUES (1), (2)")

        code, said = deploy(f"8.4 {FLAG}")  # its health check fails throughout the conversion
        assert code == 7 and "its data was restored from the snapshot" in said
        assert re.search("Server upgrade from .* completed", lab.run("service", "logs", "--all", "shop_db").stderr)
        assert sql(state) == ["8.0.33", "db-slot1", "2"] and len(volumes()) == 3
        sql("INSERT INTO shop.orders VALUES (3)")

        code, said = deploy(f"8.4 {FLAG}", peer="yes")
        assert code == 7 and "may have converted its data" in said
        print(lab.run("status").stdout)
        (way_back,) = re.findall("swarmctl service stop .*? service start shop_db", status())
        lab.shell(way_back.removeprefix("swarmctl ").replace("swarmctl", str(SWARMCTL)))
        assert sql(state) == ["8.0.33", "db-slot1", "3"]

        assert deploy("8.4 --mysql-native-password=ON")[0] == 0
        assert sql(state) == ["8.4.2", "db-slot1", "3"]
    finally:
        lab.run("stack", "rm", "shop", timeout=120)
        lab.run("volume", "rm", *volumes())


POSTGRES = """
services:
  db:
    image: postgres:15
    environment: {{POSTGRES_PASSWORD_FILE: /etc/hostname, ROUND: "{round}"}}
    volumes: ["rows:/var/lib/postgresql/data"]
    deploy: {{update_config: {{order: start-first, monitor: 3s}}}}
volumes: {{rows: {{}}}}
"""
# Prints the number of each row that the database has confirmed.
WRITER = """i=0; while i=$((i + 1)); do
    psql -qtAh shop_db -U postgres -c "INSERT INTO orders VALUES ($i) RETURNING id" 2>/dev/null
done"""


@pytest.mark.usefixtures("examples")
def test_postgres_with_start_first_loses_no_row_under_writes(lab: TestLab, tmp_path: Path) -> None:
    def deploy(round_: int) -> str:
        (file := tmp_path / "compose.yaml").write_text(POSTGRES.format(round=round_))
        done = lab.run("stack", "deploy", "-c", str(file), "shop", timeout=300)
        assert done.returncode == 0, done.stderr
        return " ".join(done.stderr.split())

    def sql(query: str) -> set[str]:
        return set(lab.swarmctl("exec", "shop_db", "psql", "-qtAc", query).split())

    def confirmed() -> set[str]:
        return set(lab.swarmctl("service", "logs", "--raw", "writer").split())

    (tmp_path / "Dockerfile").write_text(f'FROM examples\nCMD ["postgres-server"]\n{postgres.settings(15)}')
    lab.swarmctl("image", "build", "--quiet", "--tag", "postgres:15", str(tmp_path), timeout=600)
    try:
        assert "shop_db is a database: it uses port 5432" in deploy(0)
        eventually(lambda: sql("CREATE TABLE orders (id int); ALTER USER postgres PASSWORD 'x'; SELECT 1"), timeout=120)
        writer = ("--network", "shop_default", "--env", "PGPASSWORD=x", "--init", "examples", "sh", "-c", WRITER)
        lab.swarmctl("service", "create", "--name", "writer", *writer)
        for round_ in (1, 2):
            before = len(eventually(confirmed, timeout=60))
            assert "stops its old task first, despite start-first" in deploy(round_)
            eventually(lambda before=before: len(confirmed()) > before + 20, timeout=60)
        assert confirmed() <= sql("SELECT id FROM orders")
    finally:
        lab.run("service", "rm", "writer")
        lab.run("stack", "rm", "shop", timeout=120)
        lab.run("volume", "rm", "shop_rows")


@pytest.mark.parametrize(("writes_to", "code"), [("/data/rows", 0), ("/data/app.log", 7), ("/dev/null", 7)])
def test_a_slow_start_gets_time_while_the_task_itself_writes_data(lab: TestLab, writes_to: str, code: int) -> None:
    mount = ("--mount", "src=files,dst=/data", "--init")
    lab.swarmctl(
        "service", "create", "--name", "php", *mount, "--start-timeout", "6s", "web", "httpd", "-f", "-p", "9000"
    )
    lab.swarmctl(
        "service", "create", "--name", "cron", *mount, "web", "sh", "-c", "while sleep 1; do date >/data/$RANDOM; done"
    )
    script = f"for i in $(seq 14); do date >>{writes_to}; sleep 1; done; exec httpd -f -p 9000"
    done = lab.run("service", "update", "--args", f"sh -c '{script}'", "php", timeout=180)
    assert done.returncode == code, done.stderr
    eventually(lambda: ":9000" in lab.swarmctl("exec", "php", "netstat", "-ltn"))
    assert (
        script in lab.swarmctl("service", "inspect", "--format", "{{.Spec.TaskTemplate.ContainerSpec.Args}}", "php")
    ) == (not code)
    lab.swarmctl("service", "rm", "--volumes", "php", "cron")


def test_an_anonymous_volume_returns_to_its_snapshot_by_itself_or_by_the_advice(lab: TestLab) -> None:
    def rows() -> str:
        lab.wait_running("db", 1)
        return lab.swarmctl("exec", "db", "cat", "/data/rows").strip()

    def update(script: str) -> str:
        done = lab.run("service", "update", "--args", f"sh -c 'echo converted >/data/rows; {script}; exit 1'", "db")
        assert done.returncode == 7, done.stderr
        return " ".join(done.stderr.split())

    lab.swarmctl("service", "create", "--name", "peer", "web")
    flags = ("--name", "db", "--init", "--mount", "type=volume,target=/data", "--label", "swarm.database=true")
    lab.swarmctl("service", "create", *flags, "web", "httpd", "-f", "-p", "8123")
    lab.swarmctl("exec", "db", "sh", "-c", "echo paid >/data/rows")
    eventually(lambda: ".anonymous-" in lab.swarmctl("volume", "ls", "-q"))
    assert "its data was restored from the snapshot" in update("true")
    assert eventually(rows) == "paid"

    assert "may have converted its data" in update("wget -qO- http://peer/")
    (way_back,) = re.findall("swarmctl service stop .*? service start db", " ".join(lab.run("status").stdout.split()))
    lab.shell(way_back.removeprefix("swarmctl ").replace("swarmctl", str(SWARMCTL)))
    assert eventually(rows) == "paid"
    lab.swarmctl("service", "rm", "--volumes", "db")


def test_the_copy_follows_a_restore_and_a_lost_host_restores_nothing(lab: TestLab) -> None:
    """Outside a stack. The new version exits when the test removes its file `busy`."""

    def formats(place: str) -> list[str]:
        found = lab.layout.state_directory.glob(f"*/volumes/{place}/format")
        return [path.read_text().strip() for path in found]

    def convert() -> None:
        script = "touch /data/busy; echo 2 >/data/format; while [ -e /data/busy ]; do sleep 1; done; exit 1"
        lab.swarmctl("service", "update", "--detach", "--args", f"sh -c '{script}'", "db")
        eventually(lambda: formats(copy) == ["2"], timeout=120)

    def fails_with(words: str) -> bool:
        for path in lab.layout.state_directory.glob("*/volumes/data/busy"):
            path.unlink()
        said = " ".join((lab.run("status").stdout + lab.swarmctl("service", "ps", "--no-trunc", "db")).split())
        assert words in said, said
        return True

    copy = ".copies/data/complete/content"
    lab.swarmctl("volume", "create", "--copies", "1", "--every", "5s", "data")
    lab.swarmctl(
        *("service", "create", "--name", "db", "--init"),
        *("--update-monitor", "5s", "--rollback-monitor", "5s"),  # meanwhile its node reports its port
        *("--constraint", "node.role==worker", "--mount", "type=volume,source=data,target=/data", "web"),
        *("sh", "-c", "[ -e /data/format ] || echo 1 >/data/format; exec httpd -f -p 8123"),
    )
    (task,) = lab.wait_running("db", 1)
    convert()
    eventually(lambda: fails_with("its data was restored from the snapshot"), timeout=120, period=1)
    eventually(lambda: formats("data") == formats(copy) == ["1"], timeout=120)
    eventually(lambda: fails_with("runs its previous version"))

    convert()
    lab.kill(task.node)
    lab.start(task.node)
    eventually(lambda: fails_with("return to the snapshot, which lacks"), timeout=180, period=1)
    assert formats("data") == ["2"]


def test_a_broken_version_rolls_back_after_a_power_cut_that_came_before_its_start(
    provide_web_image: Callable[[TestLab], None],
) -> None:
    with temporary_lab(1, 1) as lab:
        provide_web_image(lab)
        flags = ("--mount", "src=rows,dst=/data", "--label", "swarm.database=true", "--constraint", "node.role==worker")
        slow_stop = ("--stop-grace-period", "5m", "--stop-signal", "SIGTERM")  # as process 1, `sleep` ignores it
        lab.swarmctl("service", "create", "--name", "db", *flags, *slow_stop, "--entrypoint", "sleep", "web", "1d")
        lab.swarmctl("service", "update", "--detach", "--args", "broken", "db")
        eventually(lambda: any(task.state == "ready" for task in lab.tasks("db")))
        lab.kill("w1")
        eventually(lambda: lab.nodes()["w1"]["status"]["state"] == "down")
        lab.start("w1")

        def outcome() -> str:
            state = lab.swarmctl("service", "inspect", "--format", "{{.UpdateStatus.State}}", "db").strip()
            assert state != "updating"
            return state

        assert eventually(outcome, timeout=120).startswith("rollback"), lab.swarmctl(
            "service", "ps", "--no-trunc", "db"
        )
        lab.wait_running("db", 1)

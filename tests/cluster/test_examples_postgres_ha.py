"""compose-examples/postgres-ha takes writes while its hosts die, drain and update, and is restored from a real S3 server.

It begins as a plain PostgreSQL. The tests share it, so the restores cross the timelines of all failovers before them.
"""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.support import production
from tests.support.lab import SWARMCTL, CommandFailed, Task, isolate
from tests.support.postgres_ha import (
    APPLICATION,
    ARCHIVE,
    ETCD,
    MEMBERS,
    README,
    ROLES,
    WEB,
    Shop,
    running_shop,
    stack_of,
)
from tests.support.waiting import eventually

# It fails without orders, if it cannot write, or if the database archives.
CHECK = """web=psql -v ON_ERROR_STOP=1 -c "INSERT INTO orders SELECT min(id) - 1 FROM orders
WHERE current_setting('archive_mode') = 'off'" """.replace("\n", " ")


def commands(heading: str) -> list[str]:
    """Those of a section of the README, without `swarmctl`."""
    section = README.partition(f"## {heading}")[2].partition("\n## ")[0]
    return re.findall(r"^\$ swarmctl (.*)", section, re.MULTILINE)


def moves_from_a_plain_database(shop: Shop) -> None:
    stack = stack_of(APPLICATION, "shop.test") | {"include": [], "volumes": {"data": {}}}
    stack["services"] |= yaml.safe_load((production.EXAMPLE / "postgres.yaml").read_text())["services"]
    (shop.directory / "compose.yaml").write_text(yaml.safe_dump(stack))
    shop.deploy()
    shop.sql("CREATE TABLE orders (id int PRIMARY KEY)")

    shop.write_files(0)
    environment = {**os.environ, "SWARM_LAB": shop.lab.name}
    with shop.writing() as writes:
        for command in commands("Move from a plain PostgreSQL"):
            line = f"{SWARMCTL} {command.replace(' shop_worker', '')}"
            subprocess.run(line, shell=True, cwd=shop.directory, env=environment, check=True, timeout=600)
    assert not writes.lost
    shop.members()
    shop.lab.swarmctl("volume", "rm", "shop_data")  # its host could not be replaced after a loss otherwise


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with running_shop(tmp_path_factory.mktemp("shop"), moves_from_a_plain_database) as running:
        yield running


def archive_is_a_problem(shop: Shop) -> bool:
    return f"{ARCHIVE} failed in its last run" in " ".join(shop.lab.run("status").stdout.split())


def has_handed_over(shop: Shop, task: Task) -> bool:
    return "Handed the primary over" in shop.lab.swarmctl("service", "logs", task.id)


def reports_its_failing_archive(shop: Shop) -> None:
    with shop.writing():
        assert not shop.archives()
    eventually(lambda: archive_is_a_problem(shop))
    assert "403 (Forbidden)" in shop.lab.run("service", "logs", MEMBERS).stderr


def survives_its_hosts(shop: Shop) -> None:
    cut = set()
    for role in ROLES:
        host = shop.members()[role].node
        if host in cut:  # a busy machine has changed the roles
            host = min({"m1", "m2", "m3"} - cut)
        cut.add(host)
        assert not shop.cut_power(host).lost


def hands_over(shop: Shop) -> None:
    primary = shop.members()["leader"]
    assert not shop.drain(primary.node).lost
    assert shop.members()["leader"] == primary, "no other host can take its server"

    before = shop.members()
    assert not shop.update().lost
    assert has_handed_over(shop, before["leader"])
    assert not set(before.values()) & set(shop.members().values())


def replaces(shop: Shop, old: str, new: str) -> None:
    """`old` may be alive or dead."""
    lab = shop.lab
    lab.add(new)
    isolate(lab, new)
    with shop.writing() as writes:
        if lab.state(old) == "down":
            advised = set(re.findall(r"volume promote --empty ([\w-]+)", " ".join(lab.run("status").stdout.split())))
            assert {volume.rpartition("-")[0] for volume in advised} == {MEMBERS, ETCD}
            for volume in advised:
                lab.swarmctl("volume", "promote", "--empty", "--force", volume)
        lab.swarmctl("node", "replace", "--yes", old, new, timeout=600)
        assert all(new in {task.node for task in lab.running(service)} for service in (MEMBERS, ETCD, WEB))
    assert not writes.lost
    roles = lab.swarmctl("node", "ls", "--format", "{{.ManagerStatus}}").splitlines()
    assert sorted(roles) == ["Leader", "Reachable", "Reachable"]


def returns_to_a_point_in_time(shop: Shop) -> None:
    lab = shop.lab
    stop, restore, start = map(shlex.split, commands("Return to a point in time"))

    def refusal(target: str) -> str:
        return lab.refused(*restore[:-1], target)[1]

    def continue_from(target: str) -> None:
        lab.swarmctl(*restore[:-1], target, timeout=300)
        lab.swarmctl(*start, timeout=300)
        shop.members()
        assert eventually(shop.archives)

    too_early = shop.sql("SELECT now()")
    shop.sql("INSERT INTO orders VALUES (0)")
    shop.confirmed.add(0)
    moment = shop.sql("SELECT now()")
    shop.sql("DROP TABLE orders")
    assert shop.archives()
    assert "still runs" in refusal(moment)

    lab.swarmctl(*stop, timeout=300)
    assert "no time with a zone" in refusal("yesterday")
    assert "Nothing was restored" in refusal("2001-01-01 00:00+00")
    continue_from(too_early)
    assert shop.lost() == {0}

    lab.swarmctl(*stop, timeout=300)
    lab.swarmctl(*restore[:-1], "latest", timeout=300)  # only the last restore counts
    continue_from(moment)  # in the history that the first restore has left
    with shop.writing() as writes:
        pass
    assert not writes.lost


def test_no_server_needs_a_rewind_after_a_hand_over_on_a_slow_link(shop: Shop) -> None:
    def rewinds() -> int:
        return shop.lab.run("service", "logs", MEMBERS).stderr.count("starting backup recovery")

    primary, before = shop.members()["leader"], rewinds()
    qdisc = ["tc", "-n", shop.lab.host(primary.node).namespace, "qdisc"]
    with shop.archive():
        assert shop.archives()
        shop.sql("INSERT INTO orders VALUES (-1)")  # it begins a segment, whose padding precedes the last record
        subprocess.run([*qdisc, *shlex.split("add dev eth0 root tbf rate 7mbit burst 32kb latency 20ms")], check=True)
        try:
            shop.lab.swarmctl("exec", primary.id, "python3", "/etc/postgres-ha/member.py", "hand-over", timeout=300)
        finally:
            subprocess.run([*qdisc, "del", "dev", "eth0", "root"], check=True)
        eventually(lambda: shop.members()["leader"] != primary)
    assert rewinds() == before


def test_the_archive_job_outlasts_a_hand_over(shop: Shop) -> None:
    lab, primary = shop.lab, shop.members()["leader"]
    job_on_primary = f"{{ src {lab.host(primary.node).address} }} {{ path_sub backup.info }}"
    with shop.archive(f"timeout tarpit 5m\nhttp-request tarpit if {job_on_primary}"), ThreadPoolExecutor() as pool:
        job = pool.submit(shop.archives)
        eventually(lambda: shop.sql("SELECT 1 FROM pg_stat_activity WHERE query LIKE 'COPY%'"))
        lab.swarmctl("exec", primary.id, "python3", "/etc/postgres-ha/member.py", "hand-over", timeout=300)
        assert job.result()
        assert shop.members()["leader"] != primary


def test_the_archive_keeps_up_with_an_import_at_the_latency_of_a_cloud(shop: Shop) -> None:
    """One at a time, these segments would take longer than the minute for which the check waits."""
    segments = "SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal() FROM generate_series(1, 300)"
    with shop.archive("http-request lua.delay"):
        assert shop.archives()
        shop.sql(segments)
        shop.lab.swarmctl("exec", shop.members()["leader"].id, "pgbackrest", "check")


def test_the_proof_of_backups_only_reads_the_archive(shop: Shop) -> None:
    proof = ("--rehearse-only", "--from-backups", "--rehearse-check", CHECK)
    with shop.archive("http-request deny unless METH_GET"):
        assert "postgres has restored its data" in shop.deploy(*proof)
    with shop.archive("http-request deny"), pytest.raises(CommandFailed, match="test of the backups has failed"):
        shop.deploy(*proof)


def test_it_survives_its_hosts_and_returns_to_a_point_in_time(shop: Shop) -> None:
    with shop.archive("http-request deny"):
        reports_its_failing_archive(shop)
    with shop.archive():
        assert shop.archives()
        eventually(lambda: not archive_is_a_problem(shop))
        survives_its_hosts(shop)
        hands_over(shop)
        returns_to_a_point_in_time(shop)


def test_it_leaves_a_hung_disk_rehearses_without_that_host_and_replaces_it(shop: Shop) -> None:
    lab = shop.lab
    with shop.archive():
        lost = shop.members()["leader"].node
        with shop.writing() as writes:
            lab.swarmctl("lab", "break", "hung-disk", lost)
            before = len(shop.confirmed)
            eventually(lambda: len(shop.confirmed) > before + 5, timeout=240)
            lab.remove(lost)
            eventually(lambda: lab.state(lost) == "down")
        assert not writes.lost

        production.edit(shop.directory / "compose.yaml", "PGUSER", "PGAPPNAME: shop\n      PGUSER")
        assert "the check has passed" in shop.deploy("--rehearse-only", "--rehearse-check", CHECK)

        survivors = {task.id for service in (MEMBERS, ETCD) for task in lab.running(service)}
        replaces(shop, lost, "w4")
        primary = shop.members()["leader"]
        assert survivors < {task.id for service in (MEMBERS, ETCD) for task in lab.running(service)}
        assert not shop.cut_power(primary.node).lost
        replaces(shop, shop.members()["leader"].node, "w5")

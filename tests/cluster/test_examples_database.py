"""PostgreSQL of compose-examples/database takes writes all the time, while its node changes, dies and is cut off."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.volumes.copies import CopyStore
from tests.support.faults import unplugged
from tests.support.lab import TestLab
from tests.support.labs.example_clients import WRITER
from tests.support.waiting import eventually

DB, DATA = "database_db", "database_data"


class Shop:
    """The database, which runs on the workers, and a client on m1."""

    def __init__(self, lab: TestLab) -> None:
        self.lab = lab
        self.excused: set[int] = set()  # confirmed after the copy that took over

    def confirmed(self) -> dict[int, int]:
        lines = self.lab.swarmctl("service", "logs", "--raw", "writer").splitlines()
        return {int(number): int(at) for number, at in map(str.split, lines)}

    def check(self, host: str) -> None:
        """The database takes writes on this host, and has all rows that it must have."""
        eventually(lambda: [task.node for task in self.lab.running(DB)] == [host], timeout=180, period=0.5)
        before = len(self.confirmed())
        eventually(lambda: len(self.confirmed()) > before + 10, timeout=90, period=0.5)
        wanted = self.confirmed().keys() - self.excused
        rows = self.lab.swarmctl("exec", f"{DB}.1", "psql", "-Atc", "SELECT id FROM orders").split()
        assert not wanted - set(map(int, rows))
        print(f"{host}: {len(wanted)} rows compared, {len(self.excused)} were newer than a copy")

    def copied_at(self, host: str) -> int:
        about = CopyStore(self.lab.host(host).state_directory / "volumes").metadata(DATA)
        return about.contents_at.ToNanoseconds() if about is not None else 0

    def wait_for_copy(self, host: str) -> None:
        newest = max(self.confirmed().values())
        eventually(lambda: self.copied_at(host) > newest, timeout=120)
        eventually(lambda: f"{host} (copy" in self.lab.swarmctl("volume", "ls"))

    def excuse_what_is_newer_than(self, host: str) -> None:
        copied_at = self.copied_at(host)
        assert copied_at
        self.excused |= {number for number, at in self.confirmed().items() if at > copied_at}


@pytest.fixture
def shop(lab: TestLab, examples: Path, tmp_path: Path) -> Iterator[Shop]:
    override = tmp_path / "override.yaml"
    override.write_text(
        "services: {db: {deploy: {placement: {constraints: [node.role == worker]}}}}\nvolumes: {data: {x-copies: 0}}"
    )
    files = ("-c", str(examples / "database/compose.yaml"), "-c", str(override))
    try:
        lab.swarmctl("stack", "deploy", "--quiet", *files, "database", timeout=300)
        lab.swarmctl(
            "service", "create", "--quiet", "--name", "writer", "--constraint", "node.hostname==m1", "--init",
            "--network", "database_default", "--secret", "database_password", "examples", "python3", "-c", WRITER,
            timeout=300,
        )  # fmt: skip
        yield Shop(lab)
    finally:
        lab.run("service", "rm", "writer")
        lab.run("stack", "rm", "database", timeout=180)


def test_without_a_copy_it_waits_for_its_node_and_moves_with_all_rows(lab: TestLab, shop: Shop) -> None:
    first = lab.running(DB)[0].node
    (second,) = {"w1", "w2"} - {first}
    shop.check(first)

    lab.kill(first)
    eventually(lambda: "waits for its data" in lab.run("status").stdout, timeout=90, period=0.5)
    assert not lab.running(DB)
    lab.start(first)
    shop.check(first)

    assert f"volume {DATA} → {second}" in lab.swarmctl("node", "drain", first, timeout=300)
    shop.check(second)
    lab.swarmctl("node", "update", "--availability", "active", first)
    assert "The service was down for" in lab.swarmctl("service", "move", "--rate", "30m", DB, first, timeout=300)
    shop.check(first)


def test_a_copy_takes_over_from_a_node_that_died_or_was_cut_off(lab: TestLab, shop: Shop) -> None:
    first = lab.running(DB)[0].node
    (second,) = {"w1", "w2"} - {first}
    shop.check(first)
    lab.swarmctl("volume", "update", "--copies", "1", "--every", "3s", DATA)
    shop.wait_for_copy(second)
    lab.kill(first)
    eventually(lambda: f"volume promote {DATA}" in lab.run("status").stdout, timeout=90, period=0.5)
    shop.excuse_what_is_newer_than(second)
    lab.swarmctl("volume", "update", "--failover", "1s", DATA)
    assert "may only be cut off" in lab.run("volume", "promote", DATA).stderr, "it has never had a lease"
    lab.swarmctl("volume", "promote", "--force", DATA)
    lab.start(first)
    shop.check(second)

    lab.wait_ready()
    shop.wait_for_copy(first)
    lab.swarmctl("volume", "update", "--every", "1h", DATA)
    lab.swarmctl("volume", "rm", "--node", first, DATA)
    assert shop.copied_at(first), "only the old contents go"
    assert "only keeps a copy" in lab.run("volume", "rm", "--node", first, DATA).stderr
    (cut_off,) = lab.running(DB)
    with unplugged(lab, second):
        shop.excuse_what_is_newer_than(first)
        eventually(lambda: [task.node for task in lab.running(DB)] == [first], timeout=180, period=0.5)
        assert cut_off.id not in lab.containers(), "two nodes write"
        shop.check(first)
    lab.wait_ready()
    eventually(lambda: re.search(rf"{second} \([^)]*\bused ", lab.swarmctl("volume", "ls")), timeout=90, period=0.5)

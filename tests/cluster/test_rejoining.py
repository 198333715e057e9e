"""A swarm that was off for a year. Its first daemons see a clock in the past, through libfaketime."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from orchestrator.lab import hosts
from tests.support.faketime import faked_clock
from tests.support.lab import temporary_lab
from tests.support.waiting import eventually

SERVE = ("base", "/bin/busybox", "sh", "-c", "echo served > /index.html; exec /bin/busybox httpd -f -p 80 -h /")


@pytest.fixture
def past(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[dict[str, str]]:
    """The variables that new daemons get."""
    with faked_clock(monkeypatch, tmp_path) as variables:
        variables["FAKETIME"] = "-400d"
        yield variables


def test_one_command_brings_all_nodes_back_but_the_removed_one(past: dict[str, str]) -> None:
    with temporary_lab(3, 1, with_registry=False, encrypted=True) as lab:
        lab.import_busybox("base", "busybox")
        lab.swarmctl("service", "create", "--name=web", "--mode=global", "--publish=8301:80", *SERVE)
        lab.kill("m3")
        lab.swarmctl("node", "rm", "--force", "m3")
        lab.swarmctl("swarm", "update", "--firewall", "--autolock=true", f"--allow-from={lab.host('m3').address}")
        key = lab.swarmctl("swarm", "unlock-key", "-q").strip() + "\n"
        eventually(lambda: not list(lab.layout.state_directory.glob("m[12]/certificates/raft.key")))
        ids = {name: node["id"] for name, node in lab.nodes().items()}
        for name in ids:
            lab.kill(name)

        past.clear()
        for name in (*ids, "m3"):
            lab.start(name)
        assert "swarm rejoin" in lab.run("info", node="w1").stdout
        assert "needs --token" in lab.refused("swarm", "rejoin", node="w1")[1]
        assert "swarm rejoin" in lab.refused("lab", "up", "--name", lab.name)[1]
        eventually(lambda: "swarm rejoin" in lab.run("status", node="m3").stdout, timeout=90)
        assert "swarm rejoin" in lab.refused("swarm", "recover", "--force", node="m3")[1]

        done = lab.run("swarm", "rejoin", stdin=key * 2, timeout=300)
        assert all(f"{name} is in the swarm, as node {id_}" in done.stdout for name, id_ in ids.items()), done.stderr
        assert done.returncode and "m3: " in done.stderr
        assert {name: node["id"] for name, node in lab.nodes("m1").items()} == ids
        eventually(lambda: "not part of a swarm" in lab.run("node", "ls", node="m3").stderr)
        lab.wait_running("web", 3)
        eventually(lambda: all(lab.get("w1", 8301, "/") == "served" for _ in range(6)))
        eventually(lambda: "certificate" not in lab.run("status").stdout)

        manager = hosts.processes(lab.host("m1")).manager
        assert ids["m1"] in lab.swarmctl("swarm", "rejoin", node="m1")
        assert hosts.processes(lab.host("m1")).manager == manager

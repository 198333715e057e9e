"""Managers: lost quorums and recovery, snapshots, new addresses, promotion and demotion, full disks."""

import asyncio
import subprocess
from itertools import count
from pathlib import Path

import pytest

from orchestrator.lab import hosts
from tests.support.lab import TestLab, fill
from tests.support.labs.hosts import docker
from tests.support.waiting import eventually

_numbers = count()
SHOP = """
services:
  web:
    image: web
    environment: [DEAD=HOST]
    volumes: ["data:/data"]
    labels: {swarm.database: "false"}
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
volumes: {data: {}}
"""
EVERYDAY = """\
stack deploy -c {file} shop
stack diff -c {file} shop
stack history shop
service scale shop_web=2
service restart shop_web
service ls
service ps shop_web
logs --tail 20 shop_web
route ls
stats --no-stream
exec shop_web ls /
service run shop_web true
volume ls
stack rollback --to 1 shop
node ls
node drain --dry-run w1"""


def ready(lab: TestLab, *names: str) -> bool:
    nodes = lab.nodes()
    return all(nodes[name]["status"]["state"] == "ready" for name in names)


def epoch(lab: TestLab, directory: Path) -> int:
    file = directory / f"snapshot-{next(_numbers)}"
    lab.swarmctl("swarm", "snapshot", "save", str(file))
    return int(lab.json("swarm", "snapshot", "inspect", str(file))["epoch"])


def local(lab: TestLab, host: str, *arguments: str) -> str:
    return lab.swarmctl(*arguments, node=host, timeout=120)


# ------------------------------------------------------------------------------------------------------------ recovery


def test_the_last_of_three_managers_continues_alone_and_the_others_rejoin(own_lab: TestLab, tmp_path: Path) -> None:
    lab = own_lab
    lab.swarmctl("service", "create", "--name", "web", "--replicas", "4", "web")
    lab.swarmctl("network", "create", "-d", "overlay", "kept")
    done = lab.run("swarm", "recover", "--force", node="m1")
    assert done.returncode != 0, "a swarm with a leader is not recovered"
    assert "quorum is not lost" in done.stderr
    anew = ("swarm", "init", "--force-new-cluster", "--task-history-limit=7", "--advertise-addr")
    assert "quorum is not lost" in docker(lab, "m1", *anew, lab.host("m1").address, exit_code=1)
    lab.kill("m2")
    lab.kill("m3")
    said = local(lab, "m1", "swarm", "recover", "--dry-run")
    assert lab.host("m2").address in said, said
    assert lab.host("m3").address in said, said
    unsure = lab.run("network", "create", "-d", "overlay", "unsure", node="m1")
    assert unsure.returncode != 0, "a dry run changes nothing: there is no quorum"

    assert "is a worker" in docker(lab, "w1", *anew, lab.host("w1").address, exit_code=1)
    assert "this manager advertises" in docker(lab, "m1", *anew, "127.0.0.1", exit_code=1)
    assert "is now a manager" in docker(lab, "m1", *anew, f"{lab.host('m1').address}:2377")
    assert "Task History Retention Limit: 7" in docker(lab, "m1", "info")
    lab.swarmctl("service", "create", "--detach", "--name", "after", "web")
    assert set(lab.services()) == {"web", "after"}
    assert "kept" in lab.swarmctl("network", "ls")
    eventually(lambda: ready(lab, "m1", "w1"))
    assert set(lab.nodes()) == {"m1", "w1"}
    assert {task.node for task in lab.wait_running("web", 4)} == {"m1", "w1"}
    assert epoch(lab, tmp_path) > 1

    # Both others come back. Together they would be a majority of the old swarm, but m1 notifies them, and they stop for
    # good.
    lab.start("m2")
    lab.start("m3")
    for name in ("m2", "m3"):
        eventually(lambda name=name: "recovered or restored without" in lab.run("info", node=name).stdout)  # type: ignore[misc]
        lab.refused("node", "ls", node=name)
    lab.swarmctl("service", "scale", "web=6")
    assert {task.node for task in lab.wait_running("web", 6)} == {"m1", "w1"}
    token = local(lab, "m1", "swarm", "join-token", "-q", "manager").strip()
    for name in ("m2", "m3"):
        local(lab, name, "swarm", "leave", "--force")
        address = lab.host(name).address
        join = ("swarm", "join", "--token", token, "--advertise-addr", address, lab.host("m1").address)
        local(lab, name, *join)
    eventually(lambda: [node.get("manager_status") for node in lab.nodes().values()].count("Reachable") == 2)
    lab.kill("m1")
    lab.swarmctl("service", "scale", "--detach", "web=2", node="m2")


def test_everyday_commands_work_while_any_one_manager_is_dead(own_lab: TestLab, tmp_path: Path) -> None:
    lab, file = own_lab, tmp_path / "compose.yaml"
    for host in lab.layout.managers:
        lab.lead(host.name)
        lab.cut(host.name)  # or its kernel would close the connections
        lab.kill(host.name)
        file.write_text(SHOP.replace("HOST", host.name))
        for line in EVERYDAY.format(file=file).splitlines():
            lab.swarmctl(*line.split(), timeout=180)
        archive = lab.swarmctl("volume", "backup", "shop_data")
        restored = lab.run("volume", "restore", "--restart", "shop_data", stdin=archive, timeout=180)
        assert restored.returncode == 0, restored.stderr
        assert f"manager {host.name} is not reachable" in lab.run("status").stdout
        lab.start(host.name)
        lab.wait_ready()


def test_all_managers_killed_at_once_lose_nothing(lab: TestLab) -> None:
    for number in range(5):
        lab.swarmctl("network", "create", "-d", "overlay", f"written-{number}")
    before = {node["id"]: node["description"]["hostname"] for node in lab.json("node", "ls")}
    for host in lab.layout.managers:
        lab.kill(host.name)
    for host in lab.layout.managers:
        lab.start(host.name)
    lab.wait_ready()
    shown = lab.swarmctl("network", "ls")
    assert all(f"written-{number}" in shown for number in range(5))
    assert {node["id"]: node["description"]["hostname"] for node in lab.json("node", "ls")} == before


# ----------------------------------------------------------------------------------------------------------- snapshots


def test_a_snapshot_is_saved_inspected_and_restored(own_lab: TestLab, tmp_path: Path) -> None:
    lab, file = own_lab, tmp_path / "state"
    lab.swarmctl("service", "create", "--name", "web", "--replicas", "3", "web")
    lab.swarmctl("swarm", "snapshot", "save", str(file))
    assert file.stat().st_mode & 0o777 == 0o600
    held = lab.json("swarm", "snapshot", "inspect", str(file))
    assert (held["services"], held["nodes"], held["epoch"], len(held["managers"])) == (1, 4, 1, 3)
    lab.refused("swarm", "snapshot", "save", str(file))

    for number in range(10):  # the agents have then seen a higher index than the snapshot's
        lab.swarmctl("service", "create", "--detach", "--name", f"later-{number}", "web")
    lab.kill("m2")
    lab.kill("m3")
    done = lab.run("swarm", "snapshot", "restore", str(file), node="m1")
    assert done.returncode != 0
    assert "--force" in done.stderr
    local(lab, "m1", "swarm", "snapshot", "restore", "--force", str(file))
    eventually(lambda: ready(lab, "m1", "w1"))
    assert set(lab.services()) == {"web"}
    lab.swarmctl("service", "scale", "web=5")
    assert {task.node for task in lab.wait_running("web", 5)} == {"m1", "w1"}
    eventually(lambda: lab.containers() == {task.id for task in lab.running("web")}, timeout=60)
    first_epoch = epoch(lab, tmp_path)
    assert first_epoch > held["epoch"]

    # Restore the same snapshot again. The agents must follow, although they have seen newer assignments since.
    for number in range(10):
        lab.swarmctl("service", "create", "--detach", "--name", f"lost-{number}", "web")
    local(lab, "m1", "swarm", "snapshot", "restore", "--force", str(file))
    eventually(lambda: ready(lab, "m1", "w1"))
    assert set(lab.services()) == {"web"}
    eventually(lambda: lab.containers() == {task.id for task in lab.running("web")}, timeout=60)
    second_epoch = epoch(lab, tmp_path)
    assert second_epoch > first_epoch

    # The host loses everything and restores at the same address. The worker follows this new manager.
    second = tmp_path / "second"
    lab.swarmctl("swarm", "snapshot", "save", str(second))
    local(lab, "m1", "swarm", "leave", "--force")
    local(lab, "m1", "swarm", "snapshot", "restore", "--advertise-addr", lab.host("m1").address, str(second))
    eventually(lambda: ready(lab, "m1", "w1"))
    assert set(lab.nodes()) == {"m1", "w1"}
    lab.swarmctl("service", "scale", "web=3")
    lab.wait_running("web", 3)
    assert epoch(lab, tmp_path) > second_epoch


def test_a_damaged_snapshot_is_refused_and_nothing_is_changed(lab: TestLab, tmp_path: Path) -> None:
    file, damaged = tmp_path / "state", tmp_path / "damaged"
    lab.swarmctl("swarm", "snapshot", "save", str(file))
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    damaged.write_bytes(data)
    _, said = lab.refused("swarm", "snapshot", "inspect", str(damaged))
    assert "damaged" in said
    assert ready(lab, "m1", "m2", "m3")


# ------------------------------------------------------------------------------------------------- moves, roles, disks


def test_a_manager_moves_to_another_address_without_losing_its_identity(own_lab: TestLab) -> None:
    lab, host = own_lab, own_lab.host("m3")
    before = lab.nodes()["m3"]
    old, new = host.address, host.address.rpartition(".")[0] + ".99"

    def address(action: str, which: str) -> None:
        subprocess.run(["ip", "-n", host.namespace, "addr", action, f"{which}/24", "dev", "eth0"], check=True)

    address("add", new)
    pid = hosts.processes(host).daemon
    assert pid is not None
    hosts.kill([pid])
    eventually(lambda: hosts.processes(host).daemon is None)
    asyncio.run(hosts.start_daemon(host, "--advertise-addr", new))

    def moved() -> bool:
        node = lab.nodes()["m3"]
        assert (node["id"], node["number"]) == (before["id"], before["number"])
        assert node["description"]["address"] == new
        assert node["manager"]["address"].startswith(f"{new}:")
        return node.get("manager_status") in ("Reachable", "Leader")

    eventually(moved, timeout=60)
    subprocess.run(["ip", "-n", host.namespace, "addr", "flush", "dev", "eth0"], check=True)
    address("add", new)
    assert old != new
    first = "m1" if lab.leader() != "m1" else "m2"
    lab.kill(first)  # now every write needs the manager that moved
    # Each attempt has its own name, because one with an unknown outcome may have taken effect.
    eventually(lambda: lab.swarmctl("network", "create", "-d", "overlay", f"with-m3-{next(_numbers)}", node="m3"))


def test_a_manager_without_its_data_key_says_so_and_starts_when_it_is_back(lab: TestLab) -> None:
    name = next(host.name for host in lab.layout.managers if host.name != lab.leader())
    key = lab.host(name).state_directory / "certificates" / "raft.key"
    aside = key.with_suffix(".aside")
    assert key.stat().st_mode & 0o777 == 0o600
    key.rename(aside)
    try:
        lab.kill_manager(name)
        eventually(lambda: "put the key file back" in lab.run("info", node=name).stdout)
        assert not key.exists(), "a new key could open nothing"
    finally:
        aside.rename(key)
    eventually(lambda: lab.nodes()[name].get("manager_status") == "Reachable", timeout=60)


@pytest.mark.essential
def test_managers_are_promoted_and_demoted(lab: TestLab) -> None:
    lab.swarmctl("node", "promote", "w1")
    eventually(lambda: lab.nodes()["w1"].get("manager_status") == "Reachable", timeout=60)
    eventually(lambda: "w2" in lab.swarmctl("node", "ls", node="w1"))
    lab.swarmctl("node", "demote", "w1")
    eventually(lambda: not lab.nodes()["w1"].get("manager_status"))
    eventually(lambda: hosts.processes(lab.host("w1")).manager is None)
    eventually(lambda: not (lab.host("w1").state_directory / "manager").exists())


def test_a_demotion_below_the_quorum_is_refused_with_the_numbers(lab: TestLab) -> None:
    leader = lab.leader()
    first, second = (host.name for host in lab.layout.managers if host.name != leader)
    lab.kill(first)
    eventually(lambda: lab.nodes()[first].get("manager_status") == "Unreachable")
    _, said = lab.refused("node", "demote", second)
    assert "2 managers, of which 1" in said, said


def test_a_leader_without_room_hands_over_and_the_disk_is_named_when_no_majority_can_write(lab: TestLab) -> None:
    name = "m3"
    with lab.small_disk(name, 8 << 20) as state:
        lab.lead(name)
        filler = fill(state)
        numbers = iter(range(500))

        def write() -> subprocess.CompletedProcess[str]:
            """Creates a large object, to use up the space that the log has reserved."""
            return lab.run("network", "create", "-d", "overlay", "--label", f"l={'x' * 60_000}", f"n{next(numbers)}")

        def led_by_another() -> bool:
            assert write().returncode == 0, "nobody is refused anything while two managers have room"
            return lab.leader() != name

        eventually(led_by_another, timeout=300, period=0.02)
        away = next(host.name for host in lab.layout.managers if host.name not in (name, lab.leader()))
        lab.kill(away)
        eventually(lambda: lab.nodes()[away].get("manager_status") == "Unreachable")

        def refused() -> str:
            done = write()
            assert done.returncode == 8, done.stderr  # or 9 for the first write that fails
            return done.stderr

        said = eventually(refused, timeout=60, period=0.02)
        assert "no room on the disk of manager" in said, said
        assert lab.host(name).address in said, said
        assert lab.host(away).address in said, said
        assert "m1" in lab.swarmctl("node", "ls"), "reading goes on"
        filler.unlink()
        # The first attempts may end with an unknown outcome and still take effect, so each has its own name.
        eventually(lambda: lab.swarmctl("network", "create", "-d", "overlay", f"room{next(numbers)}"), timeout=60)
        lab.start(away)
        lab.wait_ready()


def test_managers_that_are_stopped_are_not_called_reachable(lab: TestLab) -> None:
    asked, *others = [host.name for host in lab.layout.managers]
    lab.lead(others[0])
    with lab.paused(others[0], manager=True), lab.paused(others[1], manager=True):

        def says_so() -> bool:
            _, sentence = lab.refused("network", "create", "-d", "overlay", "never", node=asked)
            # At first the outcome may be unknown, and members count as reachable for three election timeouts.
            assert "no leader: 1 of 3 managers reachable, a quorum needs 2" in sentence, sentence
            return True

        eventually(says_so, timeout=60)


def test_a_leader_that_is_stopped_as_planned_hands_over_before(lab: TestLab) -> None:
    leader = lab.leader()
    others = [host for host in lab.layout.managers if host.name != leader]
    logs = {host.name: host.state_directory / "logs" / "manager.log" for host in others}
    before = {name: log.stat().st_size for name, log in logs.items()}
    lab.stop_manager(leader)
    lab.swarmctl("network", "create", "-d", "overlay", "goes-on", node=others[0].name)
    said = "".join(log.read_text()[before[name] :] for name, log in logs.items())
    assert "this manager leads term" in said
    assert "trying to start an election" not in said, "nobody had to notice that the leader was gone"

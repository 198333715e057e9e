"""Two faults in a row on real hosts: the newest data must win. `tests/simulation/volumes` has many more histories."""

import shutil
import subprocess
from pathlib import Path

from tests.support.lab import SWARMCTL, TestLab
from tests.support.labs.hosts import docker
from tests.support.labs.volumes import problem, rows, start, write
from tests.support.truth import reachable_or_reported
from tests.support.waiting import eventually


def copied(lab: TestLab, name: str, row: str) -> str:
    """Waits until a host has a copy with this row, and returns the host."""

    def holder() -> str:
        files = (
            (host, host.state_directory / f"volumes/.copies/{name}/complete/content/rows") for host in lab.layout.hosts
        )
        return next((host.name for host, file in files if file.exists() and row in file.read_text()), "")

    return eventually(holder)


def test_a_disk_from_an_older_image_waits_for_a_choice_and_the_copy_survives(lab: TestLab, tmp_path: Path) -> None:
    start(lab, "ledger", "w1")
    write(lab, "ledger", "monday")
    lab.swarmctl("volume", "create", "--copies", "1", "--every", "1s", "ledger")
    copied(lab, "ledger", "monday")
    volumes = lab.host("w1").state_directory / "volumes"
    lab.kill("w1")
    subprocess.run(["cp", "-a", volumes, tmp_path / "image"], check=True)
    lab.start("w1")
    assert rows(lab, "ledger") == ["monday"]
    write(lab, "ledger", "tuesday")
    keeper, (killed,) = copied(lab, "ledger", "tuesday"), lab.running("ledger")
    lab.kill("w1")
    shutil.rmtree(volumes)
    subprocess.run(["cp", "-a", tmp_path / "image", volumes], check=True)
    lab.start("w1")

    assert f"swarmctl volume promote --node {keeper} ledger" in problem(lab, "lacks writes of the copy")
    eventually(lambda: all(each.id != killed.id for each in lab.running("ledger")))  # w1 reports its volumes first
    assert not lab.running("ledger")
    reachable_or_reported(lab, "ledger", lambda: lab.run("exec", "ledger", "cat", "/data/rows").stdout)
    lab.swarmctl("volume", "promote", "--node", keeper, "ledger")
    assert rows(lab, "ledger") == ["monday", "tuesday"]

    copied(lab, "ledger", "tuesday")
    lab.swarmctl("exec", "ledger", "sh", "-c", "echo gone > /data/rows")
    copied(lab, "ledger", "gone")
    oldest = eventually(lambda: lab.json("volume", "inspect", "ledger")[0]["earlier_copies"])[-1]["contents_at"]
    lab.shell(f"volume backup --at {oldest} ledger | {SWARMCTL} volume restore --restart ledger")
    assert rows(lab, "ledger") == ["monday", "tuesday"]


def test_dockers_commands_spare_the_volume_of_a_stopped_service(lab: TestLab) -> None:
    start(lab, "idle", "w2")
    write(lab, "idle", "precious")
    lab.swarmctl("service", "stop", "idle")
    assert "idle" not in docker(lab, "w2", "volume", "ls", "--quiet", "--filter", "dangling=true")
    docker(lab, "w2", "volume", "create", "-o", "type=tmpfs", "-o", "device=tmpfs", "share")
    docker(lab, "w2", "volume", "create", "junk")
    docker(lab, "w2", "volume", "prune", "--force")
    assert docker(lab, "w2", "volume", "ls", "--quiet").split() == ["idle", "share"]
    assert "volume is in use - [service idle]" in docker(lab, "w2", "volume", "rm", "idle", exit_code=1)
    assert 'has the data of service "idle"' in lab.refused("volume", "rm", "--node", "w2", "idle")[1]
    lab.swarmctl("service", "start", "idle")
    assert rows(lab, "idle") == ["precious"]


def test_a_standalone_container_gets_copies_and_is_the_single_writer(lab: TestLab) -> None:
    lab.swarmctl("volume", "create", "--single-writer", "--copies", "1", "--every", "1s", "notes")
    run = "run", "--node", "w1", "-v"
    lab.swarmctl(*run, "notes:/data", "-d", "--name", "notes", "web", "sh", "-c", "echo one > /data/rows; sleep 600")
    try:
        assert copied(lab, "notes", "one") != "w1"
        assert "allows a single writer" in lab.refused(*run, "notes:/data", "--rm", "web", "true")[1]
        assert lab.swarmctl(*run, "notes:/data:ro", "--rm", "web", "cat", "/data/rows").strip() == "one"
    finally:
        lab.swarmctl("rm", "--node", "w1", "--force", "notes")
    lab.swarmctl("volume", "rm", "notes")  # a round may be running
    assert lab.json("volume", "ls") == []


def test_a_snapshot_from_before_a_move_brings_back_neither_old_data_nor_an_old_backup(
    own_lab: TestLab, tmp_path: Path
) -> None:
    lab, target, vault = own_lab, tmp_path / "backups", tmp_path / "vault"
    target.mkdir()
    vault.write_text("RESTIC_PASSWORD=test\n")
    lab.swarmctl("secret", "create", "vault", str(vault))
    start(lab, "db", "m1")
    write(lab, "db", "monday")
    lab.swarmctl("volume", "create", "--backup-to", str(target), "--backup-secret", "vault", "db")
    eventually(lambda: lab.run("volume", "backups", "--now", "db").returncode == 0, timeout=60)
    lab.swarmctl("swarm", "snapshot", "save", str(tmp_path / "state"))
    lab.swarmctl("service", "move", "db", "w1")
    write(lab, "db", "tuesday")
    lab.swarmctl("volume", "backups", "--now", "db")
    for host in ("m2", "m3", "w1"):
        lab.kill(host)
    lab.swarmctl("swarm", "snapshot", "restore", "--force", str(tmp_path / "state"), node="m1")

    problem(lab, "is outdated")
    assert not lab.running("db")
    assert "contents" in lab.refused("volume", "backups", "--now", "db")[1]
    lab.swarmctl("volume", "restore", "--from", "db", "check")
    assert (lab.host("m1").state_directory / "volumes/check/rows").read_text().split() == ["monday", "tuesday"]
    lab.start("w1")
    problem(lab, "swarmctl volume promote --node w1 db")
    lab.swarmctl("volume", "promote", "--node", "w1", "db")
    assert rows(lab, "db") == ["monday", "tuesday"]
    eventually(lambda: lab.run("volume", "backups", "--now", "db").returncode == 0, timeout=60)

    # The managers forget the volume, but the repository knows what its backups are.
    lab.swarmctl("service", "rm", "--volumes", "db")
    lab.swarmctl("volume", "create", "--backup-to", str(target), "--backup-secret", "vault", "db")
    lab.swarmctl(
        "service",
        "create",
        "--detach",
        "--name",
        "db",
        "--stop-signal",
        "KILL",
        "--mount",
        "source=db,target=/data",
        "web",
    )
    problem(lab, "which are the newest: the backup of")
    assert not lab.tasks("db")[0].node, "the task must not start empty"
    lab.swarmctl("volume", "restore", "--at", "latest", "--restart", "--node", "m1", "db")
    assert rows(lab, "db") == ["monday", "tuesday"]

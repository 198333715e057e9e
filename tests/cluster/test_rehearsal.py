"""A rehearsal of the recovery beside the running original, and a restore whose client dies."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

from tests.support.lab import SWARMCTL, TestLab, temporary_lab
from tests.support.labs.volumes import problem, rows, write
from tests.support.waiting import eventually


def create_database(lab: TestLab, *settings: str) -> None:
    mount = "--mount=source=db,target=/data"
    lab.swarmctl("service", "create", "--quiet", "--name=db", "--update-monitor=0s", mount, *settings)
    write(lab, "db", "monday")


def test_a_restored_swarm_does_not_stop_the_original(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path
) -> None:
    target, state = tmp_path / "vault", str(tmp_path / "state")
    target.mkdir()
    with temporary_lab(1, 2) as lab:
        provide_web_image(lab)
        lab.swarmctl("swarm", "leave", node="w1")
        assert lab.run("secret", "create", "vault", "-", stdin="RESTIC_PASSWORD=x").returncode == 0
        lab.swarmctl("volume", "create", "--backup-to", str(target), "--backup-secret", "vault", "db")
        lab.swarmctl("node", "rm", "--force", "w1")
        create_database(lab, "--stop-signal=KILL", "--constraint=node.role==manager", "web")
        lab.swarmctl("volume", "backups", "--now", "db", timeout=180)
        lab.swarmctl("swarm", "snapshot", "save", state)
        (task,) = lab.running("db")

        def spare(*words: str) -> str:
            return lab.swarmctl(*words, node="w1", timeout=180)

        spare("swarm", "snapshot", "restore", "--advertise-addr", lab.host("w1").address, state)
        spare("volume", "restore", "--force", "--at", "latest", "--restart", "--node", "w1", "db")
        assert eventually(lambda: spare("exec", "db", "cat", "/data/rows"), timeout=90) == "monday\n"
        assert "standby" in lab.refused("volume", "backups", "--now", "db", node="w1")[1]
        assert "standby" in lab.run("status", node="w1").stdout
        # If the call reached the original's worker, that would answer with a refusal.
        _, said = lab.refused("rm", "--node=w2", "anything", node="w1")
        assert 'node "w2" cannot be reached' in said

        spare("swarm", "resume")  # by mistake
        spare("volume", "backups", "--now", "db")
        assert lab.run("volume", "backups", "--now", "db", timeout=180).returncode
        problem(lab, "if another swarm uses")
        lab.swarmctl("volume", "promote", "--node", "m1", "db")
        assert [each.id for each in lab.running("db")] == [task.id]


def test_a_service_starts_again_if_the_client_of_a_restore_is_killed(lab: TestLab, tmp_path: Path) -> None:
    create_database(
        lab,
        "--stop-signal=TERM",
        "--stop-grace-period=10m",
        "--entrypoint=sh",
        "web",
        "-c",
        "trap '' TERM; until rm /data/exit; do sleep 1; done",
    )
    (task,) = lab.running("db")
    volumes = lab.host(task.node).state_directory / "volumes"
    subprocess.run(["tar", "-cf", tmp_path / "empty.tar", "-T", "/dev/null"], check=True)
    command = [SWARMCTL, "volume", "restore", "--restart", "--node", task.node, "db"]
    environment = {**os.environ, "SWARM_LAB": lab.name}

    def lease() -> object:
        return lab.services()["db"]["service"]["restore_stop"]

    try:
        with (
            (tmp_path / "empty.tar").open() as archive,
            subprocess.Popen(command, stdin=archive, env=environment) as client,
        ):
            try:
                first = eventually(lease, timeout=90)
                eventually(lambda: lease() not in (first, None), timeout=90, period=1)
            finally:
                client.kill()
        lab.swarmctl("service", "update", "--detach", "--stop-grace-period=0s", "db")
    finally:
        (volumes / "db/exit").touch()
    eventually(lambda: [each for each in lab.running("db") if each.id != task.id], timeout=90, period=1)
    assert rows(lab, "db") == ["monday"]
    eventually(lambda: not list(volumes.glob(".scratch/*")))

"""With default settings, a backup of the swarm's state brings a built image to a new host."""

from pathlib import Path

from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.waiting import eventually


def status(lab: TestLab) -> str:
    return " ".join(lab.run("status").stdout.split())


def test_a_built_image_starts_on_a_new_host(tmp_path: Path) -> None:
    target, vault = tmp_path / "backups", tmp_path / "vault"
    target.mkdir()
    vault.write_text("RESTIC_PASSWORD=café\r\n", "utf-16")  # as PowerShell saves it
    with temporary_lab(1, 0, with_registry=False) as lab:
        isolate(lab, "m1")
        lab.build_web()
        lab.swarmctl("service", "create", "--name", "web", "--stop-grace-period", "0s", "web")
        lab.swarmctl("secret", "create", "vault", str(vault))
        lab.swarmctl("swarm", "update", "--backup-to", str(target), "--backup-secret", "vault")
        eventually(lambda: "swarm state" in status(lab) and "state never" not in status(lab), timeout=90, period=1)
        assert "saved.images" in lab.swarmctl("swarm", "snapshot", "save", str(tmp_path / "saved"))

        lab.add("w1", "--no-join")
        isolate(lab, "w1")
        lab.kill("m1")
        source = "--from", str(target), "--secret-file", str(vault), "--advertise-addr", lab.host("w1").address
        assert "Loaded 1 image" in lab.swarmctl("swarm", "snapshot", "restore", *source, node="w1")
        tasks = "service", "ps", "--format", "{{.Node}} {{.CurrentState}}", "web"
        eventually(lambda: "w1 Running" in lab.swarmctl(*tasks, node="w1"), timeout=90, period=1)

"""A volume's node finds damage in its backups, and the advice leads to a backup that restores."""

import json
from collections.abc import Callable
from pathlib import Path

from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.backups import PASSWORD, inside
from tests.support.repositories import flip_a_bit, packs_by_size
from tests.support.waiting import eventually


def advice_on_damage(lab: TestLab) -> str:
    findings = json.loads(lab.run("status", "--format", "json").stdout)["findings"]
    return next((each["advice"] for each in findings if each["kind"] == "backups-damaged"), "")


def back_up(lab: TestLab) -> str:
    """Returns the id of the new backup."""
    return lab.swarmctl("volume", "backups", "--now", "data", timeout=180).splitlines()[-1].split()[0]


def test_new_and_old_backups_restore_after_damage(provide_web_image: Callable[[TestLab], None], tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    new.mkdir()
    restore = ("volume", "restore", "--restart", "data", "--at")
    with temporary_lab(1, 1) as lab:
        provide_web_image(lab)
        assert lab.run("secret", "create", "vault", "-", stdin=PASSWORD).returncode == 0
        mount = "source=data,target=/data"
        lab.swarmctl("service", "create", "--name", "db", "--mount", mount, "--constraint", "node.role==worker", "web")
        inside(lab, "echo monday > /data/day")
        lab.swarmctl("volume", "create", "--backup-to", str(old), "--backup-secret", "vault", "data")
        eventually(lambda: (lab.json("volume", "inspect", "data")[0]["home"] or {}).get("node_id"))
        monday = back_up(lab)
        inside(lab, "echo tuesday > /data/day; dd if=/dev/urandom of=/data/file bs=1M count=1")
        back_up(lab)

        flip_a_bit(packs_by_size(old / "volumes/data")[-1])
        lab.swarmctl("swarm", "update", "--backup-read-back", "1m")
        advice = eventually(lambda: advice_on_damage(lab), timeout=300, period=2)
        lab.swarmctl("volume", "update", "--backup-keep", "last=1", "data")
        assert "ciphertext verification failed" in lab.refused(*restore, back_up(lab))[1]

        lab.swarmctl(*advice.partition("swarmctl ")[2].replace("TARGET", str(new)).split())
        eventually(lambda: not advice_on_damage(lab), timeout=180, period=1)
        lab.swarmctl(*restore, "latest", timeout=180)
        assert inside(lab, "cat /data/day") == "tuesday"

        lab.swarmctl("volume", "update", "--backup-to", str(old), "data")
        back_up(lab)
        lab.swarmctl(*restore, monday, timeout=180)
        assert inside(lab, "cat /data/day") == "monday"
        lab.swarmctl("volume", "update", "--backup-to", str(new), "data")
        back_up(lab)
        assert not advice_on_damage(lab)

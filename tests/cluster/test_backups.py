"""Scheduled backups with restic, to a real S3 server (SeaweedFS) and a real sftp server (rclone)."""

import json
import os
import re
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support import s3
from tests.support.lab import TestLab
from tests.support.labs.backups import PASSWORD, inside
from tests.support.labs.registries import beside_registry
from tests.support.programs import program
from tests.support.waiting import eventually

PORT = 9000


@contextmanager
def server(lab: TestLab, *command: str | Path, **variables: str) -> Iterator[None]:
    """Runs a server beside the lab's registry."""
    words = [*beside_registry(lab), *command]
    with subprocess.Popen(words, env={"PATH": os.environ["PATH"], **variables}) as process:
        try:
            eventually(lambda: socket.create_connection((lab.layout.registry_address, PORT), 3), timeout=90).close()
            yield
        finally:
            process.kill()


@contextmanager
def secret(lab: TestLab, content: str) -> Iterator[None]:
    assert lab.run("secret", "create", "vault", "-", stdin=content).returncode == 0
    try:
        yield
    finally:
        lab.run("volume", "update", "--backup-to", "none", "data")
        lab.swarmctl("swarm", "update", "--backup-to", "none")
        lab.swarmctl("secret", "rm", "vault")


def test_a_volume_comes_back_from_s3_also_without_its_node(lab: TestLab, tmp_path: Path) -> None:
    with (
        s3.serving(tmp_path, lab.layout.registry_address, *beside_registry(lab)) as bucket_host,
        secret(lab, PASSWORD + s3.KEYS),
    ):
        mount = "type=volume,source=data,target=/data"
        lab.swarmctl("service", "create", "--name", "db", "--mount", mount, "--constraint", "node.role==worker", "web")
        inside(lab, "echo monday > /data/day; chown 7:8 /data; chmod 710 /data")
        plan = ("--backup-to", f"{bucket_host}/vault", "--backup-secret", "vault", "--backup-schedule", "@yearly")
        lab.swarmctl("volume", "create", *plan, "data")
        eventually(
            lambda: (lab.json("volume", "inspect", "data")[0]["backup"] or {})["contents_at"], timeout=180, period=1
        )
        inside(lab, "echo tuesday > /data/day")
        _, monday, _ = lab.swarmctl("volume", "backups", "--now", "data", timeout=180).splitlines()

        restore = ("volume", "restore", "data", "--at")
        assert "add --restart" in lab.refused(*restore, "latest")[1]
        lab.swarmctl(*restore, monday.split()[1], "--restart", timeout=180)
        assert inside(lab, "cat /data/day; stat -c '%u %g %a' /data") == "monday\n7 8 710"

        primary = lab.running("db")[0].node
        (other,) = {"w1", "w2"} - {primary}
        lab.kill(primary)
        eventually(lambda: "volume restore --at latest" in lab.run("status").stdout, timeout=90, period=0.5)
        assert "may only be cut off" in lab.refused(*restore, "latest", "--restart", "--node", other)[1]
        lab.swarmctl(*restore, "latest", "--restart", "--force", "--node", other, timeout=180)
        assert inside(lab, "cat /data/day") == "tuesday"


def test_the_swarm_is_backed_up_over_sftp_and_a_failure_is_a_finding(lab: TestLab, tmp_path: Path) -> None:
    address, files = f"{lab.layout.registry_address}:{PORT}", tmp_path / "files"
    files.mkdir()
    for name in ("host", "user"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / name], check=True, timeout=60)

    def status() -> str:
        return " ".join(lab.run("status").stdout.split())

    keys = ("--key", tmp_path / "host", "--authorized-keys", tmp_path / "user.pub")
    with (
        server(lab, program("rclone"), "serve", "sftp", "--addr", address, *keys, files, HOME=str(tmp_path)),
        secret(lab, f"{PASSWORD}SSH_HOST_KEY={(tmp_path / 'host.pub').read_text()}{(tmp_path / 'user').read_text()}"),
    ):
        lab.swarmctl("swarm", "update", "--backup-to", "/not/mounted", "--backup-secret", "vault")
        # Another test may have backed up this lab before.
        eventually(lambda: re.search("backed up.*: there is no directory", status()), timeout=60, period=0.5)
        assert "is used by backups" in lab.refused("secret", "rm", "vault")[1]
        lab.swarmctl("swarm", "update", "--backup-to", f"sftp://ann@{address}/vault")
        eventually(lambda: "backed up" not in status(), timeout=120, period=1)
    restore = ["restic", "--no-cache", "-r", files / "vault/swarm", "restore", "latest", "--target", tmp_path]
    subprocess.run(restore, env={**os.environ, "RESTIC_PASSWORD": "open sesame"}, check=True, timeout=90)
    assert "5 nodes" in lab.swarmctl("swarm", "snapshot", "inspect", str(tmp_path / "snapshot"))


def test_backups_that_stay_behind_are_named_and_the_advice_works(lab: TestLab, tmp_path: Path) -> None:
    """The hosts of a lab share their directories. So the test takes the repository away when the volume moves."""
    repository, elsewhere = tmp_path / "volumes" / "data", tmp_path / "elsewhere"

    def finding(kind: str) -> dict[str, str] | None:
        found = json.loads(lab.run("status", "--format", "json").stdout)["findings"]
        return next((each for each in found if each["kind"] == kind), None)

    with secret(lab, PASSWORD):
        lab.swarmctl("service", "create", "--name", "db", "--mount", "source=data,target=/data", "web")
        inside(lab, "echo monday > /data/day")
        lab.swarmctl("volume", "create", "--backup-to", str(tmp_path), "--backup-secret", "vault", "data")
        eventually(lambda: (lab.json("volume", "inspect", "data")[0]["home"] or {}).get("node_id"))
        lab.swarmctl("service", "move", "db", "w1")
        lab.swarmctl("volume", "backups", "--now", "data", timeout=180)
        lab.swarmctl("service", "move", "db", "w2")
        assert "stayed behind on w1" in eventually(lambda: finding("backups-elsewhere"))["problem"]
        assert len(lab.swarmctl("volume", "backups", "--node", "w1", "data").splitlines()) > 1

        repository.rename(elsewhere)
        for command in (("backups",), ("restore", "--restart", "--at", "latest"), ("backups", "--now")):
            code, said = lab.refused("volume", *command, "data")
            assert code == 10 and f"copy {repository} from w1" in said
        assert "stayed behind on w1" in eventually(lambda: finding("backup-failed"))["problem"]

        elsewhere.rename(repository)
        lab.swarmctl("volume", "backups", "--now", "data", timeout=180)
        assert not finding("backups-elsewhere") and not finding("backup-failed")

        lab.swarmctl("volume", "restore", "--restart", "--at", "latest", "data", timeout=180)
        eventually(lambda: "B)" in (finding("contents-set-aside") or {}).get("problem", ""))
        lab.swarmctl(*finding("contents-set-aside")["advice"].partition("swarmctl ")[2].split())
        eventually(lambda: not finding("contents-set-aside"))

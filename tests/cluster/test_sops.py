"""Files that the real `sops` has encrypted reach containers: from a member's machine, and from a real Gitea."""

from pathlib import Path

from tests.support.gitea import PASSWORD, gitea
from tests.support.lab import isolate, temporary_lab
from tests.support.labs.teams import member_of
from tests.support.sops import encrypt
from tests.support.waiting import eventually

COMPOSE = """
services:
  web:
    image: shop/base
    command: [/bin/busybox, sleep, 1d]
    stop_signal: SIGKILL
    env_file: secrets.env
    secrets: [key]
    deploy: {update_config: {monitor: 300ms}}
secrets: {key: {file: key.pem}}
"""
SHOW = ("exec", "shop_web", "/bin/busybox", "sh", "-c", 'echo "$A [$B] $(/bin/busybox cat /run/secrets/key)"')


def test_encrypted_files_become_secrets(tmp_path: Path) -> None:
    def write(directory: Path, value: str, recipient: str) -> None:
        (directory / "compose.yaml").write_text(COMPOSE)
        encrypt(directory / "secrets.env", f'A={value}\nB=""\n', recipient)
        encrypt(directory / "key.pem", value, recipient)

    with temporary_lab(1, 0, with_registry=False) as lab:
        isolate(lab, "m1")
        ann = member_of(lab, "shop", tmp_path)
        lab.import_busybox("shop/base", "busybox")
        lab.swarmctl("image", "push", "shop/base")
        write(tmp_path, "sesame1", key := ann.run("team key").strip())
        printed = ann.run(f"stack deploy -c {tmp_path}/compose.yaml shop")
        assert lab.swarmctl(*SHOW).strip() == "sesame1 [] sesame1"
        lab.swarmctl("swarm", "snapshot", "save", str(tmp_path / "state"))
        lab.swarmctl("swarm", "snapshot", "restore", "--force", str(tmp_path / "state"), node="m1")
        lab.wait_ready()
        assert lab.swarmctl("team", "key", "shop").strip() == key
        with gitea(lab.layout.gateway) as server:
            lab.swarmctl("team", "update", f"--allow-add=egress={server.address}:{server.port}", "shop")
            repository = server.repository("shop")
            write(repository.directory, "sesame2", key)
            repository.push({})
            arguments = ("stack", "follow", repository.https_url, *repository.https_flags)
            done = lab.run(*arguments, stdin=PASSWORD, timeout=180)
            assert done.returncode == 0, done
            eventually(lambda: lab.swarmctl(*SHOW).strip() == "sesame2 [] sesame2")
            write(repository.directory, "sesame3", lab.swarmctl("team", "key").strip())
            repository.push({})
            assert 'neither for team "shop"' in " ".join(lab.refused("source", "sync", "shop")[1].split())
            printed += done.stdout + lab.swarmctl("source", "inspect", "shop")
        for line in ("service inspect shop_web", "stack history --format json shop", "team inspect shop", "audit"):
            printed += lab.swarmctl(*line.split())
        printed += "".join(lab.log_tails(10_000).values())
        assert "stack decrypt" in printed
        assert "sesame" not in printed and "AGE-SECRET" not in printed

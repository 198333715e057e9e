"""Backup sets and restores with real containers, restic and S3. Rows in one volume name the files in another."""

import time
from collections.abc import Callable
from pathlib import Path

from swarm.v1.control_pb2 import GetClusterRequest

from tests.support import s3
from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.backups import PASSWORD
from tests.support.labs.registries import beside_registry
from tests.support.waiting import eventually

# `web` stores a file, and then asks `db` on another node to store its row. At its start, it drops a file without a row.
COMPOSE = """
services:
  web:
    image: web
    init: true
    entrypoint: [sh, -c]
    command:
      - |
        until rows=$$(wget -qO- http://db/cgi-bin/count); do sleep 1; done; touch /files/all
        echo $$(wc -l </files/all) $$rows {version} >/found
        sed -i "$$((rows + 1)),\\$$d" /files/all
        while echo file >>/files/all && wget -qO- http://db/cgi-bin/add; do usleep 50000; done
    depends_on: [db]
    volumes: ["files:/files", "cache:/cache"]
  db:
    image: web
    init: true
    entrypoint: [sh, -c]
    command:
      - |
        mkdir -p /site/cgi-bin; cd /site/cgi-bin; touch /rows/all
        printf '#!/bin/sh\\necho; echo row >>/rows/all\\n' >add
        printf '#!/bin/sh\\necho; wc -l </rows/all\\n' >count
        chmod +x add count; httpd -f -h /site
    expose: [80]
    volumes: ["rows:/rows"]
volumes:
  cache:
  files:
    x-backups: {{to: "{target}", secret: vault}}
  rows:
    x-backups: {{to: "{target}", secret: vault}}
"""


def found_at_start(lab: TestLab, node: str = "") -> tuple[int, ...]:
    """The numbers of files and rows, and the version."""
    said = eventually(lambda: lab.swarmctl("exec", "shop_web", "cat", "/found", node=node), timeout=90, period=1)
    return tuple(map(int, said.split()))


def test_rows_keep_their_files_through_a_restore_and_the_loss_of_all_hosts(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path
) -> None:
    vault, file = tmp_path / "vault.txt", tmp_path / "compose.yaml"
    vault.write_text(PASSWORD + s3.KEYS)
    with temporary_lab(1, 2) as lab, s3.serving(tmp_path, lab.layout.registry_address, *beside_registry(lab)) as host:

        def release(version: int) -> None:
            file.write_text(COMPOSE.format(version=version, target=f"{host}/shop"))
            lab.swarmctl("stack", "deploy", "-c", str(file), "shop", timeout=240)

        def back_up() -> str:
            return lab.swarmctl("stack", "backups", "--now", "--quiet", "shop", timeout=240).split()[-1]

        def is_state_backed_up() -> bool:
            status = lab.ask(lambda stub: stub.GetCluster(GetClusterRequest())).cluster.backup
            return status.served == status.requested and status.contents_at.seconds >= released_at

        provide_web_image(lab)
        lab.swarmctl("swarm", "leave", node="w2")
        lab.swarmctl("node", "rm", "--force", "w2")
        lab.swarmctl("secret", "create", "vault", str(vault))
        lab.swarmctl("swarm", "update", "--backup-to", f"{host}/swarm", "--backup-secret", "vault")
        release(1)
        assert lab.running("shop_web")[0].node != lab.running("shop_db")[0].node
        first = back_up()
        release(2)
        assert "Last complete backups: shop " in lab.run("status").stdout

        alone = lab.run("volume", "restore", "--at", first, "--restart", "shop_rows", timeout=300)
        assert alone.returncode == 0 and "these volumes will be ahead of it: shop_cache, shop_files" in alone.stderr
        assert "others-ahead" in lab.run("status", "--format", "json").stdout
        said = lab.swarmctl("stack", "restore", "--yes", "--at", first, "shop", timeout=300)
        assert "release 1" in said and "its old files are in shop_rows.before-" in said
        files, rows, version = found_at_start(lab)
        assert rows > 0 and files - rows in (0, 1) and version == 1

        release(3)
        released_at = int(time.time()) - 1
        back_up()
        eventually(is_state_backed_up, timeout=120, period=1)
        lab.kill("m1")
        lab.kill("w1")
        source = "--from", f"{host}/swarm", "--secret-file", str(vault)
        lab.swarmctl("swarm", "snapshot", "restore", *source, node="w2", timeout=300)
        said = lab.swarmctl("stack", "restore", "--yes", "shop", node="w2", timeout=300)
        assert "shop_cache on w2: no files, because it is lost and has no backup" in said
        lab.swarmctl("swarm", "resume", node="w2")
        files, rows, version = found_at_start(lab, "w2")
        assert rows > 0 and files - rows in (0, 1) and version == 3

"""What releases do for volumes, and patterns of volumes, on real hosts."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.lab import TestLab
from tests.support.labs.docker_client import Docker, docker
from tests.support.labs.volumes import copies_on
from tests.support.waiting import eventually

__all__ = ["docker"]

PORT = 8093
SERVE = "exec httpd -f -p 80 -h /www"
COMPOSE = """
services:
  app:
    image: web
    entrypoint: [sh, -c, "{script}"]
    ports: ["{port}:80"]
    volumes: ["{volume}:/data"]
    labels: {{swarm.database: "false"}}
    deploy: {{update_config: {{order: start-first, monitor: 1s}}, rollback_config: {{monitor: 1s}}}}
volumes: {{{volume}: }}
"""


def test_releases_keep_the_files_of_an_application(lab: TestLab, tmp_path: Path) -> None:
    def deploy(script: str, *flags: str, volume: str = "data", code: int = 0) -> str:
        (tmp_path / "compose.yaml").write_text(COMPOSE.format(script=script, volume=volume, port=PORT))
        done = lab.run("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), *flags, "site")
        print(done.stdout, done.stderr)
        assert done.returncode == code
        return " ".join(done.stderr.split())

    def inside(line: str) -> str:
        (task,) = lab.wait_running("site_app", 1)
        return lab.inside(task.id, "sh", "-c", line).strip()

    def volumes(start: str = "site_") -> list[str]:
        return [name for name in lab.swarmctl("volume", "ls", "-q").split() if name.startswith(start)]

    def visit(done: threading.Event) -> None:
        while not done.wait(0.02):
            lab.get("m1", PORT, timeout=15)

    try:
        deploy(SERVE, volume="unused")
        deploy(SERVE)
        inside("echo order-1 > /data/db")
        assert "its data is in site_data" in deploy(SERVE, volume="typo", code=10)
        deploy(SERVE, "--yes", volume="typo")
        print(lab.run("stack", "rollback", "site").stderr)
        assert inside("cat /data/db") == "order-1"

        with ThreadPoolExecutor(1) as pool:
            visits = pool.submit(visit, done := threading.Event())
            try:
                deploy(f"true 2; {SERVE}")
                deploy(f"true 3; {SERVE}")
                said = deploy("echo half-converted > /data/db; exit 1", code=7)
            finally:
                done.set()
            visits.result()
        _, newest = volumes("site_data.before-")
        assert f"the earlier files are in {newest}" in said
        assert "order-1" in lab.shell(f"volume backup {newest} | tar -xO")

        inside("truncate -s 2G /data/video")
        said = deploy(f"true 4; {SERVE}")
        assert ("no snapshot of site_data was taken" in said) == (volumes("site_data.before-")[-1] == newest)
    finally:
        lab.run("stack", "rm", "site")
        eventually(lambda: lab.run("volume", "rm", "-f", *volumes()).returncode == 0 or not volumes())


def test_a_pattern_gives_copies_to_the_volumes_of_dockers_clients(lab: TestLab, docker: Docker) -> None:
    def log_in(user: str) -> None:
        mount = f"source=hub-user-{user},target=/data"
        command = ("--entrypoint", "sh", "web", "-c", f"echo {user} > /data/log; {SERVE}")
        docker("service", "create", "--detach", "--name", user, "--mount", mount, *command)
        lab.wait_running(user, 1)

    try:
        log_in("ann")
        lab.swarmctl("service", "rm", "ann")
        lab.swarmctl("volume", "create", "--copies", "1", "--every", "2s", "hub-user-*")
        log_in("bob")
        eventually(lambda: copies_on(lab, "hub-user-ann") and copies_on(lab, "hub-user-bob"), timeout=60)
        print(listed := lab.swarmctl("volume", "ls"), lab.run("status").stdout)
        assert "(pattern for 2 volumes)" in listed

        lab.swarmctl("volume", "rm", "hub-user-ann")
        lab.swarmctl("volume", "update", "--every", "3s", "hub-user-*")
        eventually(lambda: lab.json("volume", "inspect", "hub-user-bob")[0]["spec"]["copies"]["every"] == "3s")
        assert "hub-user-ann" not in lab.swarmctl("volume", "ls")
        lab.swarmctl("volume", "rm", "hub-user-*")
        assert lab.json("volume", "inspect", "hub-user-bob")[0]["copies"]
    finally:
        lab.run("service", "rm", "ann", "bob")
        eventually(lambda: lab.run("volume", "rm", "-f", "hub-user-*", "hub-user-ann", "hub-user-bob").returncode == 0)

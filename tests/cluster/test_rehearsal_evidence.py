"""Rehearsals compare real responses with production's, and a database restores itself from an archive outside the clone."""

from pathlib import Path

from tests.support.lab import TestLab
from tests.support.waiting import eventually

FILE = """
services:
  web:
    image: web
    entrypoint: [sh, -c]
    command: ["mkdir /site; echo order >/site/{page}; sleep 3; exec httpd -f -h /site -p {port}"]
    stop_signal: KILL
    x-start-timeout: 15s
    ports: ["8471:80"]
    deploy:
      replicas: 2
      labels: {{swarm.domain: "evidence.localhost,port=80"}}
  db:
    image: web
    entrypoint: [sh, -c]
    command: ["exec httpd -f -h /data -p 5432"]
    stop_signal: KILL
    volumes: ["data:/data"]
    x-clone: {{replicas: 1, restore: ["wget -O /data/rows {archive}"]}}
    deploy:
      replicas: 2
      placement: {{max_replicas_per_node: 1}}
volumes:
  data:
    name: "{{{{.Service.Name}}}}-{{{{.Task.Slot}}}}"
"""


def test_a_rehearsal_passes_only_with_evidence(lab: TestLab, tmp_path: Path) -> None:
    file, archive = tmp_path / "compose.yaml", f"http://{lab.host('m1').address}:8471/"

    def deploy(*flags: str, page: str = "index.html", port: str = "80", code: int = 0) -> str:
        file.write_text(FILE.format(page=page, port=port, archive=archive))
        done = lab.run("stack", "deploy", "-c", str(file), *flags, "evidence", timeout=300)
        assert done.returncode == code, done
        return " ".join((done.stdout + done.stderr).split())

    deploy()
    check = f"web='wget -O- db:5432/rows | grep order && ! timeout 3 wget -O- {archive}'"
    said = deploy("--rehearse-only", "--from-backups", "--rehearse-check", check)
    assert "db has restored its data" in said and "the check has passed" in said
    assert "status 404 (production: 200)" in deploy("--rehearse", page="other.html", code=7)
    assert "Not tried" in deploy("--rehearse-only", port="0.0.0.0:80")
    eventually(lambda: "evidence-rehearsal" not in lab.swarmctl("stack", "ls"), timeout=90, period=1)

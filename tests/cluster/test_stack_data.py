"""A stack from an ordinary checkout gets its files, and keeps its data."""

from pathlib import Path

from tests.support.lab import TestLab
from tests.support.waiting import eventually

COMPOSE = """
name: checkout
x-quick: &quick {stop_grace_period: 1s, deploy: {update_config: {monitor: 300ms}}}
x-idle: &idle {<<: *quick, entrypoint: [sleep, "600"], healthcheck: {disable: true}}
services:
  app:
    <<: *idle
    build: .
    volumes: [".:/code:ro", ./uploads:/code/uploads, ./seed.sql:/seed.sql:ro]
  assets:
    <<: *idle
    image: web
    user: "1000"
    volumes: [static:/static]
  front:
    <<: *quick
    image: web
    depends_on: [app, assets]
    volumes: [static:/static:ro, ./uploads:/uploads:ro]
    networks: {default: {ipv4_address: 10.198.97.2}}
  beside: {<<: *idle, image: web, network_mode: "service:front"}
volumes:
  static: {labels: {swarm.owner: "1000"}}
networks:
  default: {ipam: {config: [{subnet: 10.198.97.0/24}]}}
"""


def test_a_checkout_gets_its_files_and_keeps_its_data(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "Dockerfile").write_text("FROM web\nVOLUME /state\nWORKDIR /code\nCOPY . .\n")
    (tmp_path / ".dockerignore").write_text("uploads\n")
    (tmp_path / "seed.sql").write_text("a row\n" * 400_000)
    (tmp_path / "uploads").mkdir()
    for number in range(150):
        (tmp_path / f"{number}.py").touch()
    deploy = ("stack", "deploy", "--quiet", "-c", str(tmp_path / "compose.yaml"))

    def inside(service: str, script: str) -> list[str]:
        return lab.inside(lab.running(f"checkout_{service}")[0].id, "sh", "-c", script).split()

    try:
        lab.swarmctl(*deploy)
        assert inside("app", "ls /code/*.py | wc -l; wc -l </seed.sql") == ["150", "400000"]
        eventually(lambda: inside("app", "timeout 5 wget -qO- http://10.198.97.2/"))
        assert inside("beside", "wget -qO- http://127.0.0.1/")
        inside("app", "touch /code/uploads/photo")
        assert inside("assets", "touch /static/style; stat -c %u:%g /static") == ["1000:1000"]

        (tmp_path / "uploads" / "test.jpg").touch()
        lab.swarmctl(*deploy)
        assert inside("front", "ls /uploads; ls /static") == ["photo", "style"]
    finally:
        lab.swarmctl("stack", "rm", "checkout")

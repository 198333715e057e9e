"""A real PostgreSQL takes writes all the time, while releases rename it, fail beside it and wait for its migration."""

from pathlib import Path

import pytest

from tests.support.lab import TestLab
from tests.support.labs.example_clients import WRITER
from tests.support.waiting import eventually

COMPOSE = """
services:
  {key}:
    image: examples
    entrypoint: [env, VERSION={version}]
    command: postgres-server
    user: postgres
    stop_signal: SIGINT
    environment: {{POSTGRES_PASSWORD_FILE: /run/secrets/database_password}}
    secrets: [database_password]
    volumes: ["data:/var/lib/postgresql/data"]
    networks: {{default: {{aliases: [db]}}}}
    healthcheck: {{test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 120s, start_interval: 1s}}
  writer:
    image: examples
    init: true
    command: [python3, /writer.py]
    configs: [{{source: writer, target: /writer.py}}]
    secrets: [database_password]
  migrate:
    image: examples
    init: true
    command: [sleep, "{migration}"]
    deploy: {{mode: replicated-job}}
  worker:
    image: examples
    init: true
    command: [sh, -c, "{work}"]
    deploy: {{update_config: {{monitor: 5s}}}}
volumes: {{data: }}
configs: {{writer: {{file: writer.py}}}}
secrets: {{database_password: {{file: password}}}}
"""


@pytest.mark.usefixtures("examples")
def test_no_release_loses_a_confirmed_row(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "writer.py").write_text(WRITER)
    (tmp_path / "password").write_text("sesame")

    def deploy(key: str, version: int, *flags: str, work: str = "exec sleep 1d", migration: str = "0"):
        text = COMPOSE.format(key=key, version=version, work=work, migration=migration)
        (tmp_path / "compose.yaml").write_text(text)
        return lab.run("stack", "deploy", "--quiet", *flags, "-c", str(tmp_path / "compose.yaml"), "shop", timeout=300)

    def confirmed() -> set[str]:
        return {line.split()[0] for line in lab.swarmctl("service", "logs", "--raw", "shop_writer").splitlines()}

    def check(key: str, version: int) -> None:
        before = len(confirmed())
        eventually(lambda: len(confirmed()) > before + 10, timeout=90, period=0.5)
        wanted = confirmed()
        assert wanted <= set(lab.swarmctl("exec", f"shop_{key}", "psql", "-Atc", "SELECT id FROM orders").split())
        assert f"VERSION={version}" in lab.swarmctl("service", "inspect", f"shop_{key}")

    try:
        assert deploy("store", 1).returncode == 0
        check("store", 1)

        refused = deploy("postgres", 1)
        assert refused.returncode == 4 and "--prune stops it first" in refused.stderr, refused.stderr
        assert deploy("postgres", 1, "--prune").returncode == 0
        check("postgres", 1)

        failed = deploy("store", 2, "--prune", work="exit 3")
        assert failed.returncode == 7 and "again, except for shop_postgres" in failed.stderr, failed.stderr
        check("postgres", 2)

        assert deploy("postgres", 2, "--detach", migration="1d").returncode == 0
        eventually(lambda: lab.running("shop_migrate"), timeout=60)
        waiting = deploy("postgres", 3, "--detach", migration="0.1")
        assert waiting.returncode == 0 and "swarmctl service stop shop_migrate" in waiting.stderr, waiting.stderr
        check("postgres", 2)
        assert "waits for it" in " ".join(lab.run("status").stdout.split())
        lab.swarmctl("service", "stop", "shop_migrate")
        outcomes = ("stack", "history", "--format", "{{.Outcome}}", "shop")
        eventually(lambda: lab.swarmctl(*outcomes).startswith("current"), timeout=120)
        check("postgres", 3)
    finally:
        lab.run("stack", "rm", "shop", timeout=120)
        lab.run("volume", "rm", "shop_data")

"""The script that starts PostgreSQL in compose-examples. tests/cluster/test_examples.py runs it with the real programs."""

import subprocess
from pathlib import Path

from tests.support.examples import EXAMPLES

PROGRAMS = """
initdb() { mkdir -p "$1"; touch "$1/PG_VERSION"; $INTERRUPTION; touch "$1/base"; }
exec() { ls -A "$PGDATA"; }
"""


def test_an_interrupted_first_start_begins_again(tmp_path: Path) -> None:
    script = (EXAMPLES / "base/postgres-server").read_text()

    def start(interruption: str) -> list[str]:
        environment = {
            "INTERRUPTION": interruption,
            "POSTGRES_PASSWORD_FILE": "",
            "PATH": "/usr/bin",
            "PGDATA": str(tmp_path),
        }
        return subprocess.check_output(["bash", "-c", PROGRAMS + script], env=environment, text=True).split()

    assert start("exit") == []
    assert start("") == start("exit") == ["PG_VERSION", "base", "pg_hba.conf"]

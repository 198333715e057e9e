"""Runs Prometheus's `promtool`."""

import subprocess
from pathlib import Path

from tests.support.metrics import PROMTOOL


def promtool(*words: str, programs: Path | None = None) -> None:
    done = subprocess.run(
        [programs / PROMTOOL if programs else PROMTOOL, *words],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr

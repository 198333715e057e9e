"""Users wait while these processes start, and imports are most of that time."""

import subprocess
import sys
from pathlib import Path

import pytest
import swarm

import agent

SLOW = {"asyncio", "dataclasses", "hashlib", "tarfile"}


@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        ("agent.exec.holder", SLOW | {"json", "pathlib", "re", "typing"}),
        ("agent.host.trees", SLOW | {"json", "pathlib", "re", "typing"}),
        ("agent.images.differences", SLOW),
    ],
)
def test_it_imports_nothing_slow(module: str, unwanted: set[str]) -> None:
    roots = [str(Path(each.__file__).parents[1]) for each in (agent, swarm)]
    script = f"import sys; sys.path += {roots}; import {module}; print(*sys.modules)"
    imported = subprocess.run([sys.executable, "-S", "-c", script], capture_output=True, text=True, check=True).stdout
    assert not unwanted.intersection(imported.split())

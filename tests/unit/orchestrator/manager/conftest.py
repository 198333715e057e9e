"""Managers of a test, ended after it."""

from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from tests.support.managers.processes import Host


@pytest.fixture
async def hosts(tmp_path: Path) -> AsyncIterator[Callable[[str], Host]]:
    made: list[Host] = []

    def make(name: str) -> Host:
        made.append(Host(tmp_path, name))
        return made[-1]

    yield make
    for host in made:
        if host.process is not None and host.process.returncode is None:
            host.process.kill()
            await host.process.wait()

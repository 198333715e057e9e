from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.laptop import Laptop
from tests.support.managers.two_managers import Swarm, two_managers


@pytest.fixture(scope="package")
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Swarm]:
    """Managers allow an address 30 attempts to log in at once. The commands of all tests share that limit."""
    with two_managers(tmp_path_factory.mktemp("users")) as started:
        yield started


@pytest.fixture
def laptop(tmp_path: Path) -> Laptop:
    return Laptop(tmp_path / "laptop")

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.images.build_sources import Site, serving


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with serving(tmp_path / "repositories") as served:
        yield served


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "fetched").mkdir()
    return tmp_path / "fetched"

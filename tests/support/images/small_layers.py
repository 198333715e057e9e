"""An empty image store, and three tiny layers to put into it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.host.mounting import unmount_below
from agent.images.store import BuildahImages
from tests.support.image_archives import tar_of

BASE, EMPTY, OTHER = tar_of({"a": b"1"}), bytes(1024), tar_of({"a": b"2"})


@pytest.fixture
def images(tmp_path: Path) -> Iterator[BuildahImages]:
    yield BuildahImages(tmp_path / "state", tmp_path / "run", tmp_path / "tls")
    unmount_below(tmp_path)

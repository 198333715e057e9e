"""Each file has swarms of its own, so that two can run side by side."""

from collections.abc import Iterator

import pytest

from tests.support.compatibility.swarms import Pair, pair_of
from tests.support.releases import RELEASES, Program


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Program:
    return Program.of(max(RELEASES), tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module")
def pair(release: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with pair_of(release, tmp_path_factory.mktemp("pair")) as both:
        yield both

"""The scene on a lab. All tests of the shard share one."""

from collections.abc import Iterator

import pytest

from tests.support.docker26 import Client
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.like_docker.scene import Scene, play


@pytest.fixture(scope="package")
def scene_lab() -> Iterator[TestLab]:
    """The lab of `scene`, with the hosts m1 and w1."""
    with temporary_lab(1, 1, with_registry=False) as lab:
        isolate(lab, "m1", "w1")
        yield lab


@pytest.fixture(scope="package")
def scene(scene_lab: TestLab, tmp_path_factory: pytest.TempPathFactory) -> Scene:
    directory = tmp_path_factory.mktemp("scene")
    manager, worker = (
        Client(f"unix://{scene_lab.host(name).docker_socket}", directory / "client") for name in ("m1", "w1")
    )
    return play(manager, worker, directory)

"""Our engine responds as Docker does, apart from the differences that the manual lists."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support import docker26
from tests.support.image_archives import busybox
from tests.support.lab import isolate, temporary_lab
from tests.support.like_docker.engine import containers, inside, resources
from tests.support.like_docker.engine.known import KNOWN, is_known
from tests.support.like_docker.engine.recording import IMAGE, Engine, differences

MANUAL = Path(__file__).parents[4] / "docs/reference/docker.md"
SCENES = (*containers.SCENES, *inside.SCENES, *resources.SCENES)


@pytest.fixture(scope="module")
def engines() -> Iterator[list[Engine]]:
    """Docker's and ours. Neither is in a swarm."""
    with docker26.daemon() as docker, temporary_lab(1, 0, with_registry=False) as lab:
        isolate(lab, "m1")
        lab.swarmctl("swarm", "leave", "--force", node="m1")
        both = [Engine(docker.host.removeprefix("unix://")), Engine(str(lab.host("m1").docker_socket))]
        for engine in both:
            engine.must("POST /images/create", busybox(), fromSrc="-", repo=IMAGE)
        yield both


@pytest.mark.parametrize("scene", SCENES)
def test_the_responses_are_dockers(scene: Callable[[Engine], None], engines: list[Engine]) -> None:
    def play(engine: Engine) -> None:
        engine.clear()
        scene(engine)
        assert engine.seen

    with ThreadPoolExecutor() as threads:
        list(threads.map(play, engines))
    if unknown := [line for line in differences(*engines) if not is_known(line)]:
        pytest.fail("\n".join(unknown), pytrace=False)


def test_the_manual_lists_each_difference() -> None:
    rows = {line.split("|")[1].strip() for line in MANUAL.read_text().splitlines() if line.startswith("| ")}
    assert not KNOWN.keys() - rows

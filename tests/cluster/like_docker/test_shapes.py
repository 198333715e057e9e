"""Our answers have the shapes of a real Docker Swarm's, apart from the differences that the manual lists."""

import re
from pathlib import Path
from typing import Any

import pytest

from tests import ROOT
from tests.bench.docker_swarm import IMAGE, DockerSwarm
from tests.support.docker26 import Client, search_path
from tests.support.like_docker.answers import answers
from tests.support.like_docker.known import KNOWN, PATTERNS, is_known
from tests.support.like_docker.scene import Scene, play
from tests.support.like_docker.shapes import differences

HEADING = "### Differences from Docker Swarm's responses"


def answers_of_docker(directory: Path) -> dict[str, Any]:
    swarm = DockerSwarm(hosts=2, managers=1, path=search_path())
    try:
        swarm.up()
        manager, worker = (Client(swarm.address(number), directory / "client") for number in (1, 2))
        manager("image", "rm", IMAGE)
        return answers(play(manager, worker, directory))
    finally:
        swarm.down()


def test_exactly_the_known_differences_remain(scene: Scene, tmp_path: Path) -> None:
    found = list(differences(answers_of_docker(tmp_path), answers(scene)))
    unknown = [line for line in found if not is_known(line)]
    stale = [f"no difference matches {each}" for each in PATTERNS if not any(re.search(each, line) for line in found)]
    if unknown or stale:
        pytest.fail("\n".join((*unknown, *stale)), pytrace=False)


def test_the_manual_lists_exactly_the_known_differences() -> None:
    section = (ROOT / "docs/reference/docker.md").read_text().partition(HEADING)[2].partition("\n#")[0]
    rows = [line.split("|")[1].strip() for line in section.splitlines() if line.startswith("| ")]
    assert rows[2:] == list(KNOWN)

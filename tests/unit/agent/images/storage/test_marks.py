"""Which teams a private repository admits, also after a crash. A second object on the same file is a restarted agent."""

from pathlib import Path

import pytest
from swarm.basics.errors import SwarmError, Unavailable

from agent.images.storage.marks import PrivateRepositories

APP = "registry.example/vendor/app"


class Node:
    def __init__(self, path: Path) -> None:
        self.path, self.private, self.stored = path, PrivateRepositories(path), set()

    def getting(self, team: str, repository: str = APP):
        return self.private.getting(repository, team, self.stored.__contains__)

    async def pull(self, team: str, repository: str = APP) -> None:
        async with self.getting(team, repository):
            self.stored.add(repository)

    def admitted(self) -> set[str]:
        running, restarted = (
            {team for team in ("blog", "shop") if each.admits(APP, team)}
            for each in (self.private, PrivateRepositories(self.path))
        )
        assert running == restarted
        return running


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path / "images-private")


async def test_a_repository_is_closed_before_its_image_arrives(node: Node) -> None:
    async with node.getting("blog"):
        assert not node.admitted()
        await node.pull("shop", "registry.example/other")
        with pytest.raises(Unavailable):
            async with node.getting("shop"):
                raise Unavailable("no route")
        assert not node.admitted()
        node.stored.add(APP)
    assert node.admitted() == {"blog"}


@pytest.mark.parametrize(("stored", "admitted"), [([], {"blog", "shop"}), ([APP], set())])
async def test_a_failed_pull_closes_only_what_it_stored(node: Node, stored: list[str], admitted: set[str]) -> None:
    with pytest.raises(Unavailable):
        async with node.getting("blog"):
            node.stored.update(stored)
            raise Unavailable("no route")
    assert node.admitted() == admitted


@pytest.mark.parametrize("teams", [("", "blog"), ("blog", "")])
async def test_a_pull_without_credentials_opens_a_repository_while_it_is_stored(
    node: Node, teams: tuple[str, str]
) -> None:
    for team in teams:
        await node.pull(team)
    assert node.admitted() == {"blog", "shop"}
    node.stored.clear()
    await node.pull("blog")
    assert node.admitted() == {"blog"}


async def test_no_pull_begins_until_the_mark_is_saved(node: Node) -> None:
    node.path.mkdir()
    for _ in range(2):
        with pytest.raises(SwarmError, match="images-private cannot be written"):
            await node.pull("blog")
    assert not node.stored
    node.path.rmdir()
    await node.pull("blog")
    assert node.admitted() == {"blog"}

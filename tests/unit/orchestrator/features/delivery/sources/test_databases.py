"""Neither a push nor the build of another platform restarts a database."""

from dataclasses import replace

import pytest
from swarm.v1.builds_pb2 import BuildResult
from swarm.v1.control_pb2 import DeployStackRequest
from swarm.v1.node_pb2 import ResolveImageResponse

from orchestrator.api.stacks import calls
from orchestrator.cli.commands.stack import images
from orchestrator.core.store import Update, copy_of
from tests.support.cli.followed_images import NEW, digests, following
from tests.support.cli.releases import COMPOSE, Swarm, swarm
from tests.support.managers.api import DIGEST

__all__ = ["following", "swarm"]

DATABASE = "volumes: ['/srv/db:/db'], labels: {swarm.database: 'true'}"
pytestmark = pytest.mark.slow


def test_an_index_is_new_only_if_an_architecture_of_the_nodes_changed(swarm: Swarm) -> None:
    nodes = list(map(copy_of, swarm.api.snapshot.nodes))
    for node in nodes:
        node.description.architecture = "amd64"
    swarm.served.run(swarm.api.service.transactions.update(lambda _: list(map(Update, nodes))))
    swarm.api.images[f"web:1@{DIGEST}"] = ResolveImageResponse(digest=DIGEST, variants={"a": "amd64", "b": "s390x"})
    swarm.api.images["web:1"] = ResolveImageResponse(digest=NEW, variants={"a": "amd64", "c": "s390x"})
    assert "web:1: up to date" in swarm.run("stack follow-images s")
    swarm.api.images["web:1"] = ResolveImageResponse(digest=NEW, variants={"d": "amd64", "c": "s390x"})
    assert "web:1: 1111111 is available" in swarm.run("source sync s")


@pytest.fixture
def pushes(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    pin_all, peer = swarm.api.service._pin_all, calls.current_peer

    async def as_push(request: DeployStackRequest, *rest: object) -> list[str]:
        with monkeypatch.context() as patched:
            patched.setattr(calls, "current_peer", lambda: replace(peer(), followed_stack="s"))
            return await pin_all(request, *rest)

    monkeypatch.setattr(type(swarm.api.service), "_pin_all", staticmethod(as_push))


def test_only_the_first_deployment_says_what_is_a_database(swarm: Swarm) -> None:
    text = COMPOSE.replace("'web:1',", f"'web:1', {DATABASE},")
    said = swarm.deploy(text)
    assert "s_web is a database" in said and "The label" not in said
    said = swarm.deploy(text.replace("'web:1',", "'web:1', hostname: other,"))
    assert "Updating service s_web" in said and "database" not in said


def test_a_push_keeps_the_digest_of_a_database(swarm: Swarm, pushes: None) -> None:
    text = COMPOSE.replace("'web:1',", f"'web:1', {DATABASE},")
    assert "s_web is a database: its label" in swarm.deploy(text)
    swarm.api.images |= {"web:1": NEW, "app:1": NEW}
    swarm.deploy(text)
    assert digests(swarm) == [DIGEST, NEW]


@pytest.mark.parametrize("has_parts", [False, True])
def test_a_push_keeps_a_built_database_until_its_recipe_changes(
    swarm: Swarm, pushes: None, monkeypatch: pytest.MonkeyPatch, has_parts: bool
) -> None:
    """The database `web` is built on the image of `worker`."""
    text = COMPOSE.replace("'web:1',", f"r.test/db, build: {{dockerfile_inline: FROM r.test/app}}, {DATABASE},")
    text = text.replace("'app:1',", "r.test/app, build: {dockerfile_inline: FROM x},")
    results: list[BuildResult] = []
    monkeypatch.setattr(images, "plan_parts", lambda *_, **__: has_parts)
    monkeypatch.setattr(images, "build_image", lambda *_, **__: results.pop(0))
    monkeypatch.setattr(
        images, "build_parts", lambda *_, **__: BuildResult(digests=results[0].digests, parts=[results.pop(0)])
    )

    def push(number: int, base: str, own: str) -> list[str]:
        digest = f"sha256:{number:064}"
        results.append(BuildResult(digests=[digest], image_id=str(number), recipe=base))
        results.append(BuildResult(digests=[digest], bases=[str(number)], recipe=own))
        swarm.deploy(text)
        return [each[-1] for each in digests(swarm)]

    assert [push(number, "a", "b") for number in (1, 2, 3)] == [["1", "1"], ["1", "2"], ["1", "3"]]
    assert push(4, "a", "changed") == ["4", "4"]
    assert push(5, "changed", "changed") == ["5", "5"]

"""Hosts have the secrets that their tasks need, and nothing of a secret stays. Planted defects show that the rules see it."""

from collections.abc import Iterable

import pytest

from orchestrator.core.controllers import core
from orchestrator.core.dispatcher.assignments.needs import ObjectsNeededByNodes
from orchestrator.core.services.revisions import KEPT_REVISIONS
from orchestrator.core.store import Key, kinds
from tests.support.simulations.control_plane.world import World, service_spec


def rotate() -> World:
    """A service on two of four hosts gets new content again and again, and then it is removed."""
    world = World(1)
    world.write_secret("key")
    spec = service_spec(2)
    spec.task.container.secrets.add(name="key")
    service_id = world.create_service("web", spec)
    world.settle()
    assert sum(map(len, world.deliveries.held.values())) == 2
    for _ in range(KEPT_REVISIONS + 3):
        world.write_secret("key")
        world.settle()
        world.rules.at_rest(world)
    assert 1 not in {secret.number for secret in world.snapshot.table(kinds.SECRET)}
    world.remove_service(service_id)
    world.settle()
    world.rules.at_rest(world)
    return world


@pytest.mark.slow
def test_old_content_goes_with_the_last_revision_that_names_it() -> None:
    world = rotate()
    assert [secret.number for secret in world.snapshot.table(kinds.SECRET)] == [KEPT_REVISIONS + 4]
    assert not any(world.deliveries.held.values())


def test_a_secret_that_stays_after_its_task_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    right = ObjectsNeededByNodes.remove_references

    def remove(self: ObjectsNeededByNodes, node_id: str, keys: Iterable[Key]) -> None:
        right(self, node_id, [key for key in keys if key[0] is not kinds.SECRET])

    monkeypatch.setattr(ObjectsNeededByNodes, "remove_references", remove)
    with pytest.raises(AssertionError, match="has other secrets than its tasks need"):
        rotate()


def test_old_content_that_is_never_removed_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(core, "reap_secrets_and_configs", lambda snapshot: [])
    with pytest.raises(AssertionError, match="an old key is left"):
        rotate()

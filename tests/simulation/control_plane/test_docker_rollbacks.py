"""After an update through Docker's API, `PreviousSpec` is the spec before it, and Docker's rollback restores that."""

import pytest
from swarm.basics.errors import FailedPrecondition

from orchestrator.core.store import Update, copy_of
from orchestrator.docker.service_spec import shown_spec
from orchestrator.docker.swarm_objects import previous_spec
from tests.support.simulations.control_plane.requests import RequestWorld, ask, update
from tests.support.simulations.control_plane.stacks import version_of

pytestmark = pytest.mark.slow


@pytest.fixture
def world() -> RequestWorld:
    """The service web has got the image B through Docker's API."""
    made = RequestWorld(1)
    docker_update(made, "B")
    return made


def docker_update(world, version: str = "", *, replicas: int = 0, label: str = "", seconds: float = 40) -> None:
    service = copy_of(world.service("web"))
    spec = service.spec
    spec.task.container.image = version or spec.task.container.image
    if label:
        spec.labels["note"] = label
    spec.mode.replicated.replicas = replicas or spec.mode.replicated.replicas
    ask(world, "web", "bob", spec=spec, version=service.meta.version, always_write=True)
    world.run(seconds)


def docker_rollback(world):
    ask(world, "web", "bob", rollback=True, always_write=True)
    world.run(40)
    return world.service("web").spec


def previous(world):
    return previous_spec(world.service("web"), {each.id: each.spec for each in world.snapshot.revisions})


@pytest.mark.parametrize(
    "change", [{}, {"label": "x"}, {"replicas": 5}, {"version": "C", "replicas": 5, "label": "x"}], ids=str
)
def test_a_rollback_restores_the_spec_before_the_update_and_a_second_one_undoes_that(world, change) -> None:
    before = world.service("web").spec
    docker_update(world, **change)
    after = world.service("web").spec
    assert previous(world) == shown_spec(before)
    assert docker_rollback(world) == before
    assert previous(world) == shown_spec(after)
    assert docker_rollback(world) == after


@pytest.mark.parametrize("later", [None, {}, {"label": "y"}, {"version": "worse"}], ids=str)
def test_a_version_that_was_rolled_back_automatically_stays_away(world, later) -> None:
    world.crashing_images.update(bad=1.0, worse=1.0)
    docker_update(world, "bad", label="x", seconds=0)
    if later is not None:
        docker_update(world, **later, seconds=0)
    world.run(200)
    specs = [world.service("web").spec, *(docker_rollback(world) for _ in range(2))]
    assert [spec.task.container.image for spec in specs] == ["B"] * 3


def test_a_rollback_does_not_return_to_a_version_that_a_failure_has_barred(world) -> None:
    barred = copy_of(world.service("web"))
    barred.previous_revision_id = ""
    world._api([Update(barred)])
    with pytest.raises(FailedPrecondition, match="--to"):
        docker_rollback(world)


def test_a_rollback_undoes_no_older_update_after_another_command(world) -> None:
    docker_update(world, label="x")
    update(world, "web", "VERSION=C")
    world.run(40)
    restored = docker_rollback(world)
    assert (version_of(restored), restored.task.container.image, restored.labels["note"]) == ("A", "B", "x")

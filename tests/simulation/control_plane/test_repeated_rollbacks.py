"""A requested rollback brings back no version that was rolled back, unless `--to` names it or the rollback has failed."""

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import types_pb2 as types

from orchestrator.api.services.requests import list_revisions
from orchestrator.core.store import Update, copy_of
from tests.support.simulations.control_plane.requests import RequestWorld, ask, failing_late, files, update
from tests.support.simulations.control_plane.stacks import version_of

pytestmark = pytest.mark.slow


@pytest.fixture
def world() -> RequestWorld:
    """The releases, and the revisions of each service, have the versions A, B and C."""
    made = RequestWorld(1)
    for version in "BC":
        play(made, f"deploy {version}")
    return made


def play(world, step: str) -> str:
    """Returns the version of web afterwards."""
    match step.split():
        case ["deploy", version]:
            world.submit(files(version))
        case ["update", version]:
            update(world, "web", f"VERSION={version}")
        case ["restart"]:
            spec = copy_of(world.service("web")).spec
            spec.task.force_update += 1
            ask(world, "web", "bob", spec=spec, version=world.service("web").meta.version)
        case ["stack", *number]:
            world.roll_back_stack(*map(int, number))
        case ["docker"]:
            ask(world, "web", "bob", rollback=True)
        case ["service", *number]:
            ask(world, "web", "bob", rollback=True, skips_rolled_back=True, revision=int(*number))
    world.finish()
    world.run(40)
    return version_of(world.service("web").spec)


@pytest.mark.parametrize(
    ("steps", "versions"),
    [
        ("service, service", "BA"),
        ("service, update D, update E, service, service, service", "BDEDBA"),
        ("service, service 3, service", "BCB"),
        ("service 1, service 3, service", "ACA"),
        ("docker, docker, docker, service", "BCBA"),
        ("docker, docker, service", "BCB"),
        ("stack, service", "BA"),
        ("restart, stack, service", "CBA"),
        ("service, stack", "BB"),  # the other services return to B
        ("service, service, stack", "BAA"),
        ("stack 1, stack 3, stack", "ACA"),
        ("stack, deploy D, stack, stack", "BDBA"),
    ],
)
def test_rollbacks_skip_what_was_rolled_back(world, steps, versions) -> None:
    assert "".join(play(world, step) for step in steps.split(", ")) == versions


@pytest.mark.parametrize("kind", ["service", "stack"])
def test_at_the_oldest_version_a_rollback_is_refused(world, kind) -> None:
    play(world, f"{kind} 1")
    with pytest.raises(FailedPrecondition, match="no earlier"):
        play(world, kind)


def test_the_history_says_where_a_rollback_goes(world) -> None:
    play(world, "service")
    listed = list_revisions(world.snapshot, "shop_web")
    third, _, first = (each.id for each in listed.revisions)
    assert (listed.previous_id, list(listed.rolled_back_ids), listed.rollback_id) == (third, [third], first)


def test_a_rollback_of_the_previous_release_counts_too(world) -> None:
    play(world, "service")
    service = copy_of(world.service("web"))
    service.ClearField("rolled_back_revisions")
    world._api([Update(service)])
    assert play(world, "service") == "A"


def test_the_rollback_of_an_unfinished_update_can_be_repeated(world) -> None:
    update(world, "web", "VERSION=D")
    assert [play(world, "service") for _ in range(2)] == ["C", "B"]


def test_a_rollback_that_was_superseded_still_counts(world) -> None:
    world.roll_back_stack()
    assert play(world, "deploy D") + play(world, "stack") == "DB"


def test_a_version_that_served_only_in_a_failed_release_is_skipped(world) -> None:
    stack = failing_late(world)
    stack.services[2].task.container.env[:] = ["VERSION=failed"]
    world.submit(stack)
    world.finish()
    for version in "DE":
        update(world, "worker", f"VERSION={version}")
        world.run(40)
    for _ in range(2):
        ask(world, "worker", "bob", rollback=True, skips_rolled_back=True)
        world.run(40)
    assert version_of(world.service("worker").spec) == "C"


def test_a_stack_joins_the_second_rollback_of_a_service(world) -> None:
    play(world, "service")
    ask(world, "web", "bob", rollback=True, skips_rolled_back=True)
    assert play(world, "stack") == "A"


@pytest.mark.parametrize("is_updated", [False, True])
def test_after_a_failed_rollback_the_next_one_returns_to_what_served(world, is_updated) -> None:
    world.submit(files("D", web="better"))
    world.finish()
    world.crashing_images["good"] = 1.0
    assert play(world, "service") == "C"
    assert world.service("web").update_status.state == types.UPDATE_STATE_ROLLBACK_PAUSED
    if is_updated:
        update(world, "web", "VERSION=E")
    assert play(world, "service") == "D"
    assert len(world.task_ids("web")) == 2

"""A problem soon after a release names that release, and its rollback unless that would do harm."""

import json
from collections.abc import Callable

import pytest
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.features.findings import Observed, all_findings
from orchestrator.features.findings.cluster.nodes import times_when_nodes_recently_went_down
from orchestrator.features.findings.finding import FailingService, RequestCounts
from orchestrator.features.notifications import messages
from orchestrator.features.notifications.settling import ProblemChanges
from tests.support.simulations.advice.cases import Advice, advised, change, follows, opened
from tests.support.simulations.control_plane.databases import DataWorld, forum
from tests.support.simulations.control_plane.forecasts import managers
from tests.support.simulations.control_plane.stacks import version_of

LOGS = "swarmctl service logs shop_web"
NAMED = f"{LOGS}; it began within ten minutes of release 2 of stack shop"
UNDONE = f"{NAMED}. If that is the cause: swarmctl stack rollback --to 1 shop"


def released(**images: str) -> DataWorld:
    """Release 2 changes the worker, which the web service calls."""
    world, stack = DataWorld(1), forum("A", **images)
    world.requests = 0
    world.release_of(forum("A"))
    world.run(5)
    stack.services[3].task.container.env[:] = ["VERSION=B"]
    world.release_of(stack)
    world.run(5)
    return world


def errors(world: DataWorld, since: float = 0.0, **observed: object) -> Finding:
    """The finding if all requests of the web service fail."""
    requests = RequestCounts(44, 44, 0, frozenset(), is_silent=False)
    failing = {world.service("web").id: FailingService(since or world.now, world.now, requests, is_mostly=True)}
    seen = Observed(
        managers(),
        failing=failing,
        lost_at=times_when_nodes_recently_went_down(world.store.history, world.now),
        **observed,
    )
    (found,) = (each for each in all_findings(world.snapshot, seen, world.now) if each.kind == "server-errors")
    return found


@pytest.mark.slow
def test_the_errors_of_an_unchanged_service_name_the_release_for_as_long_as_they_last() -> None:
    world = released()
    began = world.now + 590
    world.run(620)
    assert (errors(world, began).advice, errors(world).advice) == (UNDONE, LOGS)


def test_a_problem_from_before_the_release_is_not_blamed_on_it() -> None:
    world = released()
    assert (
        errors(world, dates={("service", "shop_web", ""): world.releases[1].meta.created_at.seconds - 1}).advice == LOGS
    )


def test_the_webhook_gets_the_command_despite_a_long_problem() -> None:
    found = errors(released())
    found.problem += "x" * 1000
    assert json.loads(messages.changes_message("default", ProblemChanges([found], [])))["text"].endswith(
        f"x… → {UNDONE}"
    )


@pytest.mark.slow
def test_the_command_goes_no_further_back_if_it_is_repeated() -> None:
    world = released()
    world.release_of(forum("C"))
    with opened(world) as terminal:
        advice = Advice(terminal, errors(world).advice)
        for _ in range(2):
            advice.enter("stack rollback")
            assert [version_of(world.service(name).spec) for name in ("web", "worker")] == ["A", "B"]


@pytest.mark.slow
@follows("service:crashing")
def test_the_rollback_of_the_stack_ends_late_crashes(finding: str) -> None:
    world = released(worker="slow")
    world.run(100)
    with opened(world) as terminal, advised(terminal, finding, "of release 2 of stack shop") as advice:
        advice.enter("stack rollback")
    assert version_of(world.service("worker").spec) == "A"


def one_way(world: DataWorld) -> None:
    change(world, world.releases[1], one_way=True)


def rolled_back(world: DataWorld) -> None:
    world.roll_back_stack()


def rolled_back_by_service(world: DataWorld) -> None:
    world.roll_back(world.service("worker").id)


def updated_by_hand(world: DataWorld) -> None:
    world.update_service(world.service("web").id, lambda spec: spec.task.container.env.append("FIX=1"))


def followed(world: DataWorld) -> None:
    world.release_of(forum("C"))


def repeated(world: DataWorld) -> None:
    stack = forum("A")
    stack.services[3].task.container.env[:] = ["VERSION=B"]
    world.release_of(stack)


def scaled_and_restarted(world: DataWorld) -> None:
    world.scale(world.service("worker").id, 2)
    world.update_service(world.service("worker").id, lambda spec: setattr(spec.task, "force_update", 1))


@pytest.mark.parametrize(
    ("step", "advice"),
    [
        (one_way, f"{NAMED}, which is one-way: earlier releases fail on its data"),
        (rolled_back, NAMED),
        (rolled_back_by_service, NAMED),
        (updated_by_hand, NAMED),
        (followed, NAMED),
        (repeated, UNDONE),
        (scaled_and_restarted, UNDONE),
    ],
)
def test_the_command_is_left_out_if_it_would_do_harm(step: Callable[[DataWorld], None], advice: str) -> None:
    world = released()
    began = world.now
    world.run(1)
    step(world)
    world.run(30)
    assert errors(world, began).advice == advice


def test_a_release_that_has_failed_is_not_undone_twice() -> None:
    assert errors(released(worker="bad")).advice == f"{NAMED}, which was rolled back"


def test_no_rollback_of_a_rollback_is_advised() -> None:
    world = released()
    world.roll_back_stack()
    world.run(30)
    assert errors(world).advice.endswith("of release 3 of stack shop, which is a rollback")


def test_a_database_is_not_sent_back_to_an_earlier_version() -> None:
    assert (
        errors(released(db="db:2")).advice
        == f"{NAMED}. A rollback is risky: an older database version would open data that the newer one may have converted"
    )


@pytest.mark.parametrize("is_back", [False, True])
def test_a_host_that_was_lost_since_the_release_explains_the_problem(is_back: bool) -> None:
    world = released()
    earlier = world.now
    world.run(100)
    (database,) = world.serving(world.service("db").id)
    world.crash(lost := max(set(world.agents) - {database.node_id}))
    began = world.now + 1
    world.run(30)
    if is_back:
        world.heal(lost)
        world.run(30)
        assert errors(world, earlier).advice == UNDONE
    assert errors(world, began).advice == LOGS


def test_a_task_that_waits_for_a_lost_host_explains_the_problem() -> None:
    world = released()
    began = world.now
    world.run(100)
    world.crash(world.serving(world.service("db").id)[0].node_id)
    world.run(30)
    assert all("release" not in each.advice for each in all_findings(world.snapshot, Observed(managers()), world.now))
    assert "release" not in errors(world, began).advice


def test_the_first_release_has_no_way_back() -> None:
    world = DataWorld(1)
    world.release_of(forum("A"))
    assert errors(world).advice == LOGS


def test_a_release_that_cannot_continue_may_be_rolled_back() -> None:
    world, stack = released(), forum("C")
    stack.services[3].task.placement.constraints.append("node.labels.gpu==yes")
    world.deploy(stack)
    world.run(60)
    found = [
        each for each in all_findings(world.snapshot, Observed(managers()), world.now) if each.name == "shop_worker"
    ]
    assert world.service("worker").update_status.state == types.UPDATE_STATE_UPDATING
    assert found[0].advice.endswith("swarmctl stack rollback --to 2 shop")

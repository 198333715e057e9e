"""The five rules at the top of the reference on releases, where they meet each other."""

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.audit_pb2 import Actor
from swarm.v1.control_pb2 import DeployStackRequest
from swarm.v1.sources_pb2 import SourceDeployment
from swarm.v1.stacks_pb2 import RehearsalSpec, ReleasePolicy
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.services.requested_rollbacks import roll_back_service
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests.approval import approve
from orchestrator.features.delivery.requests.deploying import deploy, record_refused_deployment
from orchestrator.features.delivery.requests.history import describe_requests
from orchestrator.features.delivery.requests.rollbacks import roll_back
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_served
from tests.support.simulations.control_plane.repository import Repository
from tests.support.simulations.control_plane.requests import POLICY, RequestWorld, files
from tests.support.simulations.control_plane.stacks import StackWorld, shop, version_of

pytestmark = pytest.mark.slow


@pytest.fixture
def world() -> RequestWorld:
    """Release 1 has the version A, and release 2 has B. The user is ann."""
    made = RequestWorld(1)
    made.user = "ann"
    made.submit(files("B"))
    made.finish()
    return made


def fail_to_deploy(world: RequestWorld, how: str) -> None:
    if how == "files":
        caller = ReleaseOptions(actor=Actor(user=world.user))
        world._api(
            record_refused_deployment(world.snapshot, "shop", "a typo", world.now, ids=world.new_id, options=caller)
        )
    elif how == "shared release":  # the same files, while the release of another user runs
        for world.user in ("eve", "ann"):
            world.submit(files("C", worker="bad"))
            world.run(0.5)
    else:
        world.submit(files("C", worker="bad"), rehearse=RehearsalSpec() if how == "rehearsal" else None)
    world.until_quiet()


def repair(world: StackWorld, name: str = "web") -> None:
    world.update_service(world.service(name).id, lambda spec: spec.task.container.env.append("FIX=1"))


def is_repaired(world: StackWorld, name: str = "web") -> bool:
    return "FIX=1" in world.service(name).spec.task.container.env


# ------------------------------------------------------------------------------------------ 1: a rollback goes out


@pytest.mark.parametrize("how", ["files", "rehearsal", "release", "shared release"])
@pytest.mark.parametrize(("caller", "versions"), [("ann", "BA"), ("bob", "A")])
def test_only_the_callers_own_failure_disarms_a_rollback_and_only_once(world, how, caller, versions) -> None:
    fail_to_deploy(world, how)
    world.user = caller
    for version in versions:
        world.ask(roll_back)
        assert world.production() == {version}


def test_a_failure_from_before_the_current_release_disarms_nothing(world) -> None:
    fail_to_deploy(world, "files")
    world.user = "bob"
    world.submit(files("D"))
    world.until_quiet()
    world.user = "ann"
    world.ask(roll_back)
    assert world.production() == {"B"}


def test_a_script_keeps_the_good_release_although_it_was_scaled_by_hand(world) -> None:
    world.scale(world.service("worker").id, 2)
    fail_to_deploy(world, "files")
    world.ask(roll_back)
    assert world.production() == {"B"} and len(world.task_ids("worker")) == 2


@pytest.mark.slow
def test_a_script_does_not_undo_the_release_that_has_superseded_its_own(world) -> None:
    for world.user, version in (("ann", "C"), ("bob", "D")):
        world.submit(files(version))
        world.run(0.5)
    world.until_quiet()
    world.user = "ann"
    world.ask(roll_back)
    assert world.production() == {"D"}


def test_a_script_does_not_undo_the_rollback_for_which_its_deployment_waits(world) -> None:
    world.submit(files("C"))
    world.finish()
    world.submit(files("D"), rehearse=RehearsalSpec())
    world.run(3)
    for world.user in ("bob", "ann"):
        world.ask(roll_back)
        assert world.production() == {"B"}


def test_a_script_that_has_stopped_waiting_ends_only_its_rehearsal(world) -> None:
    world.submit(files("C"), rehearse=RehearsalSpec())
    caller = ReleaseOptions(actor=Actor(user="ann"))
    world._api(
        record_refused_deployment(
            world.snapshot, "shop", "it stopped waiting", world.now, ids=world.new_id, options=caller
        )
    )
    world.ask(roll_back)
    assert (world.production(), world.stages()[1]) == ({"B"}, "superseded")


def test_a_rollback_undoes_only_a_manual_update_that_has_not_served(world) -> None:
    world.update_service(
        world.service("web").id, lambda spec: spec.task.placement.constraints.append("node.labels.a==b")
    )
    world.run(30)
    world.ask(roll_back)
    assert world.production() == {"B"} and not world.service("web").spec.task.placement.constraints


@pytest.mark.essential
def test_a_rollback_goes_out_beside_the_rehearsal_of_a_fix_which_then_waits(world) -> None:
    git = Repository(world)
    git.push(files("C"))
    world.run(6)
    assert git.newest.state == SourceDeployment.REHEARSING
    world.ask(roll_back)
    assert (world.production(), world.stages()[1:]) == ({"A"}, ["waiting", "served"])
    assert "rolled back shop_migrate, shop_web, shop_worker after it began" in git.newest.error
    world.ask(approve, git.newest.waiting_request)
    assert world.production() == {"C"} and git.newest.state == SourceDeployment.SERVED


@pytest.mark.slow
def test_a_fix_is_rehearsed_although_a_replica_of_production_fits_no_node(world) -> None:
    def one_on_each_node(version: str) -> Stack:
        stack = files(version)
        stack.services[1].mode.replicated.replicas = len(world.agents)
        stack.services[1].task.placement.max_replicas_per_node = 1
        return stack

    world.submit(one_on_each_node("B"))
    world.finish()
    world.crash(max(set(world.agents) - {world.home}))
    world.run(30)
    report = world.rehearse(one_on_each_node("C"), RehearsalSpec(only=True))
    assert has_served(report) and f"only {len(world.agents) - 1} replicas of shop_web" in report.warnings[0]


# --------------------------------------------------------------------- 2: an automatic rollback undoes one release


@pytest.mark.essential
def test_a_revert_that_changes_nothing_takes_no_service_further_back() -> None:
    """C leaves a bad setting on disk, so the worker crashes with each version from then on."""
    world = StackWorld(1)
    for version in "AB":
        world.release(version, worker="app")
    world.crashing_images["app"] = 1.0
    world.release("C", worker="app")
    world.run(120)
    assert has_served(world.releases[1]), "the crashes began with C"
    world.release("B", worker="app")
    world.run(30)
    assert world.versions() == {"B"} and not world.releases[-1].restores


def test_a_failed_release_returns_to_the_one_before_even_if_that_keeps_crashing() -> None:
    world = StackWorld(1)
    world.release("A")
    world.crashing_images["late"] = 40.0  # after the release has ended
    world.release("B", worker="late")
    world.run(150)
    assert world.releases[1].is_crashing
    world.release("C", web="bad", worker="late")
    assert world.versions() == {"B"} and world.releases[-1].restores == 2
    world.roll_back_stack(1)
    world.finish()
    assert world.versions() == {"A"}


def test_a_failed_release_returns_to_what_ran_of_one_that_was_not_undone() -> None:
    world = StackWorld(1)
    world.release("A")
    half = shop("B", web="bad", extra="good")
    half.services[1].update.failure_action = types.FAILURE_ACTION_PAUSE
    world.deploy(half)
    world.finish()
    repair(world, "worker")
    world.run(60)
    world.release("C", web="crashing", extra="good")
    versions = [version_of(world.service(name).spec) for name in ("web", "worker", "extra")]
    assert versions == ["A", "B", "B"] and is_repaired(world, "worker") and has_served(world.releases[-1])


# ------------------------------------------------------------------------------ 3: the way back is kept, or closed


def release_one_way(world: RequestWorld, stack: Stack) -> None:
    world.broken = {"B"}
    world.leader.restart()
    git = Repository(world)
    git.push(stack)
    world.until_quiet()
    assert "no way back" in git.newest.error


@pytest.mark.essential
def test_a_one_way_release_is_crossed_only_with_consent(world) -> None:
    release_one_way(world, files("C"))
    world.ask(approve, 2)
    assert world.releases[-1].one_way and world.production() == {"C"}
    with pytest.raises(FailedPrecondition, match="one-way"):
        roll_back_service(world.snapshot, world.service("web"), 0, world.now, ids=world.new_id)
    world.submit(files("D"), no_rehearsal=True)
    world.until_quiet()
    world.ask(roll_back)
    for number in (0, 1):
        with pytest.raises(FailedPrecondition, match=r"release 3 was approved as one-way.*--yes"):
            world.ask(roll_back, number)
    assert "one-way" in world.ask(roll_back, dry_run=True).warnings[0] and world.production() == {"C"}
    world.ask(roll_back, crosses_one_way=True)
    world.ask(roll_back)
    assert world.production() == {"A"}


@pytest.mark.slow
def test_nothing_automatic_crosses_a_one_way_release(world) -> None:
    release_one_way(world, files("C", worker="new"))
    world.crashing_images["new"] = 1.0
    world.ask(approve, 2)
    assert world.production() == {"C"} and world.releases[-1].state == stacks.RELEASE_STATE_FAILED
    assert "release 3 is one-way" in world.releases[-1].error
    world.submit(files("D", web="bad"), no_rehearsal=True)
    world.until_quiet()
    assert "B" not in world.production()


# ------------------------------------------------------------------------------- 4: nothing older undoes the newer


@pytest.mark.parametrize(("policy", "build_time"), [(POLICY, 1), (None, 20), (POLICY, 20)])
def test_a_push_waits_if_a_user_has_repaired_the_stack_meanwhile(world, policy, build_time) -> None:
    git = Repository(world)
    git.build_time = build_time
    git.push(files("C", policy))
    world.run(6)
    repair(world)
    world.run(20)
    world.until_quiet()
    assert is_repaired(world) and "shop_web after it began" in git.newest.error
    repair(world, "worker")
    world.ask(approve, 2)
    assert world.production() == {"B"} and "rolled back shop_worker " in git.newest.error
    world.ask(approve, 2)
    assert world.production() == {"C"} and not is_repaired(world)


@pytest.mark.slow
def test_a_waiting_request_names_each_newer_change_and_its_user(world) -> None:
    world.audited_user = "eve"
    repair(world, "worker")
    world.audited_user = ""
    world.until_quiet()
    Repository(world).push(files("C"))
    world.run(6)
    world.audited_user = "bob"
    repair(world)
    world.audited_user = ""
    world.until_quiet()
    request = next(describe_requests(world.snapshot, "shop", world.now, world.store.audit))
    assert request.detail.endswith("undo that; the changes: service update shop_web by bob (task.container.env)")


@pytest.mark.slow
def test_an_approved_request_that_cannot_begin_has_failed_and_waits_no_more(world) -> None:
    git, stack = Repository(world), files("C")
    git.build_time = 20
    stack.services[-1].task.placement.constraints.append("node.labels.typo==1")
    git.push(stack)
    world.run(6)
    repair(world)
    world.run(20)
    world.ask(approve, git.newest.waiting_request)
    assert world.stages() == ["served", "failed"] and "keeps shop-rehearsal" in git.newest.error


@pytest.mark.slow
def test_files_without_a_count_keep_the_one_that_the_managers_find(world) -> None:
    stack = files("C", None)
    world.update_service(world.service("web").id, lambda spec: setattr(spec.mode.replicated, "replicas", 5))
    request = DeployStackRequest(name="shop", uncounted=["shop_web"])
    for changes in deploy(
        world.snapshot, stack, ReleaseOptions(), world.now, request=request, ids=world.new_id
    ).commits:
        world._api(changes)
    world.finish()
    assert (world.production(), world.service("web").spec.mode.replicated.replicas) == ({"C"}, 5)


@pytest.mark.slow
def test_a_push_waits_if_a_user_returns_a_service_to_the_last_release(world) -> None:
    repair(world)
    world.run(30)
    git = Repository(world)
    git.push(files("C"))
    world.run(6)
    world.update_service(world.service("web").id, lambda spec: spec.task.container.env.remove("FIX=1"))
    world.run(20)
    world.until_quiet()
    assert world.production() == {"B"} and "shop_web after it began" in git.newest.error


@pytest.mark.slow
def test_restarts_and_earlier_requests_hold_up_no_push(world) -> None:
    git = Repository(world)
    git.build_time = 40
    world.submit(files("C", worker="crashing"))
    git.push(files("D", None))
    world.run(30)
    assert world.releases[-1].restores == 2 and git.newest.state == SourceDeployment.BUILDING
    world.update_service(world.service("web").id, lambda spec: setattr(spec.task, "force_update", 9))
    world.run(15)
    world.until_quiet()
    assert world.production() == {"D"}


def test_the_retry_of_a_push_does_not_undo_a_repair(world) -> None:
    git = Repository(world)
    git.build_error = NotFound("no such image")
    git.push(files("C", None))
    world.run(5)
    git.build_error = None
    repair(world)
    world.run(30)
    assert is_repaired(world) and world.stages() == ["served", "waiting"]


# ------------------------------------------------------------------------------------ 5: every retry has a budget


@pytest.mark.slow
def test_a_mistyped_constraint_clones_production_three_times() -> None:
    world = RequestWorld(1)
    git, stack = Repository(world, interval=duration(60)), files("B")
    stack.services[1].task.placement.constraints.append("node.labels.typo==1")
    git.push(stack)
    world.run(3 * 3600)
    assert git.builds == len(world.snapshot.releases.rehearsals_of("shop")) == 3 and world.stages() == ["failed"]
    assert not git.newest.HasField("retry_at") and "source sync shop" in world.advice()[0]


@pytest.mark.slow
def test_a_request_keeps_its_outcome_when_its_rehearsal_is_forgotten(world) -> None:
    for number in range(8):
        world.submit(files(f"C{number}"), rehearse=RehearsalSpec())
    world.ask(roll_back, 1)
    assert world.stages() == ["served", *["superseded"] * 7, "waiting", "served"]
    stored = stored_stack_or_empty(world.snapshot, "shop").requests
    assert [bool(each.base) for each in stored] == [False] * 8 + [True, False]
    assert (
        stored[-1].stage == stacks.StackRequest.STAGE_SERVED and len(world.snapshot.releases.rehearsals_of("shop")) < 8
    )


# ------------------------------------------------------------------------------------------------ rights of checks


CHECKED = ReleasePolicy(rehearse=True, checks=[{"service": "worker", "command": ["check"]}])


def with_policy_of(author: str, owner: str, *, has_author: bool) -> RequestWorld:
    """`owner` is "team", "source" or "nobody". Some releases stored checks without their author."""
    world = RequestWorld(1)
    if owner == "team":
        world._api([Create(Team(id="t", spec=TeamSpec(name="shop", domains=["shop.test"])))])
    if owner == "source":
        Repository(world).push(files("B", CHECKED if author == "push" else None))
        world.until_quiet()
    if author != "push":
        world.team = "shop" * (author == "member")
        world.submit(files("B"), policy=CHECKED)
    world.until_quiet()
    if not has_author:
        stack = copy_of(stored_stack_or_empty(world.snapshot, "shop"))
        stack.policy.checks[0].ClearField("author")
        world._api([Update(stack)])
    return world


def rehearsal_with_bind_mount(world: RequestWorld, **options: ReleasePolicy) -> stacks.Release:
    """An administrator gives one to the checked service."""
    world.team, stack = "", files("B")
    stack.services = [stack.services[2]]
    stack.services[0].task.container.mounts.add(
        type=types.MOUNT_TYPE_BIND, source="/etc", target="/etc2", read_only=True
    )
    begun = world.submit(stack, **options)
    world.until_quiet()
    assert begun.HasField("rehearsal")
    return world.snapshot.releases[begun.id]


@pytest.mark.parametrize("has_author", [False, True])
@pytest.mark.parametrize(("author", "owner"), [("member", "team"), ("push", "source")])
def test_a_stored_check_has_only_the_rights_of_its_author(author: str, owner: str, has_author: bool) -> None:
    world = with_policy_of(author, owner, has_author=has_author)
    assert "has only the rights of" in rehearsal_with_bind_mount(world).error


@pytest.mark.parametrize(
    ("owner", "has_author"), [("nobody", False), ("nobody", True), ("team", True), ("source", True)]
)
def test_the_stored_check_of_an_administrator_may_use_any_setting(owner: str, has_author: bool) -> None:
    world = with_policy_of("administrator", owner, has_author=has_author)
    report = rehearsal_with_bind_mount(world)
    assert has_served(report), report.error


def test_an_administrator_takes_over_an_old_check_by_deploying_it() -> None:
    world = with_policy_of("member", "team", has_author=False)
    report = rehearsal_with_bind_mount(world, policy=CHECKED)
    assert has_served(report), report.error
    assert stored_stack_or_empty(world.snapshot, "shop").policy.checks[0].HasField("author")

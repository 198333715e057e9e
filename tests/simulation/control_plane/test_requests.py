"""Deployments, pushes and rollbacks share one history: the newest wins, and none says yes for the user."""

from fnmatch import fnmatch
from unittest.mock import Mock

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import FailedPrecondition, NotFound, PermissionDenied
from swarm.rpc.keepalive import GAP_TIMEOUT
from swarm.v1.sources_pb2 import Source, SourceDeployment, SourceSpec
from swarm.v1.stacks_pb2 import RehearsalSpec, ReleasePolicy
from swarm.v1.teams_pb2 import Team, TeamSpec
from swarm.v1.types_pb2 import NODE_STATE_DOWN, NODE_STATE_READY, Node, RouteCheck

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.services.quotas import REHEARSAL_ROOM, check_quotas, team_usage
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.features.delivery.releases.contents import objects_differing_from_deployed_commit
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import deploying
from orchestrator.features.delivery.requests.approval import approve
from orchestrator.features.delivery.requests.history import describe_requests
from orchestrator.features.delivery.requests.rollbacks import roll_back
from orchestrator.features.delivery.sources import follower
from orchestrator.stacks.model import Stack
from orchestrator.wording.requests import stage_of
from tests.support.simulations.control_plane.repository import Repository
from tests.support.simulations.control_plane.requests import POLICY, RequestWorld, files
from tests.support.simulations.control_plane.stacks import version_of

pytestmark = [pytest.mark.slow, pytest.mark.essential]


@pytest.fixture
def world() -> RequestWorld:
    return RequestWorld(1)


def test_a_request_that_changes_nothing_supersedes_a_rehearsal(world: RequestWorld) -> None:
    world.submit(files("B"), rehearse=RehearsalSpec())
    world.run(3)
    world.submit(files("A"), rehearse=RehearsalSpec())
    world.until_quiet()
    assert world.production() == {"A"} and len(world.releases) == 1
    assert world.stages() == ["superseded", "unchanged"]


def test_a_revert_wins_although_it_builds_for_longer_than_the_rehearsal_takes(world: RequestWorld) -> None:
    git = Repository(world)
    git.push(files("B"))
    world.run(5)
    (request,) = describe_requests(world.snapshot, "shop", world.now, world.store.audit)
    assert stage_of(request) == "rehearsing" and "the clone" in request.detail
    git.build_time = 120
    git.push(files("A"))
    world.run(125)
    assert (world.stages(), len(world.releases)) == (["superseded", "unchanged"], 1)
    assert git.newest.state == SourceDeployment.SERVED


@pytest.mark.slow
@pytest.mark.parametrize(("after", "deploys", "retries"), [(0, False, 1), (0, True, 0), (90, False, 0)])
def test_a_failed_rehearsal_is_retried_if_a_node_turns_out_lost(world: RequestWorld, after, deploys, retries) -> None:
    git = Repository(world)
    git.push(files("B", migrate="bad"))
    world.until_quiet()
    assert git.newest.state == SourceDeployment.FAILED and not git.newest.HasField("retry_at")
    if deploys:
        world.submit(files("A"))
    world.run(after)
    world.cut(max(set(world.agents) - {world.home}))
    world.run(300)
    assert (git.newest.state, git.newest.retries) == (SourceDeployment.FAILED, retries)
    assert not git.newest.HasField("retry_at") and world.production() == {"A"}


@pytest.mark.slow
def test_a_rollback_after_a_failed_rehearsal_keeps_the_good_release(world: RequestWorld) -> None:
    world.submit(files("B"))
    world.finish()
    world.submit(files("C", migrate="bad"), rehearse=RehearsalSpec())
    world.until_quiet()
    world.ask(roll_back)
    assert world.production() == {"B"}
    world.ask(roll_back, 1)
    assert world.production() == {"A"}


def test_the_policy_comes_with_its_release_and_then_applies_to_requests_without_one(world: RequestWorld) -> None:
    world.submit(files("B", migrate="bad"), policy=POLICY)
    world.until_quiet()
    assert not stored_stack_or_empty(world.snapshot, "shop").HasField("policy")
    assert not world.submit(files("B"), policy=POLICY, no_rehearsal=True).HasField("rehearsal")
    world.finish()
    stored = copy_of(POLICY)
    stored.checks[0].author.SetInParent()  # an administrator
    assert world.submit(files("C")).rehearsal.spec.checks == stored.checks
    flags = RehearsalSpec(check_service="worker", check_command=["other"])
    assert world.submit(files("C"), rehearse=flags).rehearsal.spec == flags
    assert stored_stack_or_empty(world.snapshot, "shop").policy == stored


def test_a_preview_takes_neither_the_egress_nor_the_schedule_of_its_files(world: RequestWorld) -> None:
    policy = ReleasePolicy(rehearse=True, egress=["all"], prove_backups="@daily")
    world.submit(files("B"), "pr", copy={"source": "shop"}, policy=policy)
    preview = stored_stack_or_empty(world.snapshot, "pr")
    assert not (preview.copy.egress or preview.HasField("policy") or preview.HasField("scheduled"))


def test_a_policy_has_only_the_rights_of_its_deployer(world: RequestWorld) -> None:
    stack = files("B")
    stack.services[1].task.container.privileged = True
    world.submit(stack)
    world.finish()
    git = Repository(world)
    git.push(files("C"))
    world.run(5)
    assert "settings that give access to the hosts" in git.newest.error
    world._api([Create(Team(id="t", spec=TeamSpec(name="shop", denied=["10.0.0.0/8"])))])
    with pytest.raises(PermissionDenied, match="may not connect"):
        world.submit(files("C"), policy=ReleasePolicy(egress=["10.9.9.9:443"]))


@pytest.mark.parametrize(
    ("policy", "volume", "broken", "reasons"),
    [(None, "shop_new", "", ["shop_data"]), (POLICY, "shop_new", "A", ["shop_data", "no way back"])],
)
def test_a_push_waits_for_each_approval(
    world: RequestWorld, policy: ReleasePolicy | None, volume: str, broken: str, reasons: list[str]
) -> None:
    git, world.broken = Repository(world, prune=True), set(broken)
    git.push(files("B", policy, volume))
    for reason in reasons:
        world.leader.restart()
        world.until_quiet()
        assert (world.stages(), world.production()) == (["waiting"], {"A"}) and reason in git.newest.error
        assert world.advice() == ["correct its files; or, to go ahead: swarmctl stack approve shop 1"]
        world.ask(approve, 1)
    assert (world.stages(), world.production(), world.advice()) == (["served"], {"B"}, [])
    assert git.newest.state == SourceDeployment.SERVED and git.builds == 1


@pytest.mark.slow
@pytest.mark.parametrize("version", ["B", "C"])
def test_a_push_that_turns_rehearsals_off_waits(world: RequestWorld, version: str) -> None:
    git = Repository(world)
    for stack in (files("B"), files(version, ReleasePolicy())):
        git.push(stack)
        world.until_quiet()
    assert (world.stages(), world.production()) == (["served", "waiting"], {"B"})
    assert stored_stack_or_empty(world.snapshot, "shop").policy.rehearse and "turns rehearsals off" in git.newest.error
    world.ask(approve, 2)
    assert world.production() == {version} and git.newest.state == SourceDeployment.SERVED
    assert not stored_stack_or_empty(world.snapshot, "shop").policy.rehearse


@pytest.mark.slow
def test_a_rollback_undoes_what_was_released_after_a_failed_request(world: RequestWorld) -> None:
    git = Repository(world)
    for stack in (files("B"), files("C", ReleasePolicy())):
        git.push(stack)
        world.until_quiet()
    world._api(
        deploying.record_refused_deployment(
            world.snapshot, "shop", "a typo", world.now, ids=world.new_id, options=ReleaseOptions()
        )
    )
    world.until_quiet()
    world.ask(approve, 2)
    assert world.production() == {"C"}
    world.ask(roll_back)
    assert world.production() == {"B"}


def test_a_rollback_warns_if_other_data_becomes_live(world: RequestWorld) -> None:
    moved = files("B", volume="shop_new")
    moved.services[-1].name, moved.services[-1].task.container.mounts[0].target = "shop_members", "/members"
    world.deploy(moved)
    world.finish()
    assert any("which data the services use" in each and "shop_new" in each for each in world.ask(roll_back).warnings)


def test_an_approval_is_for_one_request(world: RequestWorld) -> None:
    git = Repository(world)
    for version in "BC":
        git.push(files(version, None, "shop_new"))
        world.until_quiet()
    assert world.stages() == ["superseded", "waiting"]
    with pytest.raises(FailedPrecondition, match="does not wait"):
        world.ask(approve, 1)


@pytest.mark.parametrize("deployed", ["", "A", "C"])
def test_a_commit_whose_image_comes_later_is_tried_again(world: RequestWorld, deployed: str) -> None:
    git = Repository(world)
    git.build_error = NotFound("no such image")
    git.push(files("B", None))
    world.run(4)
    for _ in range(100):
        world.run(0.5)
        assert world.advice() == ["swarmctl source logs shop"]
    assert (git.builds, len(git.source.status.deployments)) == (3, 1)
    assert world.stages() == ["failed"]
    git.build_error = None
    if deployed:
        world.submit(files(deployed))
    world.run(30)
    world.until_quiet()
    assert world.production() == {deployed or "B"}


@pytest.mark.slow
@pytest.mark.parametrize("is_good", [True, False])
def test_only_a_rehearsal_without_a_verdict_is_repeated(world: RequestWorld, is_good: bool) -> None:
    git = Repository(world, interval=duration(3600))
    git.push(files("B", migrate="good" if is_good else "bad"))
    world.run(5)
    if is_good:
        world.set_node_state(world.home, NODE_STATE_DOWN)
        world.run(GAP_TIMEOUT + 3)
        world.set_node_state(world.home, NODE_STATE_READY)
    world.run(60)
    world.until_quiet()
    assert (world.stages(), git.builds) == ((["served"], 2) if is_good else (["failed"], 1))


@pytest.mark.slow
def test_a_commit_is_served_only_while_it_runs(world: RequestWorld) -> None:
    git = Repository(world)
    git.push(files("B", None))
    world.until_quiet()
    world.submit(files("C"))
    world.until_quiet()
    assert git.newest.state == SourceDeployment.SUPERSEDED and "web" in objects_differing_from_deployed_commit(
        world.snapshot, git.source
    )
    world.ask(roll_back, 1)
    assert git.newest.state == SourceDeployment.ROLLED_BACK
    world.ask(roll_back, 2)
    assert git.newest.state == SourceDeployment.SERVED and not git.source.status.rolled_back
    assert not list(objects_differing_from_deployed_commit(world.snapshot, git.source))


def test_the_cure_of_a_crashing_release_can_be_rehearsed() -> None:
    world = RequestWorld(1, worker="slow")
    world.crashing_images["slow"] = 20.0
    for task in world.serving(world.service("worker").id):
        world.container_ends(world.agents[task.node_id], task.id)
    world.run(90)
    assert world.releases[0].is_crashing
    assert world.submit(files("C"), policy=POLICY).rehearsal.previous == 1


@pytest.mark.slow
@pytest.mark.parametrize(("versions", "prune", "builds"), [("", False, 1), ("C", False, 2), ("", True, 2)])
def test_a_sync_shares_a_running_build_of_the_same_files_and_settings(
    world: RequestWorld, versions: str, prune: bool, builds: int
) -> None:
    def sync() -> None:
        source = copy_of(git.source)
        source.spec.generation, source.spec.prune = source.spec.generation + 1, prune
        world._api([Update(source)])
        world.deliver()
        world.run(45)
        world.until_quiet()
        assert (git.newest.state, git.newest.generation) == (SourceDeployment.SERVED, source.spec.generation)

    git = Repository(world, interval=duration(3600))
    git.build_time = 20
    git.push(files("B"))
    world.run(5)
    for version in versions:
        git.push(files(version))
    sync()
    assert (git.builds, world.production()) == (builds, {versions or "B"})
    assert world.stages() == ["superseded", "served"][-builds:]
    sync()
    assert git.builds == builds + 1


@pytest.mark.slow
@pytest.mark.parametrize(("meanwhile", "builds"), [("nothing", 1), ("failed poll", 1), ("push", 2), ("setting", 2)])
def test_a_sync_shares_a_running_rehearsal_of_the_same_files_and_settings(
    world: RequestWorld, meanwhile: str, builds: int
) -> None:
    git = Repository(world, interval=duration(3600))
    git.push(files("B"))
    world.run(3)
    if meanwhile == "push":
        git.push(files("C"))
    elif meanwhile != "nothing":
        source, commits, git.commits = copy_of(git.source), git.commits, {}
        source.spec.MergeFrom(
            SourceSpec(prune=True, generation=1) if meanwhile == "setting" else SourceSpec(username="u")
        )
        world._api([Update(source)])
        world.run(2)
        assert git.source.status.error
        git.commits = commits
    assert git.newest.state == SourceDeployment.REHEARSING
    source = copy_of(git.source)
    source.spec.generation += 1
    world._api([Update(source)])
    world.until_quiet()
    assert (git.newest.state, git.newest.generation) == (SourceDeployment.SERVED, source.spec.generation)
    assert (git.builds, len(world.stages()), git.source.status.error) == (builds, builds, "")


@pytest.mark.parametrize("rehearses", [False, True])
def test_a_new_password_of_the_database_can_be_pushed(world: RequestWorld, rehearses: bool) -> None:
    async def ask_route(node: Node, task_id: str, check: RouteCheck) -> int:
        spec = world.snapshot.revisions[world.snapshot.tasks[task_id].revision_id].spec
        return 200 if version_of(spec) == "B" else 500

    git = Repository(world)
    git.push(files("A"))
    world.until_quiet()
    world.ask_route = ask_route  # the database now refuses the password of A, also in clones
    git.push(files("B", ReleasePolicy(rehearse=rehearses, checks=POLICY.checks)))
    world.until_quiet()
    assert world.production() == {"A"} and ("no way back" if rehearses else "rehearsals off") in git.newest.error
    world.ask(approve, git.newest.waiting_request)
    assert world.production() == {"B"}
    git.push(files("B"))
    world.until_quiet()
    assert [each.rehearsal.is_skipped for each in world.snapshot.releases.rehearsals_of("shop")] == [not rehearses]
    policy = stored_stack_or_empty(world.snapshot, "shop").policy
    assert (
        policy.rehearse
        and [each.command for each in policy.checks] == [["check"]]
        and git.newest.state == SourceDeployment.SERVED
    )


@pytest.mark.parametrize(("deployed", "loses_leader"), [("B", False), ("D", False), ("D", True), ("other", False)])
def test_a_deployment_wins_over_a_push_that_still_builds(
    world: RequestWorld, deployed: str, loses_leader: bool
) -> None:
    git = Repository(world)
    git.push(files("B", None))
    world.until_quiet()
    git.build_time, stack = 20, files(deployed)
    git.push(files("C", None))
    world.run(5)
    if deployed == "other":
        stack.services = [stack.services[2]]
        stack.services[0].name = "shop_other"
    world.submit(stack)
    if loses_leader:
        world.leader.restart()
    world.run(25)
    world.until_quiet()
    if deployed == "other":
        assert version_of(world.service("web").spec) == "C"
    else:
        assert (world.production(), world.stages()[:-1]) == ({deployed}, ["served", "superseded"])
        assert world.advice() == ["to deploy it: swarmctl source sync shop"]


def test_a_push_waits_if_its_way_back_could_not_be_tried(world: RequestWorld) -> None:
    world.submit(files("B", worker="old"))
    world.finish()
    world.crashing_images["old"] = 0.5  # only tasks that start from now on
    Repository(world).push(files("C"))
    world.until_quiet()
    assert world.stages() == ["served", "waiting"]


@pytest.mark.slow
def test_a_team_at_its_quota_can_rehearse_beside_a_preview(world: RequestWorld) -> None:
    used = team_usage(world.snapshot, TeamSpec(name="shop")).used
    world.submit(files("B"), "shop-pr", copy={"source": "shop"})
    world.run(30)
    world._api([Create(Team(id="t", spec=TeamSpec(name="shop", quota={"replicas": used.replicas})))])
    world.submit(files("B"), policy=POLICY)
    world.run(10)
    (web,) = (copy_of(each) for each in world.snapshot.services if fnmatch(each.spec.name, "*-rehearsal-*_web"))
    web.spec.mode.replicated.replicas = REHEARSAL_ROOM * used.replicas
    with pytest.raises(FailedPrecondition, match="quota"):
        check_quotas(world.snapshot, [Update(web)])
    world.run(110)
    assert world.stages() == ["served"]


@pytest.mark.slow
def test_a_push_makes_no_work_for_the_sources_of_other_stacks(world, monkeypatch: pytest.MonkeyPatch) -> None:
    git, other = Repository(world), SourceSpec(name="blog", url="https://git.test/blog", paused=True)
    world._api([Create(Source(id="other", spec=other))])
    world.run(1)
    monkeypatch.setattr(follower, "RequestLedger", ledgers := Mock(wraps=follower.RequestLedger))
    git.push(files("B"))
    world.until_quiet()
    assert world.production() == {"B"} and {call.args[1] for call in ledgers.call_args_list} == {"shop"}


def test_a_push_waits_for_the_volume_of_another_stack_before_any_rehearsal(world: RequestWorld) -> None:
    def pushed(version: str) -> Stack:
        stack = files(version)
        mounts = stack.services[-1].task.container.mounts
        mounts.add(type=mounts[0].type, source="bank_data", target="/bank", read_only=True)
        return stack

    git = Repository(world)
    git.push(pushed("B"))
    world.until_quiet()
    (held,) = world.snapshot.releases.rehearsals_of("shop")
    assert (world.stages(), world.production(), held.rehearsal.copy) == (["waiting"], {"A"}, "")
    assert 'the volume "bank_data"' in held.error and held.error_kind == FailedPrecondition.__name__
    world.ask(approve, 1)
    git.push(pushed("C"))
    world.until_quiet()
    assert (world.stages(), world.production()) == (["served", "served"], {"C"})


def test_an_approval_does_not_cover_a_domain_that_got_an_owner_meanwhile(world: RequestWorld) -> None:
    stack = files("B", volume="shop_other")
    stack.services[0].routes.add(domain="new.test", port=80)
    Repository(world).push(stack)
    world.until_quiet()
    world._api([Create(Team(id="bank", spec=TeamSpec(name="bank", domains=["new.test"])))])
    assert 'the domain "new.test"' in world.ask(approve, 1).error
    assert (world.stages(), world.production()) == (["waiting"], {"A"})

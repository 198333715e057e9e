"""A rehearsal releases or changes nothing, and no clone is left behind, whichever leader or node is lost."""

from typing import Any
from unittest.mock import Mock

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import AlreadyExists, FailedPrecondition, ResourceExhausted
from swarm.basics.names import HOOK_LABEL
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.teams_pb2 import Quota, Team, TeamSpec

from orchestrator.core.store import Create, kinds
from orchestrator.features.delivery.clones import removal
from orchestrator.features.delivery.releases.contents import service_named
from orchestrator.features.delivery.releases.history import forget_stack
from orchestrator.features.findings.stacks import clones as findings
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_outcome, has_served
from tests.support.simulations.control_plane.clones import REHEARSE, CloneWorld, with_database
from tests.support.simulations.control_plane.stacks import OWN
from tests.support.volumes.backups import backup


@pytest.fixture
def world() -> CloneWorld:
    return CloneWorld(1)


@pytest.mark.slow
def test_a_release_follows_its_rehearsal(world: CloneWorld) -> None:
    report = world.rehearse(with_database("B"))
    assert has_served(report) and report.rehearsal.way_back == stacks.Rehearsal.WAY_BACK_WORKS, report
    assert list(report.steps).count("  the check has passed") == 2
    assert any(line.startswith("  job migrate took") for line in report.steps) and "  120MiB of 1GiB" in report.steps
    assert world.production() == {"B"} and [each.number for each in world.releases] == [1, report.rehearsal.released_as]
    assert not report.HasField("contents")


@pytest.mark.slow
@pytest.mark.parametrize(("gap", "serves"), [(10, True), (90, False)])
@pytest.mark.parametrize("after", [0.1, 8])
def test_a_rehearsal_outlasts_a_gap_of_its_node(world: CloneWorld, after: float, gap: float, serves: bool) -> None:
    begun = world.submit(with_database("B"), rehearse=REHEARSE)
    world.run(after)
    world.cut(world.home)
    world.run(gap)
    assert has_outcome(world.snapshot.releases[begun.id]) != serves
    world.heal(world.home)
    world.until_alone()
    assert has_served(report := world.snapshot.releases[begun.id]) == serves, report


def test_all_replicas_run_where_the_clone_has_its_data(world: CloneWorld) -> None:
    stack = with_database("B")
    stack.services[-1].mode.replicated.replicas = 3
    world.submit(stack, "preview", copy=stacks.StackCopy(source="shop"))
    world.run(60)
    tasks = world.serving(service_named(world.snapshot, "preview_db").id)
    assert [task.node_id for task in tasks] == [world.home] * 3


@pytest.mark.parametrize(
    ("images", "broken", "only", "error"),
    [
        ({"migrate": "bad"}, "", False, "migrate"),
        ({"web": "bad"}, "", False, "web"),
        ({}, "B", False, "shop.test/ answers with status 500"),
        ({}, "A", False, "there is no way back"),
        ({}, "", True, ""),
    ],
)
def test_production_stays_as_it_is(
    world: CloneWorld, images: dict[str, str], broken: str, only: bool, error: str
) -> None:
    tasks, world.broken = world.task_ids("web"), set(broken)
    report = world.rehearse(with_database("B", **images), stacks.RehearsalSpec(only=only))
    assert error in report.error and has_served(report) == only, report
    assert bool(report.rehearsal.failed_task_id) == bool(error)
    assert (world.production(), world.task_ids("web"), len(world.releases)) == ({"A"}, tasks, 1)


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [50, 1])
def test_a_rehearsal_has_the_rights_and_the_quota_of_its_team(world: CloneWorld, replicas: int) -> None:
    world._api(
        [Create(Team(id="t", spec=TeamSpec(name="shop", domains=["shop.test"], quota=Quota(replicas=replicas))))]
    )
    world.team = "shop"
    if replicas == 1:
        with pytest.raises(FailedPrecondition, match="the quota of team shop"):
            world.rehearse(with_database("B"))
    else:
        assert has_served(report := world.rehearse(with_database("B"))), report
        assert world.releases[-1].team == "shop" and world.production() == {"B"}


@pytest.mark.slow
def test_pods_and_hooks_are_rehearsed_as_they_would_be_released(world: CloneWorld) -> None:
    def with_pod(version: str, hook: str = "good") -> Stack:
        stack = with_database(version)
        sidecar = types.ServiceSpec(name="shop_side", labels=OWN, mode=stack.services[1].mode)
        sidecar.task.container.image = "good"
        sidecar.task.networks.add(network="none", container="shop_web")
        job = types.ServiceSpec(name="shop_hook", labels={**OWN, HOOK_LABEL: "pre-upgrade"})
        job.mode.replicated_job.total_completions = job.task.restart.max_attempts = 1
        job.task.container.image = hook
        job.task.networks.add(network="shop_default")
        stack.services += [sidecar, job]
        return stack

    for version in "BC":  # the second time, the hook has not changed
        report = world.rehearse(with_pod(version))
        assert has_served(report) and any(line.startswith("  job hook took") for line in report.steps), report
    assert "hook" in world.rehearse(with_pod("D", "bad")).error and world.production() == {"C"}


@pytest.mark.slow
def test_one_way_releases_without_a_way_back(world: CloneWorld) -> None:
    world.broken = {"A"}
    report = world.rehearse(with_database("B"), stacks.RehearsalSpec(one_way=True))
    assert report.rehearsal.way_back == stacks.Rehearsal.WAY_BACK_FAILS and world.production() == {"B"}


@pytest.mark.parametrize(("broken", "is_reached"), [("migrate", False), ("worker", True)])
def test_a_stack_whose_first_release_failed_is_still_new_unless_clients_reach_it(broken: str, is_reached: bool) -> None:
    world = CloneWorld(1, **{broken: "bad"})
    world.run(30)
    if is_reached:
        with pytest.raises(FailedPrecondition, match="deploy without a rehearsal first"):
            world.submit(with_database("B"), rehearse=REHEARSE)
    else:
        assert "nothing to rehearse on" in world.submit(with_database("B"), rehearse=REHEARSE).warnings[-1]
        world.finish()
        assert has_served(world.releases[-1]) and world.production() == {"B"}


@pytest.mark.slow
def test_a_later_deployment_wins(world: CloneWorld) -> None:
    first = world.submit(with_database("B"), rehearse=REHEARSE)
    world.run(3)
    world.rehearse(with_database("C"))
    assert world.snapshot.releases[first.id].state == stacks.RELEASE_STATE_SUPERSEDED and world.production() == {"C"}


def test_a_clone_that_does_not_fit_is_removed(world: CloneWorld) -> None:
    world.clone_error = ResourceExhausted("no space")
    assert "no space" in world.rehearse(with_database("B")).error
    preview = world.submit(with_database("B"), "pr", copy=stacks.StackCopy(source="shop"))
    world.run(3)
    assert "no space" in world.snapshot.releases[preview.id].error
    world.until_alone()


@pytest.mark.slow
@pytest.mark.parametrize("ends_by", ["expiry", "removal"])
def test_a_preview_stays_isolated_until_it_goes(world: CloneWorld, ends_by: str) -> None:
    world.submit(with_database("B"), "pr", copy=stacks.StackCopy(source="shop"), expires=duration(300))
    world.finish()
    world.submit(with_database("C"), "pr")  # without the options, and with the names of production
    world.finish()
    (task,) = world.serving(world.snapshot.services.by_name("pr_db").id)
    assert task.node_id == world.home and list(task.team_limits.egress.denied) == ["0.0.0.0/0"]
    assert task.team_limits.copies_host_paths
    assert [each.spec.name for each in world.snapshot.services.routed()] == ["shop_web"] and world.production() == {"A"}
    assert world.snapshot.table(kinds.SECRET).by_name("shop_key").spec.data == b"A"
    if ends_by == "removal":
        world._api(forget_stack(world.snapshot, "pr"))
        with pytest.raises(FailedPrecondition, match="being removed"):
            world.submit(with_database("C"), "pr")
    world.until_alone()


@pytest.mark.slow
def test_the_leader_sleeps_until_a_preview_expires(world: CloneWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    world.submit(with_database("B"), "pr", copy=stacks.StackCopy(source="shop"), expires=duration(300))
    expires_at = world.now + 300
    world.finish()
    world.run(10)
    monkeypatch.setattr(removal, "is_due_for_removal", looks := Mock(wraps=removal.is_due_for_removal))
    world.run(expires_at - 1 - world.now)
    assert looks.call_count < 20 and world.snapshot.services.by_name("pr_web") is not None
    world.run(3)
    assert all(each.removing for each in world.snapshot.table(kinds.STACK).named("pr"))


@pytest.mark.parametrize("options", [{"expires": duration(60)}, {"copy": stacks.StackCopy(source="shop")}])
def test_production_cannot_become_a_preview(world: CloneWorld, options: dict[str, Any]) -> None:
    with pytest.raises(AlreadyExists, match="for new stacks"):
        world.submit(with_database("B"), **options)


@pytest.mark.slow
def test_a_scheduled_rehearsal_reports_backups_that_do_not_restore(world: CloneWorld) -> None:
    world._api(
        [Create(types.Secret(id="restic", number=1, spec=types.FileSpec(name="restic", data=b"RESTIC_PASSWORD=x")))]
    )
    stack = with_database("A")
    stack.volumes.append(
        types.VolumeSpec(name="shop_data", backups=types.BackupPlan(target="/backups", secret="restic"))
    )
    world.submit(stack, scheduled=stacks.ScheduledRehearsal(cron="*/3 * * * *", spec=REHEARSE))
    for error in (None, FailedPrecondition("a pack is missing"), None):
        world.clone_error, count = error, len(world.snapshot.releases.rehearsals_of("shop"))
        while len(world.snapshot.releases.rehearsals_of("shop")) == count:
            world.run(1)
            assert world.now < world.releases[-1].meta.created_at.seconds + 1000
        world.until_alone()
        problems = [each.problem for each in findings.clone_findings(world.snapshot, world.now)]
        assert ["a pack is missing" in each for each in problems] == [True] * bool(error), problems


@pytest.mark.slow
@pytest.mark.parametrize("has_set", [True, False])
def test_a_proof_restores_one_set_or_says_that_it_mixes_moments(world: CloneWorld, has_set: bool) -> None:
    world._api([Create(types.Secret(id="restic", number=1, spec={"name": "restic", "data": b"RESTIC_PASSWORD=x"}))])
    stack, names = with_database("A"), ("shop_data", "shop_files")
    for name in names:
        stack.volumes.append(types.VolumeSpec(name=name, backups={"target": "/backups", "secret": "restic"}))
        world.backups[name] = [backup(10, *names) if has_set else backup(10)]
    world.backups["shop_data"].append(backup(20, "shop_data", is_partial=True))
    stack.services[-1].task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="shop_files", target="/files")
    world.submit(stack, scheduled=stacks.ScheduledRehearsal(cron="* * * * *", spec=REHEARSE))
    for _ in range(30):
        world.run(5)
        if "shop_files" in world.fetched:  # a proof during the release still tries the one before
            break
    assert world.fetched == {"shop_data": "10" if has_set else "20", "shop_files": "10"}
    steps = world.snapshot.releases.rehearsals_of("shop")[-1].steps
    assert any("different moments" in line for line in steps) != has_set


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_nothing_is_left_whatever_dies(seed: int) -> None:
    world = CloneWorld(seed)
    world.loss_rate, serving = 0.15, "A"
    for version in "BCD":
        images = world.rng.choice([{}, {}, {"migrate": "bad"}, {"worker": "bad"}])
        begun = world.submit(with_database(version, **images), rehearse=REHEARSE)
        world.run(world.rng.uniform(0, 25))
        world.new_leader()
        node = world.rng.choice([None, world.home, *sorted(world.snapshot.nodes.ids())])
        if node is not None:
            world.cut(node)
            world.run(world.rng.uniform(1, 40))
            world.heal(node)
        world.until_alone()
        report = world.snapshot.releases[begun.id]
        assert has_served(report) == (not images) or (node is not None and not has_served(report)), report
        serving = version if has_served(report) else serving
        assert world.production() == {serving} and "shop_data" in world._volumes(world.home)
        assert bool(report.rehearsal.released_as) == has_served(report)
        world.run(30)

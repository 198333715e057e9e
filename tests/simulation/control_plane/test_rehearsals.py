"""A rehearsal passes only with evidence, and stops no good release."""

from collections.abc import Callable
from typing import Any

import pytest
from swarm.basics.clock import duration, seconds_of
from swarm.basics.errors import DeadlineExceeded, Unavailable
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Rehearsal, RehearsalSpec

from orchestrator.core.store import Create, Update, copy_of
from orchestrator.features.delivery.clones.rehearsals import describe_progress
from orchestrator.features.delivery.releases.left_data import describe_data_left_behind
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_served
from tests.support.simulations.control_plane.clones import CloneWorld, with_database
from tests.support.simulations.control_plane.stacks import version_of
from tests.support.simulations.control_plane.world import Agent

pytestmark = pytest.mark.slow

PROOF = RehearsalSpec(only=True, from_backups=True)


class World(CloneWorld):
    """`statuses` has those of production, and of the versions in the clone. `fails` picks the clone's tasks that exit."""

    def __init__(self, seed: int = 1) -> None:
        self.statuses, self.warm_up = dict[str, int](), 0.0
        self.fails: Callable[[types.ServiceSpec], bool] = lambda _: False
        self.started: list[types.Task] = []  # in clones
        super().__init__(seed)

    async def ask_route(self, node: types.Node, task_id: str, check: types.RouteCheck) -> int:
        task = self.snapshot.tasks[task_id]
        version = version_of(self.snapshot.revisions[task.revision_id].spec)
        if task.service_name == "shop_web":
            return self.statuses.get("production", 200)
        is_warm = self.now >= seconds_of(task.status.running_since) + self.warm_up
        return self.statuses.get(version, 200) if is_warm and check.port == (81 if version == "81" else 80) else 0

    def report(self, agent: Agent, task_id: str, status: types.TaskStatus) -> None:
        if (
            status.HasField("running_since")
            and (self.snapshot.tasks.get(task_id) or types.Task()).service_name == "shop_db"
        ):
            status.open_ports[:] = [5432]
        super().report(agent, task_id, status)

    def _advance(self, agent: Agent, task: types.Task, following: Any) -> None:
        super()._advance(agent, task, following)
        if following == types.TASK_STATE_RUNNING and "-rehearsal-" in task.service_name:
            self.started.append(task)
            spec = self.snapshot.revisions[task.revision_id].spec
            if volumes := {each.source for each in spec.task.container.mounts}:
                self._report(task.node_id, self._volumes(task.node_id) | volumes)
            self._watch(agent, task.id, spec)

    def _watch(self, agent: Agent, task_id: str, spec: types.ServiceSpec) -> None:
        if self.fails(spec):
            self.after(0.2, lambda: self.container_ends(agent, task_id))
        elif task_id in agent.running:
            self.after(1.0, lambda: self._watch(agent, task_id, spec))

    def tasks_of(self, name: str) -> list[types.Task]:
        return [task for task in self.started if task.service_name.endswith(f"_{name}")]

    def error_of(self, stack: Stack, spec: RehearsalSpec) -> str:
        try:
            return self.rehearse(stack, spec).error
        except DeadlineExceeded as error:
            return str(error)


@pytest.fixture
def world() -> World:
    return World()


@pytest.mark.parametrize(
    ("statuses", "warm_up", "error"),
    [
        ({"B": 404}, 0, "status 404 (production: 200)"),
        ({"B": 500}, 30, "status 500"),
        ({"production": 0, "A": 0, "B": 0}, 0, "does not answer"),
        ({"A": 500, "B": 500}, 0, "allow-egress"),
        ({"production": 503, "B": 503}, 0, "(before the update: 200)"),
        ({}, 70, "does not answer"),
        ({}, 50, ""),
        ({"B": 302}, 0, ""),
        ({"production": 404, "A": 404, "B": 401}, 0, ""),
        ({"production": 500, "A": 500}, 0, ""),
    ],
)
def test_routes_answer_in_time_and_no_worse(world: World, statuses: dict[str, int], warm_up: int, error: str) -> None:
    world.statuses, world.warm_up = statuses, warm_up
    report = world.rehearse(with_database("B"), RehearsalSpec())
    assert error in report.error and world.production() == {"A" if error else "B"}, report
    assert (report.rehearsal.way_back == Rehearsal.WAY_BACK_WORKS) == (not error and statuses.get("A") != 500)


@pytest.mark.parametrize(("later", "is_proved"), [(200, True), (404, False), (500, False)])
def test_a_route_that_fails_only_before_the_update_has_a_way_back(world: World, later: int, is_proved: bool) -> None:
    async def ask_route(node: types.Node, task_id: str, check: types.RouteCheck) -> int:
        spec = world.snapshot.revisions[world.snapshot.tasks[task_id].revision_id].spec
        if version_of(spec) == "B":
            return 200
        return later if world.tasks_of("migrate") else 500

    world.ask_route = ask_route
    report = world.rehearse(with_database("B"), RehearsalSpec())
    assert (report.rehearsal.way_back == Rehearsal.WAY_BACK_WORKS) == is_proved, report
    assert ("  shop.test/ after a rollback: it failed before the update" in report.steps) != is_proved
    assert report.rehearsal.answers == {"shop.test/": 500}, "programs still read the answer before the update"


def test_each_version_is_asked_on_its_own_port_and_nothing_waits_for_visitors(world: World) -> None:
    stack = with_database("81")
    stack.services[1].routes[0].port = 81
    stack.services[1].update.delay.CopyFrom(duration(120))
    report = world.rehearse(stack, RehearsalSpec(only=True))
    assert report.rehearsal.way_back == Rehearsal.WAY_BACK_WORKS and "Not tried:" in report.steps, report
    assert len({task.meta.created_index for task in world.tasks_of("web")[2:4]}) == 1
    assert world.tasks_of("db")[0].expected.ports == [5432]


def test_a_rehearsal_says_what_it_waits_for(world: World) -> None:
    world.statuses = {"B": 0}
    begun = world.submit(with_database("B"), rehearse=RehearsalSpec())
    world.run(55)
    said = describe_progress(world.snapshot, world.snapshot.releases[begun.id], world.now)
    assert said.startswith("Updating the clone") and "shop.test/ does not answer" in said


@pytest.mark.parametrize("is_updated", [False, True])
def test_a_long_migration_that_makes_the_old_worker_crash_fails(world: World, is_updated: bool) -> None:
    world.job_seconds, stack = (90, 90), with_database("A")
    world.fails = lambda spec: (
        spec.name.endswith("_worker") and version_of(spec) == "A" and bool(world.tasks_of("migrate"))
    )
    for spec in stack.services[: 3 if is_updated else 1]:
        spec.task.container.env[:] = ["VERSION=B"]
    error = world.rehearse(stack, RehearsalSpec()).error
    assert "worker" in error and ("no way back" in error) == is_updated, error


def test_the_cure_of_a_release_that_keeps_crashing_is_rehearsed() -> None:
    world = World()
    world.crashing_images["flaky"] = 40.0  # after its release has ended
    world.deploy(with_database("B", worker="flaky"))
    world.run(240)
    assert world.releases[-1].is_crashing
    report = world.rehearse(with_database("C"), RehearsalSpec())
    assert "  a rollback: release 2 failed before the update" in report.steps and world.production() == {"C"}, report


def test_a_check_that_the_old_version_lacks_stops_no_release(world: World) -> None:
    checks = RehearsalSpec(checks=[stacks.ReleaseCheck(service=name, command=[name]) for name in ("web", "worker")])
    world.fails = lambda spec: spec.task.container.args == ["worker"] and version_of(spec) in "AC"
    report = world.rehearse(with_database("B"), checks)
    assert has_served(report) and "the check of worker after a rollback" in report.steps[-2], report
    assert not any("fails on the clone" in each for each in report.warnings)
    report = world.rehearse(with_database("C"), checks)
    assert report.error.startswith("the check of worker failed: ")
    assert not any("new checks" in line for line in report.steps), report


@pytest.mark.parametrize(
    ("name", "source", "target", "prune", "is_left"),
    [
        ("db", "shop_data", "/data/", True, False),
        ("db", "shop_other", "/data", False, True),
        ("db", "shop_data", "/elsewhere", False, True),
        ("pg", "shop_data", "/data", True, False),
        ("pg", "shop_other", "/data", True, True),
        ("pg", "shop_other", "/data", False, True),
    ],
)
def test_which_data_is_left(name: str, source: str, target: str, prune: bool, is_left: bool) -> None:
    stack = with_database("B")
    (mount,) = stack.services[-1].task.container.mounts
    stack.services[-1].name, mount.source, mount.target = f"shop_{name}", source, target
    assert bool(describe_data_left_behind(World().snapshot, stack, prune=prune)) == is_left


def test_a_database_leaves_its_data_if_it_looks_elsewhere(world: World) -> None:
    for old, new, is_left in (
        ("A=1", "PGDATA=/data/pgdata", True),
        ("A=1", "PGDATA=/elsewhere", True),
        ("PGDATA=/data/16", "PGDATA=/data/17", True),
        ("PGDATA=/data/16", "A=1", True),
        ("--dir=/data", "--dir=/tmp", True),
        ("A=1", "PGDATA=/data", False),
        ("PGDATA=/data/16", "PGDATA=/data/16/", False),
        ("KEY=/run/a", "KEY=/database/b", False),
    ):
        db, stack = copy_of(world.service("db")), with_database("B")
        for container, word in ((db.spec.task.container, old), (stack.services[-1].task.container, new)):
            (container.args if word.startswith("-") else container.env).append(word)
        assert (
            bool(describe_data_left_behind(world.snapshot.with_changes([Update(db)]), stack, prune=False)) == is_left
        ), (old, new)


def test_a_database_leaves_its_data_only_with_consent(world: World) -> None:
    stack = with_database("B")
    del stack.services[-1].task.container.mounts[:]
    assert "shop_db has data in shop_data" in world.error_of(stack, RehearsalSpec()) and world.production() == {"A"}
    assert not world.error_of(stack, RehearsalSpec(leaves_data=True)) and world.production() == {"B"}


def with_backups(world: World, restore: list[str] | None) -> Stack:
    """Only the uploads have backups."""
    secret = types.FileSpec(name="restic", data=b"RESTIC_PASSWORD=x")
    world._api([Create(types.Secret(id="restic", number=1, spec=secret))])
    stack = with_database("A")
    stack.volumes.append(types.VolumeSpec(name="shop_up", backups=types.BackupPlan(target="/b", secret="restic")))
    stack.services[2].task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="shop_up", target="/up")
    stack.services[-1].task.pre_start.add(image=stack.services[-1].task.container.image, args=["prepare"])
    if restore is not None:
        stack.services[-1].clone.restore.CopyFrom(types.CloneForm.Restore(args=restore))
    world.submit(stack)
    world.finish()
    return stack


@pytest.mark.parametrize(("restore", "is_proved"), [(None, False), (["fail"], False), ([], True)])
def test_a_database_that_is_not_restored_is_not_proved(
    world: World, restore: list[str] | None, is_proved: bool
) -> None:
    world.fails = lambda spec: spec.task.container.args == ["fail"]
    error = world.error_of(with_backups(world, restore), PROOF)
    assert not error if is_proved else "test of the backups has failed" in error and "_db" in error, error
    assert bool(world.tasks_of("db")) == is_proved
    if is_proved:
        assert "  a restore of shop_data: it has no backups" in world.snapshot.releases.rehearsals_of("shop")[-1].steps


@pytest.mark.parametrize("seed", range(4))
def test_a_proof_restores_then_migrates_and_only_the_restore_has_a_way_out(seed: int) -> None:
    world = World(seed)
    stack, world.loss_rate = with_backups(world, ["restore"]), 0.15
    steps: dict[str, int] = {}
    world.fails = lambda spec: steps.update(
        {each.id: len(each.spec.task.pre_start) for each in world.snapshot.revisions}
    )
    report = world.rehearse(stack, PROOF)
    assert has_served(report) and "  db has restored its data" in report.steps, report
    assert report.rehearsal.stage == Rehearsal.STAGE_PREVIOUS
    restore, *others = world.started
    assert [restore] == world.tasks_of("db-restore") and not restore.team_limits.egress.denied
    assert all(task.team_limits.egress.denied == ["0.0.0.0/0"] for task in others)
    assert not steps[restore.revision_id] and steps[world.tasks_of("db")[0].revision_id]
    assert world.tasks_of("db")[0].node_id == restore.node_id and len(world.tasks_of("migrate")) == 1


@pytest.mark.parametrize(("failures", "error"), [(3, ""), (1000, "cannot continue the rehearsal: 'a defect'")])
def test_a_step_that_raises_is_repeated_but_not_for_ever(failures: int, error: str) -> None:
    world, left = World(), iter(range(failures))
    ask = world.ask_route

    async def failing(node: types.Node, task_id: str, check: types.RouteCheck) -> int:
        if next(left, None) is not None:
            raise KeyError("a defect")
        return await ask(node, task_id, check)

    world.ask_route = failing
    ended = world.rehearse(with_database("B"))
    assert has_served(ended) == (not error) and ended.error.endswith(error)


def test_a_node_that_never_copies_the_volumes_ends_the_rehearsal() -> None:
    world = World()
    world.clone_error = Unavailable("no answer")
    assert world.rehearse(with_database("B")).error == "the volumes of shop were not copied: no answer"

"""Whatever production needs, a clone gives up."""

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.names import DISK_FILLING, DISK_FULL
from swarm.rules.feature_levels import CLEANUP_LABEL

from orchestrator.core.store import Update, copy_of
from orchestrator.features.findings.stacks.clones import without_alerts_of_clones
from orchestrator.features.findings.stacks.releases import jobs_blocking_release_findings
from orchestrator.features.findings.workloads.services import service_findings
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.clones import CloneWorld, preview, release, serving, with_database


@pytest.fixture
def world() -> CloneWorld:
    return CloneWorld(1)


@pytest.mark.slow
def test_a_preview_takes_no_reservation(world: CloneWorld) -> None:
    def reserving(gibibytes: int) -> Stack:
        stack = with_database("A")
        stack.services[-1].task.reservations.memory_bytes = gibibytes << 30
        stack.services[-1].task.reservations.nano_cpus = gibibytes * 10**9
        return stack

    release(world, reserving(3))
    preview(world, reserving(3))
    world.container_ends(world.agents[world.home], *world.task_ids("db"))
    world.run(30)
    assert serving(world, "shop_db", "pr_db") == [1, 1]
    release(world, reserving(4))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["db", "worker"])
def test_a_preview_gives_up_its_gpu_and_gets_it_back(world: CloneWorld, name: str) -> None:
    def with_gpu() -> Stack:
        stack = with_database("A")
        (spec,) = (each for each in stack.services if each.name == f"shop_{name}")
        spec.task.reservations.generic.add(kind="gpu", count=1)
        return stack

    node = copy_of(world.snapshot.nodes[world.home])
    node.description.resources.generic.add(kind="gpu", count=1)
    world._api([Update(node)])
    preview(world, with_gpu())
    assert serving(world, f"pr_{name}") == [1]
    release(world, with_gpu())
    assert serving(world, f"shop_{name}", f"pr_{name}") == [1, 0]
    world.container_ends(world.agents[world.home], *world.task_ids(name))
    world.run(30)
    assert serving(world, f"shop_{name}", f"pr_{name}") == [1, 0]
    release(world, with_database("A"))
    assert serving(world, f"pr_{name}") == [1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("is_delayed", "kind", "age", "goes"),
    [
        (False, DISK_FILLING, 0, True),
        (False, DISK_FILLING, 99, False),
        (False, DISK_FULL, 99, True),
        (True, DISK_FULL, 0, False),
    ],
)
def test_a_preview_goes_if_the_disk_runs_short(
    world: CloneWorld, is_delayed: bool, kind: str, age: int, goes: bool
) -> None:
    if is_delayed:
        cluster = copy_of(world.snapshot.cluster)
        cluster.spec.labels[CLEANUP_LABEL] = "2100-01-01T00:00:00Z"
        world._api([Update(cluster)])
    preview(world, with_database("B"))
    node = copy_of(world.snapshot.nodes[world.home])
    node.description.problems.add(kind=kind, since=timestamp(world.now - age))
    world._api([Update(node)])
    world.run(30)
    assert world._volumes(world.home) == ({"shop_data"} if goes else {"shop_data", "pr_data"})
    assert serving(world, "shop_db") == [1]


@pytest.mark.slow
def test_a_broken_preview_raises_no_alert(world: CloneWorld) -> None:
    preview(world, with_database("B", web="bad"))
    world.submit(with_database("B", web="bad"))
    world.run(60)
    found = [*service_findings(world.snapshot, world.now), *jobs_blocking_release_findings(world.snapshot, world.now)]
    shown = list(without_alerts_of_clones(world.snapshot, found))
    assert "pr_web" in [each.name for each in shown]
    assert {each.name.partition("_")[0] for each in shown if not each.note} == {"shop"}

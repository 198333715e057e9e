"""A swarm that had none of the defaults gets them all, and that harms nothing that it runs or stores."""

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.names import DISK_FULL
from swarm.rules.feature_levels import CLEANUP_DELAY

from orchestrator.core.store import Update, copy_of, kinds
from orchestrator.features.findings.cluster.cleanup import delayed_cleanup_findings
from orchestrator.manager.migration.settings import begin_cleanup
from tests.support.simulations.control_plane.clones import CloneWorld, preview, release, serving, with_database
from tests.support.simulations.control_plane.migration import drop_defaults, migrate

pytestmark = pytest.mark.slow


def with_preview() -> CloneWorld:
    world = CloneWorld(1)
    drop_defaults(world)
    release(world, with_database("B"))
    preview(world, with_database("C"))
    world.run(60)
    return world


def test_the_upgrade_changes_no_task_service_stack_or_release() -> None:
    world = with_preview()
    kept = kinds.TASK, kinds.SERVICE, kinds.STACK, kinds.RELEASE
    before = [list(world.snapshot.table(kind)) for kind in kept]
    migrate(world)
    world.leader.restart()
    world.run(120)
    assert [list(world.snapshot.table(kind)) for kind in kept] == before


def test_a_clone_on_a_full_disk_is_named_and_stays_for_seven_days() -> None:
    world = with_preview()
    migrate(world)
    begins_at = int(world.now) + CLEANUP_DELAY
    node = copy_of(world.snapshot.nodes[world.home])
    node.description.problems.add(kind=DISK_FULL, since=timestamp(world.now))
    world._api([Update(node)])
    world.run(60)
    assert not begin_cleanup(world.snapshot, begins_at - 1)
    assert world._volumes(world.home) == {"shop_data", "pr_data"} and serving(world, "pr_db") == [1]
    (found,) = delayed_cleanup_findings(world.snapshot)
    assert found.note and "remove clones on nearly full disks, with their data (pr)." in found.problem

    world._api(begin_cleanup(world.snapshot, begins_at))
    world.run(30)
    assert world._volumes(world.home) == {"shop_data"} and serving(world, "shop_db") == [1]
    assert not list(delayed_cleanup_findings(world.snapshot))

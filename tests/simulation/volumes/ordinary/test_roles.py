"""The table of data holds for unusual paths, and after moves. The world checks the data at each start."""

import pytest
from swarm.v1 import types_pb2 as types

from tests.support.simulations.volumes.ordinary.one_program import running
from tests.support.simulations.volumes.ordinary.programs import Program, Storage

pytestmark = pytest.mark.slow


def test_a_database_in_a_directory_of_logs_waits_for_the_task_of_its_removed_service() -> None:
    world, operator = running(Program("kafka", {"/tmp/logs": Storage.NFS_DIRECTORY}, label=True))
    operator.take("remove")
    operator.take("create")
    world.run(15)
    assert world.start_count == 2


def test_a_database_in_a_file_servers_directory_of_logs_waits_for_its_silent_host() -> None:
    world, _ = running(Program("kafka", {"/tmp/logs": Storage.NFS_DIRECTORY}, port=9092))
    world.cut("n2")
    world.run(60)
    assert world.start_count == 1 and "may still write" in world.status()


def test_a_new_replica_waits_if_a_constraint_keeps_it_from_the_shared_volume() -> None:
    world, operator = running("gallery")
    operator._scale(operator._service(), 2)
    world.run(10)
    operator._constrain(operator._service(), ["node.hostname!=n2"])
    operator._scale(operator._service(), 3)
    world.run(40)
    assert len(set(world.containers().values())) == 1


def test_a_new_replica_of_a_database_finds_the_volume_that_no_other_replica_has() -> None:
    world, operator = running(Program("mongo", {"/rows": Storage.VOLUME}, 2, label=True))
    world.leave("n5", "s_mongo-rows")
    world.crash("n2")
    world.run(5)
    operator._constrain(operator._service(), ["node.hostname!=n2"])
    operator._scale(operator._service(), 2)
    world.run(10)
    assert list(world.containers().values()) == ["n5"]


@pytest.mark.parametrize(("label", "returns"), [(None, True), (True, False)])
def test_a_cache_that_a_drain_has_moved_without_its_service_fails_over(label: bool | None, returns: bool) -> None:
    world, operator = running(Program("proxy", {"/var/cache/nginx": Storage.VOLUME}, label=label))
    operator.take("remove")
    world.set_availability("n2", types.AVAILABILITY_DRAIN)
    world.run(40)
    operator.take("create")
    world.run(10)
    assert list(world.containers().values()) == [world.home("s_proxy-var-cache-nginx")]
    world.crash(*world.containers().values())
    world.run(15)
    assert bool(world.containers()) == returns
    world.check()


def test_a_rollback_that_never_starts_does_not_displace_the_newest_volume_that_is_set_aside() -> None:
    world, operator = running(
        Program("forum", {"/files": Storage.ANONYMOUS}, 2, label=False, port=80, order=types.UPDATE_ORDER_STOP_FIRST)
    )
    operator._scale(operator._service(), 2)
    world.run(120)  # so the first volume of slot 2 is its largest
    operator.update()
    world.run(45)
    operator.roll_back()
    while not any(task.slot == 2 and task.status.state == types.TASK_STATE_READY for task in world.snapshot.tasks):
        world.run(1)
    operator.remove()
    world.run(45)
    world.check()


def test_the_volume_of_one_of_several_replicas_returns_to_its_directory_after_a_drain_without_the_service() -> None:
    world, operator = running(Program("store", {"/rows": Storage.VOLUME, "/files": Storage.DIRECTORY}, 2, label=True))
    operator.entries[0].replicas = 2
    operator.deploy()
    world.run(45)
    before = set(world.containers().values())
    operator.take("remove")
    world.set_availability("n2", types.AVAILABILITY_DRAIN)
    world.run(45)
    operator.activate()
    operator.take("create")
    world.run(45)
    assert set(world.containers().values()) == before

"""A database on a file server, whose host is silent and holds no lease."""

from swarm.v1 import types_pb2 as types

from tests.support.simulations.volumes.ordinary.one_program import running


def test_only_a_task_with_the_same_storage_waits_for_the_old_writer() -> None:
    world, operator = running("mysql", write_rate=0.0)
    world.crash("n2")
    world.run(120)
    assert not world.containers() and "node rm" in world.status()

    def change(spec: types.ServiceSpec) -> None:
        spec.task.container.mounts[0].source = "restored"

    operator._update(world.snapshot.services.by_name("s_mysql"), "update --mount-add", change)
    world.run(120)
    assert len(world.containers()) == 1
    operator.roll_back()
    world.run(120)
    assert all(world.boxes[each].sources["/rows"] == "restored" for each in world.containers())
    assert "node rm" in world.status()

"""The job of `service run` finds the data of its service, and is removed without its client."""

from itertools import count

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.specs.services import changed_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import CreateOneOffRequest

from orchestrator.api.services.one_offs import create_one_off
from tests.support.simulations.control_plane.world import World, service_spec


def started(world: World, replicas: int = 1, **given: list[str]) -> str:
    service_id = world.create_service("app", changed_spec(service_spec(replicas), given, SettingContext()))
    world.run(30)
    return service_id


def one_off(world: World) -> types.Service:
    ids, request = (f"one{number:06}" for number in count()), CreateOneOffRequest(reference="app", args=["sh"])
    world.commit("api", create_one_off(world.snapshot, request, ids=ids.__next__))
    world.run(5)
    (job,) = (service for service in world.snapshot.services if service.spec.task.HasField("one_off"))
    return job


@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize("volume", ["data", "{{.Service.Name}}-{{.Task.Slot}}"])
def test_it_runs_with_the_volume_of_the_first_replica(volume: str, stopped: bool) -> None:
    world = World(1)
    service_id = started(world, 2, mount=[f"source={volume},target=/data"])
    (first,) = (task for task in world.tasks(service_id) if task.slot == 1)
    world.set_stopped(service_id, stopped)
    world.run(30)
    job = one_off(world)
    assert [task.node_id for task in world.tasks(job.id)] == [first.node_id]
    assert job.spec.task.container.mounts[0].source in ("data", "app-{{.Task.Slot}}")


def test_it_does_not_start_empty_while_the_node_of_the_volume_is_down() -> None:
    world = World(1)
    (task,) = world.tasks(started(world, mount=["source=data,target=/data"]))
    world.set_node_state(task.node_id, types.NODE_STATE_DOWN)
    with pytest.raises(FailedPrecondition, match=r"its volume data is on .*, which is down"):
        one_off(world)


def test_a_single_writer_must_stop_first() -> None:
    world = World(1)
    service_id = started(world, mount=["source=data,target=/data,volume-label=swarm.single-writer=true"])
    with pytest.raises(FailedPrecondition, match="stop that service first"):
        one_off(world)
    world.set_stopped(service_id, True)
    world.run(30)
    assert world.tasks(one_off(world).id)


def test_it_gets_no_traffic_and_stays_as_long_as_its_command() -> None:
    world = World(1)
    world.job_seconds = (600, 600)
    started(world, publish=["80:80"], label=["a=b"], network=[f"name={world.create_network('net')},alias=www"])
    job = one_off(world)
    assert not (job.spec.ports or job.spec.labels or job.spec.task.networks[0].aliases)
    world.run(500)
    assert world.serving(job.id)
    world.new_leader()
    world.run(200)
    assert job.id not in world.snapshot.services and not world.tasks(job.id)


def test_it_is_removed_if_no_node_takes_it() -> None:
    world = World(1)
    started(world, constraint=["node.labels.no==no"])
    job = one_off(world)
    world.run(60)
    assert job.id not in world.snapshot.services

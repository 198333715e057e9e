"""Anonymous volumes that do not pass on are set aside, and a rollback takes them back."""

import pytest
from swarm.specs.storage.anonymous import SET_ASIDE_FOR
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Release

from orchestrator.core.services.changes import create_service
from orchestrator.core.services.inherited_files import old_image_files_warnings
from orchestrator.core.store import Update, copy_of
from orchestrator.core.volumes.departures import drain_outcomes
from orchestrator.core.volumes.node_data import data_existing_only_on
from orchestrator.core.volumes.usage import service_names_by_volume
from orchestrator.features.delivery.releases.draft import DraftTransaction
from orchestrator.features.delivery.releases.reverting import convert_update_to_rollback
from orchestrator.features.findings.storage.volumes import volume_findings
from orchestrator.stacks.plan import Remove
from tests.support.simulations.control_plane.world import service_spec
from tests.support.simulations.volumes.anonymous_world import (
    AnonymousWorld,
    is_database,
    names_slot,
    start_first,
    stop_first,
)


def is_quiet(world: AnonymousWorld) -> bool:
    return not set(world.findings()) - {"stops-first"} and not list(volume_findings(world.snapshot, world.now))


def warnings_for(world: AnonymousWorld, image: str) -> list[str]:
    service = copy_of(world.snapshot.services[world.cache])
    service.spec.task.container.image = image
    return list(old_image_files_warnings(world.snapshot, service))


@pytest.mark.parametrize("order", [start_first, stop_first])
def test_a_new_image_does_not_get_what_the_old_one_wrote_at_its_start_and_a_rollback_takes_it_back(order) -> None:
    world = AnonymousWorld(change=order, fills=True)
    first, name = world.read(), world.mounts[world.task().id].name
    assert not warnings_for(world, "v2")
    world.release("v2", 3)
    assert len(world.containers()) == 2 or order is stop_first
    world.run(60)
    assert world.read() == {"v2"} and world.set_aside() == [first] and is_quiet(world)
    assert name not in service_names_by_volume(world.snapshot), "a prune may take it"
    world.roll_back(world.cache)
    world.run(60)
    assert world.mounts[world.task().id].name == name and world.set_aside() == [{"v2"}] and is_quiet(world)


def test_the_same_image_gets_what_it_wrote_at_its_start() -> None:
    world = AnonymousWorld(fills=True)
    world.container_ends(world.agents[world.task().node_id], world.task().id)
    world.run(30)
    assert [each.name for each in world.task().inherited] == world.stored()


def test_a_new_image_does_not_wait_for_the_node_of_a_volume_that_it_does_not_get() -> None:
    world = AnonymousWorld(fills=True)
    world.crash(lost := world.task().node_id)
    world.release("v2", 35)
    assert world.task().node_id != lost and is_quiet(world)


@pytest.mark.parametrize("is_late", [False, True])
def test_after_an_upload_a_new_image_gets_the_volume_and_the_command_says_so(is_late: bool) -> None:
    world = AnonymousWorld(change=stop_first, fills=True)
    first = set(world.read())
    if is_late:
        world.at_stop = "upload"
    else:
        world.write("upload")
        (warning,) = warnings_for(world, "v2")
        assert "/data" in warning and "swarm.fresh=true" in warning and not warnings_for(world, *first)
    world.release("v2")
    assert world.read() == first | {"upload"} and not world.set_aside()


def test_the_new_image_of_a_database_gets_what_the_old_one_wrote_at_its_start() -> None:
    world = AnonymousWorld(change=is_database, fills=True)
    first = world.read()
    assert not warnings_for(world, "v2")
    world.release("v2")
    assert world.read() == first


def written_replicas(**options) -> AnonymousWorld:
    world = AnonymousWorld(replicas=3, **options)
    for slot in (1, 2, 3):
        world.write(str(slot), world.task(slot))
    return world


def test_interchangeable_replicas_start_first_and_empty_and_a_rollback_takes_their_volumes_back() -> None:
    world = written_replicas(change=start_first)
    world.release("v2", 3)
    assert len(world.containers()) > 3
    world.run(90)
    assert not any(map(world.read, world.serving(world.cache))) and not world.findings()
    assert world.set_aside() == [{"1"}, {"2"}, {"3"}]
    world.roll_back(world.cache)
    world.run(90)
    assert [world.read(world.task(slot)) for slot in (1, 2, 3)] == [{"1"}, {"2"}, {"3"}] and not world.set_aside()


def test_an_interchangeable_replica_leaves_a_lost_node_at_once_and_that_node_may_be_removed() -> None:
    world = written_replicas()
    world.crash(lost := world.task().node_id)
    world.run(25)
    assert world.task().node_id != lost and is_quiet(world)
    assert not data_existing_only_on(world.snapshot, world.snapshot.nodes[lost])


def test_a_drain_moves_no_volume_of_an_interchangeable_replica() -> None:
    world = written_replicas()
    node_id = world.task().node_id
    assert not drain_outcomes(world.snapshot, world.snapshot.nodes[node_id])
    world.set_availability(node_id, types.AVAILABILITY_DRAIN)
    world.run(30)
    assert world.task().node_id != node_id and not world.snapshot.volumes and world.set_aside() == [{"1"}]
    assert not drain_outcomes(world.snapshot, world.snapshot.nodes[node_id])


def test_a_slot_keeps_only_its_largest_and_its_newest_volume_and_only_for_a_week() -> None:
    world = AnonymousWorld(replicas=2)
    for text in ("a", "the largest", "bb", "c"):
        world.write(text)
        world.container_ends(world.agents[world.task().node_id], world.task().id)
        world.run(60)
    world.run(10)
    assert world.set_aside() == [{"c"}, {"the largest"}] and len(world.stored()) == 2
    for node in map(copy_of, world.snapshot.nodes):
        for each in node.set_aside:
            each.since.seconds -= int(SET_ASIDE_FOR)
        world.commit("api", [Update(node)])
    world.run(10)
    assert not world.stored() and not any(node.set_aside for node in world.snapshot.nodes)


def test_a_task_that_outlasts_a_failed_successor_has_the_newest_volume() -> None:
    world = AnonymousWorld(replicas=2, change=start_first)
    world.write("the largest of all")
    world.release("v2", 90)
    survivor = world.task()
    world.release("v3", 3)
    failed = max(world.snapshot.tasks.in_slot(world.cache, 1), key=lambda task: task.meta.created_index)
    world.write("failed", failed)
    world.container_ends(world.agents[failed.node_id], failed.id)
    world.run(60)
    world.write("last", survivor)
    world.remove_service(world.cache)
    world.run(60)
    assert failed.id != survivor.id and world.set_aside() == [{"last"}, {"the largest of all"}]


def test_what_a_single_replica_has_written_passes_on_after_scaling_up() -> None:
    world = AnonymousWorld()
    world.write("alone")
    world.scale(world.cache, 2)
    world.run(20)
    for slot in (1, 2):
        world.write("together", world.task(slot))
    world.release("v2", 90)
    assert [world.read(world.task(slot)) for slot in (1, 2)] == [{"alone", "together"}, set()]


def test_after_scaling_down_only_the_last_replica_keeps_its_volume() -> None:
    world = written_replicas()
    world.scale(world.cache, 1)
    world.run(30)
    world.release("v2")
    assert world.read() == {"1"} and world.set_aside() == [{"2"}, {"3"}]


@pytest.mark.parametrize("change", [names_slot, is_database])
def test_other_replicas_keep_their_volumes(change) -> None:
    world = written_replicas(change=change)
    world.release("v2", 120)
    assert [world.read(world.task(slot)) for slot in (1, 2, 3)] == [{"1"}, {"2"}, {"3"}]


@pytest.mark.parametrize("has_data", [True, False])
def test_pruning_a_service_says_when_its_data_is_deleted(has_data: bool) -> None:
    world = AnonymousWorld()
    if has_data:
        world.write("rows")
    draft = DraftTransaction(world.snapshot, Release(stack="shop"), world.now, world.new_id)
    draft.run([Remove("service", world.snapshot.services[world.cache])])
    warning = "the data of cache at /data is deleted in seven days; to get it back: swarmctl stack rollback shop"
    assert draft.release.warnings == ([warning] if has_data else [])


def create_again(world: AnonymousWorld, spec: types.ServiceSpec, *, is_rollback: bool) -> None:
    spec.name = "cache"
    changes = create_service(world.snapshot, spec, ids=world.new_id).changes
    if is_rollback:
        changes = convert_update_to_rollback(
            world.snapshot, "cache", changes, Release(restores=1), world.now, ids=world.new_id
        )
    world.commit("api", changes)
    world.cache = world.snapshot.services.by_name("cache").id


@pytest.mark.parametrize("is_rollback", [True, False])
def test_only_a_rollback_gives_a_service_the_volumes_of_its_predecessor(is_rollback: bool) -> None:
    world = AnonymousWorld()
    world.write("rows")
    world.remove_service(world.cache)
    world.run(60)
    create_again(world, service_spec(1), is_rollback=is_rollback)
    world.run(60)
    world.release("v2")
    assert (world.read(), world.set_aside()) == (({"rows"}, []) if is_rollback else (set(), [{"rows"}]))
    assert is_quiet(world)


def test_a_volume_that_a_rollback_takes_back_moves_off_a_drained_node() -> None:
    world = AnonymousWorld()
    world.write("rows")
    home = world.task().node_id
    world.remove_service(world.cache)
    world.set_availability(home, types.AVAILABILITY_DRAIN)
    world.run(60)
    create_again(world, service_spec(1), is_rollback=True)
    world.run(100)
    assert not world.containers()
    (volume,) = world.snapshot.volumes  # these hosts copy no files, so the move only begins
    assert volume.home.node_id == home and volume.home.next_node_id and world.set_aside() == [{"rows"}]

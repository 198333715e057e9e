"""What a task writes to an anonymous volume passes to the next task of its slot."""

import pytest
from swarm.specs.storage.anonymous import set_aside_name
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Remove, Update, copy_of, kinds
from orchestrator.core.volumes.anonymous import anonymous_volumes_with_data
from orchestrator.core.volumes.emptying import (
    find_volume_replacements,
    mounts_dropped_by_change,
    replacements_losing_files,
)
from orchestrator.core.volumes.node_data import data_existing_only_on
from orchestrator.core.volumes.usage import service_names_by_volume
from orchestrator.features.findings.storage.volumes import volume_findings
from tests.support.simulations.control_plane.world import service_spec
from tests.support.simulations.volumes.anonymous_world import (
    PATH,
    AnonymousWorld,
    is_database,
    names_slot,
    start_first,
    stop_first,
)


def shut_down(world: AnonymousWorld, node_id: str, is_down: bool = True) -> None:
    node = copy_of(world.snapshot.nodes[node_id])
    node.description.shutting_down = is_down
    node.status.cause = types.NODE_CAUSE_SHUT_DOWN if is_down and not world.agents[node_id].reachable else 0
    world.commit("dispatcher", [Update(node)])


@pytest.mark.parametrize("order", [start_first, stop_first])
def test_data_outlasts_updates_crashes_and_stops(order) -> None:
    world = AnonymousWorld(change=order)
    world.write("a")
    for number in range(7):  # more than the history has
        world.release(f"v{number}")
        assert world.read() == {"a"}
    world.container_ends(world.agents[world.task().node_id], world.task().id)
    world.run(30)
    world.set_stopped(world.cache, True)
    world.run(100)
    world.set_stopped(world.cache, False)
    world.run(30)
    assert world.read() == {"a"} and len(world.stored()) == 1
    assert set(world.findings()) == ({"stops-first"} if order is start_first else set())


def test_what_a_task_writes_at_its_stop_reaches_the_prepared_successor() -> None:
    world = AnonymousWorld(change=stop_first)
    world.at_stop = "dump"
    world.release("v2")
    assert world.read() == {"dump"} and not world.findings()
    assert world.snapshot.services[world.cache].update_status.state == types.UPDATE_STATE_COMPLETED


def test_a_successor_that_started_first_gives_way_to_a_write_of_the_old_task() -> None:
    world = AnonymousWorld(change=start_first)
    old = world.task()
    world.release("v2", 3)
    assert len(world.containers()) == 2
    world.write("late", old)
    world.run(60)
    assert world.read() == {"late"} and world.task().id != old.id
    assert world.snapshot.services[world.cache].update_status.state == types.UPDATE_STATE_COMPLETED


def test_a_write_after_the_successor_has_taken_over_is_named_and_the_next_update_stops_first() -> None:
    world = AnonymousWorld(change=start_first)
    world.at_stop = "dump"
    world.release("v2")
    (name,) = world.stored()
    assert not world.read() and name in world.findings()["files-left-behind"].problem
    world.at_stop = "second dump"
    world.release("v3")
    assert world.read() == {"second dump"} and name in world.stored()


def test_a_failed_version_that_started_first_leaves_the_slot_to_the_old_task() -> None:
    world = AnonymousWorld(change=start_first)
    old = world.task()
    world.crashing_images["bad"] = 2.0
    world.release("bad")
    world.write("a", old)
    world.roll_back(world.cache)
    world.run(30)
    for is_stopped in (True, False):
        world.set_stopped(world.cache, is_stopped)
        world.run(30)
    assert world.read() == {"a"}


def test_a_service_without_data_starts_first_and_leaves_a_lost_node_at_once() -> None:
    world = AnonymousWorld(change=start_first)
    world.release("v2", 3)
    assert len(world.containers()) == 2
    world.run(60)
    world.crash(lost := world.task().node_id)
    world.run(25)
    assert world.task().node_id != lost and not world.findings()


@pytest.mark.parametrize("fault", ["cut", "crash"])
def test_a_slot_waits_through_a_short_silence(fault: str) -> None:
    world = AnonymousWorld()
    world.write("a")
    getattr(world, fault)(home := world.task().node_id)
    world.run(55)
    assert set(world.containers().values()) <= {home}
    assert "its data at /data is on" in world.tasks(world.cache)[-1].status.message
    world.heal(home)
    world.run(100)
    assert world.read() == {"a"} and not world.findings()


def test_after_a_long_silence_it_starts_elsewhere_and_the_old_files_neither_return_nor_go() -> None:
    world = AnonymousWorld(nodes=2)
    world.write("old")
    (name,), home = world.stored(), world.task().node_id
    world.crash(home)
    world.run(85)
    assert not world.read() and f"{name} on " in world.findings()["files-left-behind"].problem
    world.write("new")
    world.scale(world.cache, 0)
    world.run(30)
    world.heal(home)
    world.run(30)
    world.scale(world.cache, 1)
    world.run(30)
    assert world.read() == {"new"} and world.disks[home] == {name: {"old"}}
    assert "/data" in world.findings()["files-left-behind"].problem
    assert service_names_by_volume(world.snapshot)[name] == {"cache"}, "no prune takes it"


def test_after_the_removal_of_its_node_status_says_that_the_slot_runs_without_its_files() -> None:
    world = AnonymousWorld()
    world.write("old")
    (name,), home = world.stored(), world.task().node_id
    world.crash(home)
    world.run(20)
    assert world.remove_node(home)
    world.run(20)
    (found,) = volume_findings(world.snapshot, world.now)
    assert not world.read() and (found.name, found.kind) == ("cache", "files-left-behind")
    assert (
        found.problem.endswith("which was removed from the swarm")
        and f"/data: they are in the volume {name}" in found.problem
    )
    assert "promote" not in found.advice, "no task waits, so that would change nothing"


def test_a_moved_volume_is_reported_as_lost_only_while_its_slot_waits() -> None:
    world = AnonymousWorld()
    world.write("old")
    (name,), home = world.stored(), world.task().node_id
    world.commit("api", [Create(types.Volume(id="moved", spec={"name": name}, home={"node_id": home}))])
    world.crash(home)
    world.run(30)
    assert [each.kind for each in volume_findings(world.snapshot, world.now)] == ["home-lost"]
    world.run(60)
    assert not list(volume_findings(world.snapshot, world.now))
    assert (
        f"service update --mount-add source={name},target=/data cache" in world.findings()["files-left-behind"].advice
    )


def test_a_slot_that_has_no_other_node_finds_its_data_however_late() -> None:
    world = AnonymousWorld(nodes=1)
    world.write("a")
    world.crash("n1")
    world.run(3000)
    world.heal("n1")
    world.run(30)
    assert world.read() == {"a"}


def test_a_slot_waits_through_a_slow_reboot() -> None:
    world = AnonymousWorld()
    world.write("a")
    shut_down(world, home := world.task().node_id)
    world.run(40)
    world.crash(home)
    world.run(20)
    shut_down(world, home)
    world.run(400)
    assert not world.containers()
    shut_down(world, home, is_down=False)
    world.heal(home)
    world.run(30)
    assert world.read() == {"a"}


@pytest.mark.parametrize("change", [names_slot, is_database])
def test_slots_find_their_data_after_scaling_down_and_up(change) -> None:
    world = AnonymousWorld(replicas=4, change=change)
    for slot in range(1, 5):
        world.write(str(slot), world.task(slot))
    world.scale(world.cache, 1)
    world.run(100)
    assert world.read() == {"1"} and not world.findings()
    world.scale(world.cache, 4)
    world.run(30)
    assert [world.read(world.task(slot)) for slot in range(1, 5)] == [{"1"}, {"2"}, {"3"}, {"4"}]


def test_each_node_of_a_global_service_keeps_its_own() -> None:
    world = AnonymousWorld(change=lambda spec: getattr(spec.mode, "global").SetInParent())
    for task in world.serving(world.cache):
        world.write(task.node_id, task)
    world.at_stop = "dump"
    world.release("v2", 120)
    assert [world.read(task) - {task.node_id} for task in world.serving(world.cache)] == [{"dump"}] * 3
    assert len(world.stored()) == 3 and not world.findings()


def test_a_rollback_from_an_image_with_files_of_its_own_finds_the_data() -> None:
    world = AnonymousWorld()
    world.write("a")
    world.release("shipping")
    assert not world.read() and "files-left-behind" in world.findings()
    world.roll_back(world.cache)
    world.run(60)
    assert world.read() == {"a"} and not world.findings()


def test_a_volume_that_a_user_has_removed_binds_nothing() -> None:
    world = AnonymousWorld()
    world.write("a")
    home = world.task().node_id
    world.set_stopped(world.cache, True)
    world.run(10)
    world.disks[home].clear()
    world.describe(home)
    world.set_availability(home, types.AVAILABILITY_DRAIN)
    world.set_stopped(world.cache, False)
    world.run(60)
    assert world.task().node_id != home


def test_the_volumes_of_a_removed_service_are_set_aside_also_on_a_node_that_returns_later() -> None:
    world = AnonymousWorld()
    world.write("the old one")
    world.crash(home := world.task().node_id)
    world.run(90)
    world.write("new")
    world.remove_service(world.cache)
    world.run(60)
    assert len(world.stored()) == 2 and world.cache not in world.snapshot.services
    world.new_leader()
    world.heal(home)
    world.run(30)
    assert world.set_aside() == [{"new"}, {"the old one"}]
    assert not list(volume_findings(world.snapshot, world.now)) and not any(
        data_existing_only_on(world.snapshot, each) for each in world.snapshot.nodes
    )


def test_the_volumes_of_a_service_that_is_merely_unknown_stay() -> None:
    world = AnonymousWorld()
    world.write("a")
    world.commit("restore", [Remove(kinds.SERVICE, world.cache)])
    world.run(100)
    assert len(world.stored()) == 1


def test_only_the_largest_and_the_newest_volume_with_the_files_of_the_image_stay() -> None:
    world = AnonymousWorld(replicas=3)
    first, second = world.task(1), world.task(2)
    names = [set_aside_name(first, PATH, at) for at in (150, 100, 200, 300)] + [set_aside_name(second, PATH, 50)]
    world.disks[first.node_id] |= {names[0]: {"ab"}, names[1]: {"many rows"}, names[2]: {"a"}}
    world.disks[second.node_id] |= {names[3]: {"a"}, names[4]: {"a"}}  # it has never run the first slot
    for _ in range(2):
        world.run(10)
    assert world.stored() == sorted(names[1:])


def test_a_node_cannot_claim_the_volume_of_another_slot() -> None:
    world = AnonymousWorld(replicas=2, nodes=1)
    world.write("a")
    world.mounts[world.task(2).id].name = world.stored()[0]
    world.container_ends(world.agents["n1"], world.task(2).id)
    world.run(30)
    assert not world.task(2).inherited


@pytest.mark.parametrize("cause", ["drain", "constraint"])
def test_a_task_keeps_serving_while_its_volume_gets_a_copy_on_the_next_node(cause: str) -> None:
    world = AnonymousWorld(change=start_first)
    world.write("a")
    old = world.task()
    if cause == "drain":
        world.set_availability(old.node_id, types.AVAILABILITY_DRAIN)
    else:
        world.update_service(
            world.cache, lambda spec: spec.task.placement.constraints.append(f"node.id!={old.node_id}")
        )
    world.run(100)
    (volume,) = world.snapshot.volumes
    assert volume.spec.name in world.stored() and volume.home.next_node_id
    assert world.containers() == {old.id: old.node_id}
    world.remove_service(world.cache)
    world.run(30)
    assert world.set_aside() == [{"a"}] and not world.snapshot.volumes


def test_the_volumes_of_a_global_service_stay_in_a_drain() -> None:
    world = AnonymousWorld(change=lambda spec: getattr(spec.mode, "global").SetInParent())
    task = world.serving(world.cache)[0]
    world.write("a", task)
    for availability in (types.AVAILABILITY_DRAIN, types.AVAILABILITY_ACTIVE):
        world.set_availability(task.node_id, availability)
        world.run(60)
        assert not world.snapshot.volumes
    assert [world.read(each) for each in world.serving(world.cache) if each.node_id == task.node_id] == [{"a"}]


@pytest.mark.parametrize(
    ("name", "source", "is_emptied"),
    [("cache", None, False), ("cache", "", False), ("cache", "rows", True), ("renamed", None, True)],
)
def test_a_deployment_that_leaves_the_data_needs_consent(name: str, source: str | None, is_emptied: bool) -> None:
    world = AnonymousWorld()
    service = world.snapshot.services[world.cache]
    wanted = copy_of(service).spec
    wanted.name = name
    if source is not None:
        wanted.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=source, target=PATH)

    def lost() -> list[str]:
        found = find_volume_replacements(
            world.snapshot, mounts_dropped_by_change(world.snapshot, [service.spec], [wanted])
        )
        return [each.old for each in replacements_losing_files(world.snapshot, found)]

    assert not lost()
    world.write("a")
    assert lost() == world.stored() * is_emptied


@pytest.mark.parametrize(("target", "is_emptied"), [(PATH, True), ("/rescued", False)])
def test_dropping_the_mount_that_brought_the_files_back_needs_consent(target: str, is_emptied: bool) -> None:
    world = AnonymousWorld()
    world.write("a")
    (name,) = world.stored()
    of_files = world.snapshot.services[world.cache].spec
    by_hand = copy_of(world.snapshot.services[world.cache]).spec
    by_hand.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=name, target=target)
    found = find_volume_replacements(world.snapshot, mounts_dropped_by_change(world.snapshot, [by_hand], [of_files]))
    assert [each.old for each in replacements_losing_files(world.snapshot, found)] == [name] * is_emptied


def test_a_volume_that_another_service_has_taken_over_by_name_outlasts_that_one_too() -> None:
    world = AnonymousWorld()
    world.write("a")
    (name,) = world.stored()
    spec = service_spec(0)
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=name, target="/rescued")
    heir = world.create_service("heir", spec)
    for service_id in (world.cache, heir):
        world.remove_service(service_id)
        world.run(60)
        assert world.stored() == [name]


@pytest.mark.parametrize("stem", ["../cache.1", "cache." + "1" * 5000])
def test_a_status_cannot_name_an_anonymous_volume_that_no_node_could_have(stem: str) -> None:
    task = types.Task(service_id="s", slot=1)
    for each in (stem, "cache.1"):
        task.status.anonymous_volumes.add(target=PATH, name=f"{each}.anonymous-s-abcdef-t")
    assert [each.name for each in anonymous_volumes_with_data(task)] == ["cache.1.anonymous-s-abcdef-t"]

"""Slots that wait for the node with their data, the advice that they get, and the commands that do not wait with them."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.names import FRESH_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Update, copy_of
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes.directories import pinning_directories_on
from orchestrator.stacks.states import has_served
from tests.support.simulations.advice.cases import Advice, change, found, lose, opened, start, with_volume
from tests.support.simulations.advice.command_line import CommandLine
from tests.support.simulations.advice.waiting_slots import PATH, WAITS, write
from tests.support.simulations.control_plane.stacks import StackWorld
from tests.support.simulations.control_plane.world import World, service_spec


@pytest.fixture
def terminal() -> Iterator[CommandLine]:
    world = World(1, nodes=5)
    world.set_availability("n1", types.AVAILABILITY_PAUSE)  # the manager
    with opened(world) as terminal:
        yield terminal


def places(world: World, service_id: str) -> dict[int, str]:
    up = world.snapshot.nodes.ids_in_state(types.NODE_STATE_READY)
    return {task.slot: task.node_id for task in world.serving(service_id) if task.node_id in up}


def report(world: World, node_id: str, name: str, *, empty: bool = False) -> None:
    node = copy_of(world.snapshot.nodes[node_id])
    del node.description.used_volumes[:]
    node.description.used_volumes.add(name=name, used_at=timestamp(world.now), empty=empty)
    world._api([Update(node)])


def with_directory(spec: types.ServiceSpec) -> types.ServiceSpec:
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source=PATH, target="/data")
    return spec


def database(world: World, kind: str, replicas: int = 1) -> tuple[str, dict[int, str]]:
    """Each replica has data on a node of its own."""
    spec = service_spec(replicas)
    spec.task.placement.max_replicas_per_node = 1
    db = start(world, with_directory(spec) if kind == "directory" else with_volume(spec, "data"), "db")
    if kind == "directory":
        write(world, db)
    for node_id in places(world, db).values() if kind == "volume" else ():
        report(world, node_id, "data")
    return db, places(world, db)


def drain(world: World, node_id: str) -> None:
    for other in world.snapshot.nodes.ids():  # so nothing can move
        world.set_availability(other, types.AVAILABILITY_DRAIN if other == node_id else types.AVAILABILITY_PAUSE)
    world.run(60)
    for other in set(world.snapshot.nodes.ids()) - {node_id, "n1"}:
        world.set_availability(other, types.AVAILABILITY_ACTIVE)


def exclude(world: World, node_id: str) -> None:
    db = world.snapshot.services.by_name("db")
    world.update_service(db.id, lambda spec: spec.task.placement.constraints.append(f"node.hostname!={node_id}"))


def remove(world: World, node_id: str) -> None:
    assert lose(world, node_id).remove_node(node_id)


def advice(terminal: CommandLine) -> Advice:
    (waits,) = found(terminal, WAITS)
    assert "--constraint-add" not in waits.advice
    return Advice(terminal, waits.advice)


KINDS = pytest.mark.parametrize("kind", ["volume", "directory"])
Fault = Callable[[World, str], object]


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize(
    ("kind", "fault"),
    [("volume", lose), ("volume", remove), *(("directory", each) for each in (lose, remove, drain, exclude))],
)
def test_a_slot_waits_until_a_user_gives_its_data_up(
    terminal: CommandLine, kind: str, fault: Fault, replicas: int
) -> None:
    world = terminal.world
    db, before = database(world, kind, replicas)
    fault(world, before[1])
    world.run(300)
    assert places(world, db).items() <= before.items()

    assert advice(terminal).text.startswith("let its host join again") == (fault is remove)
    advice(terminal).enter("promote --empty")
    world.run(120)
    after = places(world, db)
    assert after.pop(1) != before.pop(1) and after == before and not found(terminal, WAITS)


@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("fault", [drain, exclude])
def test_a_volume_that_cannot_move_is_given_up_on_a_node_that_is_up(
    terminal: CommandLine, fault: Fault, replicas: int
) -> None:
    world = terminal.world
    db, before = database(world, "volume", replicas)
    for other in set(world.snapshot.nodes.ids()) - set(before.values()):
        report(world, other, "data")  # unrelated files, which no move may overwrite
    fault(world, before[1])
    world.run(300)
    assert places(world, db).items() <= before.items()
    assert "bring the node back" not in advice(terminal).text

    advice(terminal).enter("promote --empty")
    world.run(120)
    after = places(world, db)
    assert after.pop(1) != before.pop(1) and after == before


@pytest.mark.parametrize(("fault", "command"), [(drain, "--availability active"), (exclude, "--constraint-rm")])
def test_a_slot_continues_with_its_directory_if_it_may_run_there_again(
    terminal: CommandLine, fault: Fault, command: str
) -> None:
    world = terminal.world
    db, before = database(world, "directory")
    fault(world, before[1])
    world.run(120)
    assert "service move" not in advice(terminal).text
    advice(terminal).enter(command)
    world.run(60)
    assert places(world, db) == before and not found(terminal, WAITS)


@KINDS
def test_the_advice_releases_one_slot_if_several_nodes_are_lost(terminal: CommandLine, kind: str) -> None:
    world = terminal.world
    db, before = database(world, kind, 3)
    lose(lose(world, before[1]), before[2])
    assert " db.1:" in advice(terminal).text
    advice(terminal).enter("promote --empty")
    world.run(60)
    assert places(world, db).keys() == {1, 3}
    world.heal(before[2])
    world.run(60)
    assert places(world, db)[2] == before[2]


@KINDS
def test_nothing_is_given_up_while_the_task_can_run(terminal: CommandLine, kind: str) -> None:
    db, before = database(terminal.world, kind)
    reference = "data" if kind == "volume" else f"db:{PATH}"
    assert terminal.exit_code(f"swarmctl volume promote --empty {reference}") in (4, 6, 10)
    assert terminal.exit_code("swarmctl volume promote --empty db:/elsewhere") == 3
    terminal.world.run(30)
    assert places(terminal.world, db) == before


@KINDS
def test_a_released_slot_starts_on_the_named_node(terminal: CommandLine, kind: str) -> None:
    world = terminal.world
    db, before = database(world, kind, 2)
    lose(world, before[1])
    target = max(set(world.agents) - {*before.values()})
    terminal.enter(f"swarmctl volume promote --empty --node {target} {'data' if kind == 'volume' else f'db:{PATH}'}")
    world.run(60)
    assert places(world, db) == {1: target, 2: before[2]}


def test_a_slot_with_several_kinds_of_data_needs_one_line(terminal: CommandLine) -> None:
    world = terminal.world
    db = start(world, with_directory(with_volume(with_volume(service_spec(1), "rows"), "logs")), "db")
    write(world, db)
    lose(world, (old := places(world, db)[1]))
    advice(terminal).enter("promote --empty")
    world.run(60)
    assert places(world, db)[1] != old


@pytest.mark.parametrize("replicas", [1, 2])
@KINDS
def test_tasks_continue_if_the_host_of_a_removed_node_joins_again(
    terminal: CommandLine, kind: str, replicas: int
) -> None:
    world = terminal.world
    db, before = database(world, kind, replicas)
    remove(world, before[1])
    world.scale(db, 0)  # the record outlives the tasks
    world.run(60)
    world.scale(db, replicas)
    world.run(60)
    assert 1 not in places(world, db)

    again = world.add_node(9)
    change(world, world.snapshot.nodes[again], description={"hostname": before[1]})
    if kind == "volume":
        world.run(60)
        assert 1 not in places(world, db), "a new host may have the same name"
        report(world, again, "data")
    world.run(60)
    assert places(world, db) == before | {1: again}
    (task,) = [task for task in world.serving(db) if task.slot == 1]
    assert list(task.expected_directories) == [PATH] * (kind == "directory"), (
        "its agent must check that it is that host"
    )


def test_a_directory_binds_although_later_tasks_only_read_it(terminal: CommandLine) -> None:
    world = terminal.world
    db, before = database(world, "directory")
    for number in range(8):  # more than the history keeps
        world.update_service(db, lambda spec, number=number: spec.task.container.env.append(f"N{number}=1"))
        world.run(20)
    assert [str(each) for each in pinning_directories_on(world.snapshot, before[1])] == [f"db:{PATH}"]
    lose(world, before[1]).run(120)
    assert not places(world, db)


def test_a_task_with_a_directory_outlasts_the_silence_of_its_node(terminal: CommandLine) -> None:
    world = terminal.world
    db, before = database(world, "directory")
    (task,) = world.serving(db)
    world.cut(before[1])
    world.run(120)
    world.heal(before[1])
    world.run(30)
    assert [each.id for each in world.tasks(db) if is_live(each)] == [task.id]


@pytest.mark.parametrize("command", [f"--label-add {FRESH_LABEL}=true", "--mount-rm /data"])
def test_a_binding_ends_with_the_label_or_the_mount(terminal: CommandLine, command: str) -> None:
    world = terminal.world
    db, before = database(world, "directory")
    remove(world, before[1])
    world.run(10)
    terminal.enter(f"swarmctl service update {command} db")
    assert places(world, db)[1] != before[1]


def test_a_directory_that_is_only_read_binds_nothing(terminal: CommandLine) -> None:
    world = terminal.world
    db = start(world, with_directory(service_spec(1)), "db")
    lose(world, (old := places(world, db)[1])).run(60)
    assert places(world, db)[1] != old


def test_a_global_service_binds_nothing(terminal: CommandLine) -> None:
    spec = with_directory(service_spec(1))
    getattr(spec.mode, "global").SetInParent()
    write(terminal.world, start(terminal.world, spec))
    assert not pinning_directories_on(terminal.world.snapshot, "n2")


@pytest.mark.slow
def test_a_volume_without_files_holds_no_slot(terminal: CommandLine) -> None:
    world = terminal.world
    db, before = database(world, "volume")
    terminal.enter("swarmctl service stop db")
    report(world, before[1], "data", empty=True)
    world.set_availability(before[1], types.AVAILABILITY_DRAIN)
    terminal.enter("swarmctl service start db")
    assert places(world, db)[1] != before[1]


def test_a_new_service_gets_its_own_volume_where_its_constraints_send_it(terminal: CommandLine) -> None:
    world = terminal.world
    db, before = database(world, "volume")
    spec = with_volume(service_spec(1), "data")
    spec.task.placement.constraints.append(f"node.hostname!={before[1]}")
    assert places(world, start(world, spec))[1] != before[1] and places(world, db) == before


@pytest.mark.parametrize("replicas", [1, 3])
def test_a_later_service_waits_for_the_idle_volume_of_a_removed_node(terminal: CommandLine, replicas: int) -> None:
    world = terminal.world
    report(world, "n2", "data")
    remove(world, "n2")
    spec = with_volume(service_spec(replicas), "data")
    spec.task.placement.max_replicas_per_node = 1
    db = start(world, spec, "db")
    assert not places(world, db)
    advice(terminal).enter("promote --empty")
    world.run(60)
    assert len(places(world, db)) == replicas


def test_the_removal_of_that_volume_ends_the_wait_too(terminal: CommandLine) -> None:
    world = terminal.world
    report(world, "n2", "data")
    remove(world, "n2")
    terminal.enter("swarmctl volume rm data")
    assert places(world, start(world, with_volume(service_spec(1), "data")))


@KINDS
def test_commands_do_not_wait_for_a_removed_node(
    terminal: CommandLine, kind: str, capsys: pytest.CaptureFixture[str]
) -> None:
    world = terminal.world
    db, before = database(world, kind)
    remove(world, before[1])
    for command in ("update --env-add B=2 db", "rollback db", "update --env-add A=1 db", "scale db=0", "scale db=1"):
        assert terminal.exit_code(f"swarmctl service {command}") == (0 if command.endswith("=0") else 7), command
    said = capsys.readouterr().err
    assert f"is on {before[1]}, which was removed from the swarm" in said and "volume promote --empty" in said
    world.run(600)
    assert "A=1" in world.snapshot.services[db].spec.task.container.env and not places(world, db)


def test_commands_do_not_wait_for_a_choice(terminal: CommandLine, capsys: pytest.CaptureFixture[str]) -> None:
    world = terminal.world
    for node_id in ("n2", "n3"):
        report(world, node_id, "data")
    world._api([Create(types.Volume(id="v", spec={"name": "data", "copies": {"count": 1}}))])
    start(world, with_volume(service_spec(0), "data"), "db")
    assert terminal.exit_code("swarmctl service scale db=1") == 7
    assert "choose its contents" in capsys.readouterr().err


@pytest.mark.slow
def test_commands_wait_for_a_node_that_is_down(terminal: CommandLine) -> None:
    world = terminal.world
    db, before = database(world, "volume")
    lose(world, before[1])
    world.after(20.0, lambda: world.heal(before[1]))
    terminal.enter("swarmctl service update --env-add A=1 db")
    assert places(world, db) == before


@pytest.mark.slow
def test_a_stack_does_not_wait_for_a_removed_node(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Its first service only waits for the one with the volume."""
    services = {"app": {"image": "good", "depends_on": ["db"]}, "db": {"image": "good", "volumes": ["data:/data"]}}
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": services, "volumes": {"data": None}}))
    with opened(StackWorld(1, nodes=3)) as terminal:
        world = terminal.world
        report(world, "n2", "shop_data")
        remove(world, "n2")
        assert terminal.exit_code(f"swarmctl stack deploy -c {tmp_path}/compose.yaml shop") == 7
        assert "swarmctl volume promote --empty shop_data" in capsys.readouterr().err
        world.run(600)
        terminal.enter("swarmctl volume promote --empty shop_data")
        world.run(60)
        assert all(places(world, world.snapshot.services.by_name(f"shop_{name}").id) for name in services)


def test_a_release_does_not_wait_for_a_job_that_waits_for_a_choice(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The first release waits for the job's result, and the second one for its end."""

    def deploy(version: int) -> int:
        job = {"image": "good", "volumes": ["data:/data"], "deploy": {"mode": "replicated-job"}}
        app = {"image": "good", "depends_on": {"migrate": {"condition": "service_completed_successfully"}}}
        services = {"app": app, "migrate": job | {"environment": {"VERSION": version}}}
        volumes = {"data": {"x-copies": {"count": 1}}}
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": services, "volumes": volumes}))
        return terminal.exit_code(f"swarmctl stack deploy -c {tmp_path}/compose.yaml shop")

    with opened(StackWorld(1, nodes=3)) as terminal:
        world = terminal.world
        for node_id in ("n2", "n3"):
            report(world, node_id, "shop_data")
        for version in (1, 2):
            assert deploy(version) == 7
            said = capsys.readouterr().err
            assert "choose its contents" in said and "Nothing was undone" in said
        terminal.enter("swarmctl volume promote --own --node n2 shop_data")
        world.run(120)
        assert has_served(world.releases[-1])


@pytest.mark.slow
@pytest.mark.parametrize("is_there", [False, True])
def test_the_advice_for_the_node_of_a_path_ends_with_a_task_on_that_node(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], is_there: bool
) -> None:
    def deploy(**more: object) -> str:
        db = {"image": "good", "volumes": [f"{PATH}:/data"], **more}
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"db": db}}))
        terminal.enter(f"swarmctl stack deploy -c {tmp_path}/compose.yaml shop")
        return " ".join(capsys.readouterr().err.split())

    with opened(StackWorld(1, nodes=3)) as terminal:
        world = terminal.world
        deploy()
        db = world.snapshot.services.by_name("shop_db").id
        write(world, db)
        node_id = next(each for each in world.snapshot.nodes.ids() if (each == places(world, db)[1]) == is_there)
        pinned = {"x-path-constraints": {"/srv": [f"node.id=={node_id}"]}}
        said = Advice(terminal, deploy(**pinned))
        said.enter("--constraint-add")
        world.run(30)
        if not is_there:
            assert found(terminal, WAITS)
            said.enter("volume promote")
        assert "ignored" not in deploy(**pinned)
        assert places(world, db) == {1: node_id}


def test_a_slot_is_not_moved_away_from_its_directory(terminal: CommandLine) -> None:
    world = terminal.world
    db, before = database(world, "directory")
    assert terminal.exit_code(f"swarmctl service move --detach db {max(set(world.agents) - {before[1]})}") == 10
    world.run(60)
    assert places(world, db) == before

"""Members are replaced on hosts that keep their files, and that return with them."""

from collections.abc import Iterator

import pytest
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1.types_pb2 import AVAILABILITY_PAUSE, MOUNT_TYPE_VOLUME

from orchestrator.core.volumes.node_data import data_existing_only_on
from tests.support.simulations.advice.cases import Advice, found, lose, opened
from tests.support.simulations.advice.command_line import CommandLine
from tests.support.simulations.control_plane.world import service_spec
from tests.support.simulations.volumes.hosts import Host
from tests.support.simulations.volumes.world import VolumeWorld


class NewHost(Host):
    """It has the newest version, and compares the copy for a move at once."""

    def describe(self, description, node_id, declared, used) -> None:
        super().describe(description, node_id, declared, used)
        description.feature_level = SUPPORTED
        targets = {volume.spec.name: volume.home.next_node_id for volume in declared if volume.home.node_id == node_id}
        for held in description.volumes:
            held.compared_with = targets.get(held.name, "")


class Members(VolumeWorld):
    """Three members on three hosts. Nothing declares their volumes."""

    def __init__(self) -> None:
        self.volume_of: dict[str, str] = {}  # by task
        super().__init__(1, {f"data-{slot}": set() for slot in (1, 2, 3)}, nodes=3)

    def report_all(self) -> None:
        for node_id, host in self.hosts.items():
            if not isinstance(host, NewHost):
                self.hosts[node_id] = NewHost(node_id, self.rng)
        super().report_all()

    def deploy(self, first: str = "") -> None:
        spec = service_spec(3)
        spec.labels["swarm.quorum"] = "db"
        spec.update.monitor.FromSeconds(1)
        spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source="data-{{.Task.Slot}}", target="/data")
        self.create_service("db", spec)

    def mounted(self, *task_ids: str) -> list[str]:
        self.volume_of.update({task.id: f"data-{task.slot}" for task in self.snapshot.tasks})
        return [self.volume_of[each] for each in task_ids]

    def places(self) -> dict[str, str]:
        """The node of each healthy member, by its volume."""
        return {f"data-{task.slot}": task.node_id for task in self.serving(self.db.id)}

    def volume_on(self, node_id: str) -> str:
        return next(name for name, place in self.places().items() if place == node_id)


@pytest.fixture
def terminal() -> Iterator[CommandLine]:
    with opened(Members()) as terminal:
        yield terminal


def replace_member(terminal: CommandLine, name: str, target: str) -> None:
    """Its host dies, the user follows the advice, and then the host returns."""
    world = terminal.world
    host = world.places()[name]
    old = world.files(host, name)
    lose(world, host)
    (advice,) = {each.advice for each in terminal.findings() if "promote --empty" in each.advice}
    assert "--constraint" not in advice
    world.give_up(name)
    Advice(terminal, advice).enter("promote --empty", promote=f"promote --node {target} --force")
    world.run(30)
    world.heal(host)
    world.run(30)
    assert len(world.places()) == 3 and world.places()[name] == target
    assert old and old.isdisjoint(world.files(target, name))


@pytest.mark.slow
def test_a_member_is_replaced_twice(terminal: CommandLine) -> None:
    name = terminal.world.volume_on("n3")
    replace_member(terminal, name, "n2")
    (stale,) = found(terminal, "volume:other-contents")
    assert stale.advice.endswith(f"swarmctl volume rm --node n3 {name}")

    terminal.enter(f"swarmctl service move --detach db.{terminal.world.volume_on('n1')[-1]} n3")
    other = next(each for each, place in terminal.world.places().items() if place == "n2" and each != name)
    terminal.enter(f"swarmctl service move --detach db.{other[-1]} n1")
    terminal.world.run(90)
    replace_member(terminal, name, "n3")  # n3 still has its first files


def test_rebalancing_uses_the_returned_host_without_its_old_files(terminal: CommandLine) -> None:
    world, name = terminal.world, terminal.world.volume_on("n3")
    old = world.files("n3", name)
    replace_member(terminal, name, "n2")

    (gathered,) = found(terminal, "service:majority-on-one-host")
    Advice(terminal, gathered.advice).enter("rebalance", rebalance="rebalance --detach")
    world.run(60)
    assert sorted(world.places().values()) == ["n1", "n2", "n3"]

    terminal.enter(f"swarmctl service move --detach db.{name[-1]} n3")
    world.run(30)
    assert world.places()[name] == "n3" and old.isdisjoint(world.files("n3", name))


def test_the_old_task_stops_if_its_host_returns_at_once(terminal: CommandLine) -> None:
    world, name = terminal.world, terminal.world.volume_on("n3")
    world.cut("n3")
    world.run(30)
    world.give_up(name)
    terminal.enter(f"swarmctl volume promote --empty --node n1 {name}")
    world.heal("n3")
    world.run(60)
    assert world.places()[name] == "n1" and not world.agents["n3"].running


@pytest.mark.slow
def test_a_member_that_was_given_up_starts_on_a_host_that_joins_later(terminal: CommandLine) -> None:
    world, name = terminal.world, terminal.world.volume_on("n3")
    terminal.enter("swarmctl service update --replicas-max-per-node 1 db")
    lose(world, "n3").give_up(name)
    terminal.enter(f"swarmctl volume promote --empty {name}")
    world.run(60)
    assert len(world.agents["n1"].running) == len(world.agents["n2"].running) == 1
    assert not data_existing_only_on(world.snapshot, world.snapshot.nodes["n3"]), (
        "nothing keeps the user from replacing the lost host"
    )

    new = world.add_node(4)
    world.hosts[new] = NewHost(new, world.rng)
    world.run(90)
    assert world.places()[name] == new


def test_an_update_reaches_the_lost_member_before_it_starts_empty(terminal: CommandLine) -> None:
    """The steps of the etcd example."""
    world, name = terminal.world, terminal.world.volume_on("n3")
    lose(world, "n3").give_up(name)
    terminal.enter("swarmctl service update --detach --env-add STATE=existing db")
    terminal.enter(f"swarmctl volume promote --empty --node n1 {name}")
    world.run(90)
    started = [task for task in world.snapshot.tasks.on_node("n1") if world.mounted(task.id) == [name]]
    assert [task.revision_id for task in started] == [world.db.revision_id]
    assert [task.revision_id for task in world.serving(world.db.id)] == [world.db.revision_id] * 3


@pytest.mark.slow
def test_files_that_were_given_up_hold_no_member(terminal: CommandLine) -> None:
    world, name = terminal.world, terminal.world.volume_on("n3")
    lose(world, "n3").give_up(name)
    terminal.enter("swarmctl service update --detach --constraint-add node.hostname!=n3 db")
    terminal.enter(f"swarmctl volume promote --empty {name}")
    world.run(90)
    world.heal("n3")
    terminal.enter("swarmctl service update --detach --constraint-rm node.hostname!=n3 db")
    world.run(90)

    host = world.places()[name]
    world.set_availability("n3", AVAILABILITY_PAUSE)
    lose(world, host)
    for each in world.names:
        world.give_up(each)
    terminal.enter(f"swarmctl volume promote --empty --force {name}")
    world.run(60)
    assert world.places()[name] not in (host, "n3")


@pytest.mark.slow
def test_the_constraint_that_keeps_members_together_is_named(terminal: CommandLine) -> None:
    world, name = terminal.world, terminal.world.volume_on("n3")
    lose(world, "n3").give_up(name)
    terminal.enter("swarmctl service update --detach --constraint-add node.hostname!=n3 db")
    terminal.enter(f"swarmctl volume promote --empty {name}")
    world.run(90)
    world.heal("n3")
    world.run(30)

    (gathered,) = found(terminal, "service:majority-on-one-host")
    Advice(terminal, gathered.advice).enter("--constraint-rm")
    world.run(90)
    Advice(terminal, gathered.advice).enter("rebalance", rebalance="rebalance --detach")
    world.run(90)
    assert sorted(world.places().values()) == ["n1", "n2", "n3"]

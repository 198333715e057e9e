"""Services that avoid each other."""

import random
from collections.abc import Sequence
from typing import Any

import pytest
from swarm.specs.services import changed_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1.store_pb2 import CommandResult
from swarm.v1.types_pb2 import AVAILABILITY_ACTIVE, AVAILABILITY_DRAIN, UPDATE_STATE_COMPLETED

from orchestrator.core.controllers.rebalancing import plan_moves
from orchestrator.core.store import Change
from orchestrator.core.store.states import is_live
from orchestrator.wording.objects import problem_of
from tests.support.simulations.control_plane.pods import PodWorld, pod
from tests.support.simulations.control_plane.world import World, service_spec

ORDERS = ("stop-first", "start-first")


class Apart(World):
    """Checks after each entry that no container runs beside one that it must avoid."""

    def commit(self, author: str, changes: Sequence[Change]) -> CommandResult:
        result, snapshot = super().commit(author, changes), self.snapshot
        for agent in self.agents.values():
            tasks = [snapshot.tasks[id_] for id_ in agent.running if id_ in snapshot.tasks]
            rules = (each for task in tasks for each in snapshot.revisions[task.revision_id].spec.task.placement.avoid)
            assert not {each.service for each in rules if not each.preferred} & {task.service_name for task in tasks}
        return result

    def create(self, name: str, replicas: int, **given: Any) -> str:
        id_ = self.create_service(name, changed_spec(service_spec(replicas), flags(given), SettingContext()))
        self.settle()
        return id_

    def change(self, id_: str, **given: Any) -> None:
        self.update_service(id_, lambda spec: spec.CopyFrom(changed_spec(spec, flags(given), SettingContext())))

    def nodes(self, id_: str) -> list[str]:
        return sorted(task.node_id for task in self.serving(id_))

    def problems(self, id_: str) -> list[str]:
        return [problem_of(task) for task in self.tasks(id_) if is_live(task) and problem_of(task)]

    def is_updated(self, id_: str) -> bool:
        service = self.snapshot.services[id_]
        revisions = [task.revision_id for task in self.serving(id_)]
        is_complete = service.update_status.state == UPDATE_STATE_COMPLETED
        return is_complete and revisions == [service.revision_id] * service.spec.mode.replicated.replicas


def flags(given: dict[str, Any]) -> dict[str, Any]:
    return {name.replace("_", "-"): value for name, value in given.items()}


def on(node: str) -> list[str]:
    return [f"node.hostname=={node}"]


@pytest.mark.slow
def test_a_rule_binds_both_services_and_says_so() -> None:
    world = Apart(1, nodes=2)
    web = world.create("web", 2, avoid=["db"])
    db = world.create("db", 1)
    assert world.problems(db) == ["no suitable node: 2 nodes run a service that must stay apart from it (web)"]
    world.scale(web, 1)
    world.settle()
    world.scale(web, 3)
    world.settle()
    assert len(set(world.nodes(web))) == 1 and len(world.nodes(db)) == 1
    assert not plan_moves(world.snapshot, world.snapshot.services, world.now).begin
    before = world.nodes(web)
    world.set_availability(before[0], AVAILABILITY_DRAIN)
    world.settle()
    assert (
        world.nodes(web) == before and world.problems(web) and all("(db)" in problem for problem in world.problems(web))
    )
    world.change(web, avoid_rm=["db"])
    world.settle()
    assert world.nodes(web) == world.nodes(db) * 3


@pytest.mark.slow
@pytest.mark.parametrize("small", [0.0, 1.0])
def test_a_preference_binds_both_services_while_another_node_is_suitable(small: float) -> None:
    world = Apart(1, nodes=2, small=small)
    web = world.create("web", 1, avoid=["db=preferred"])
    other, db = world.create("other", 2), world.create("db", 2)
    assert (world.nodes(web), world.nodes(other), world.nodes(db)) == (["n1"], ["n1", "n2"], ["n2", "n2"])
    world.scale(web, 2)
    world.settle()
    assert world.nodes(web) == ["n1", "n1"]
    assert not plan_moves(world.snapshot, world.snapshot.services, world.now).begin
    world.set_availability("n1", AVAILABILITY_DRAIN)
    world.settle()
    assert world.nodes(web) == ["n2", "n2"]


@pytest.mark.slow
@pytest.mark.parametrize("order", ORDERS)
def test_an_update_without_a_node_keeps_the_old_tasks_and_lets_the_other_service_update(order: str) -> None:
    world = Apart(1, nodes=2)
    web, db = world.create("web", 2, update_order=order), world.create("db", 2, update_order=order)
    before = world.serving(web)
    world.change(web, avoid_add=["db"])
    world.change(db, image="better")
    world.settle()
    assert world.serving(web) == before and world.is_updated(db) and "(db)" in world.problems(web)[0]
    world.change(db, constraint_add=on("n1"))
    world.settle()
    assert world.is_updated(web) and world.nodes(web) == ["n2", "n2"]


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("replicas", [1, 3])
def test_two_services_swap_their_nodes(order: str, replicas: int) -> None:
    world = Apart(1, nodes=2)
    web = world.create("web", replicas, avoid=["db"], constraint=on("n1"), update_order=order)
    db = world.create("db", 2, constraint=on("n2"), update_order=order)
    world.change(web, constraint_rm=on("n1"), constraint_add=on("n2"))
    world.change(db, constraint_rm=on("n2"), constraint_add=on("n1"))
    world.settle()
    assert world.is_updated(web) and world.is_updated(db)
    assert (set(world.nodes(web)), set(world.nodes(db))) == ({"n2"}, {"n1"})


def test_no_task_stops_for_an_update_that_cannot_finish_anyway() -> None:
    world = Apart(1, nodes=2)
    web, db = world.create("web", 1, avoid=["db"], constraint=on("n1")), world.create("db", 1, constraint=on("n2"))
    before = world.containers()
    world.change(web, constraint_rm=on("n1"), constraint_add=on("n2"))
    world.change(db, constraint_rm=on("n2"), constraint_add=on("n1"), reserve_memory="100g")
    world.settle()
    assert world.containers() == before


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("nodes", [2, 3])
def test_two_services_on_the_same_nodes_get_the_rule_at_once(order: str, nodes: int) -> None:
    world = Apart(1, nodes=nodes)
    web, db = world.create("web", nodes, update_order=order), world.create("db", nodes, update_order=order)
    world.change(web, avoid_add=["db"])
    world.change(db, avoid_add=["web"])
    world.settle()
    assert world.is_updated(web) and world.is_updated(db)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_the_rule_holds_through_updates_drains_and_new_leaders(seed: int) -> None:
    rng, world = random.Random(seed), Apart(seed, nodes=4, small=seed % 2)
    ids = [
        world.create("a", 1, avoid=["b", "c=preferred"], update_order=rng.choice(ORDERS)),
        world.create("b", 2, update_order=rng.choice(ORDERS)),
        world.create("c", 2, avoid=["b=preferred"]),
    ]
    for number in range(20):
        action = rng.randrange(4)
        if action == 0:
            world.change(rng.choice(ids), image=f"v{number}")
        elif action == 1:
            world.scale(rng.choice(ids), rng.randint(1, 3))
        elif action == 2:
            world.set_availability(f"n{rng.randint(1, 4)}", rng.choice([AVAILABILITY_ACTIVE, AVAILABILITY_DRAIN]))
        else:
            world.new_leader()
        world.run(rng.uniform(0, 10))
    for number in range(5, 11):
        world.add_node(number)
    for id_ in ids:
        world.change(id_, image="last")
    world.settle()
    assert all(map(world.is_updated, ids))


def test_a_global_service_that_is_kept_off_a_node_still_updates_on_the_others() -> None:
    world = Apart(1, nodes=3)
    world.create("web", 1, avoid=["agent"])
    spec = service_spec(0)
    getattr(spec.mode, "global").SetInParent()
    agent = world.create_service("agent", spec)
    world.settle()
    world.change(agent, image="better")
    world.settle()
    assert [task.revision_id for task in world.serving(agent)] == [world.snapshot.services[agent].revision_id] * 2
    assert "(web)" in world.problems(agent)[0]


def test_the_sidecar_of_a_pod_waits_instead_of_breaking_a_rule() -> None:
    world, spec = PodWorld(1, nodes=1), service_spec(1)
    spec.task.placement.avoid.add(service="shop_proxy")
    world.create_service("db", spec)
    world.settle()
    world.deploy(pod("1", "1", replicas=1))
    world.run(20)
    (task,) = [task for task in world.snapshot.tasks if task.service_name == "shop_proxy" and is_live(task)]
    assert "must stay apart from it (db)" in problem_of(task)

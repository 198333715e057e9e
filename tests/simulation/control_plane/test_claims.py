"""A slot keeps its room between two tasks, although an older task waits for the same room."""

from collections.abc import Callable

import pytest
from swarm.basics.names import STACK_LABEL
from swarm.specs.services import new_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.update_status import has_completed_automatic_rollback
from orchestrator.core.store import Update, copy_of
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.stacks import OWN, StackWorld
from tests.support.simulations.control_plane.world import World

MEMORY = {"reserve-memory": "3G"}
NEEDS = {
    "memory": MEMORY,
    "CPUs": {"reserve-cpu": "3"},
    "host port": {"publish": ["published=81,target=80,mode=host"]},
    "device": {"generic-resource": ["fpga=1"]},
}


class FullNode(World):
    """The only node has room for `shop` or for `report`. `shop` runs."""

    def __init__(self, needs: dict, flags: dict | None = None, sidecar: dict | None = None) -> None:
        super().__init__(1, nodes=1)
        node = copy_of(self.snapshot.nodes["n1"])
        node.description.resources.generic.add(kind="fpga", count=1)
        self.commit("dispatcher", [Update(node)])
        self.shop = self.create("shop", {**needs, **(flags or {})})
        self.sidecar = self.create("agent", {"network": ["container:shop"], **sidecar}) if sidecar else ""
        self.run(10)
        self.report_id = self.create("report", needs)
        self.run(10)
        assert self.holders() == ["shop"]

    def create(self, name: str, flags: dict) -> str:
        return self.create_service(
            name, new_spec("good", (), {"label": [f"{STACK_LABEL}=a"], **flags}, SettingContext())
        )

    def holders(self) -> list[str]:
        return [task.service_name for id_ in (self.shop, self.report_id) for task in self.serving(id_)]

    def crash_task(self, service_id: str = "") -> None:
        [task] = self.serving(service_id or self.shop)
        self.container_ends(self.agents[task.node_id], task.id)


@pytest.mark.parametrize("delay", ["0s", "20s"])
@pytest.mark.parametrize("need", NEEDS)
def test_a_crashed_task_restarts_in_its_room(need: str, delay: str) -> None:
    world = FullNode(NEEDS[need], {"restart-delay": delay})
    world.crash_task()
    world.run(5)
    world.new_leader()
    world.run(30)
    assert world.holders() == ["shop"]


@pytest.mark.parametrize("flags", [{}, {"restart-condition": "none"}, {"mode": "global"}, {"mount": ["src=a,dst=/a"]}])
def test_a_rollback_finds_the_room_of_the_failed_task(flags: dict) -> None:
    world = FullNode(MEMORY, {"update-failure-action": "rollback", "domain": ["shop.test,port=80"], **flags})
    world.update_service(world.shop, lambda spec: setattr(spec.task.container, "image", "crashing"))
    world.run(60)
    assert has_completed_automatic_rollback(world.snapshot.services[world.shop]) and world.holders() == ["shop"]


def _need_less(spec: types.ServiceSpec) -> None:
    reservations = spec.task.reservations
    reservations.memory_bytes //= 4
    reservations.nano_cpus //= 4
    del reservations.generic[:], spec.ports[:]


@pytest.mark.slow
@pytest.mark.parametrize("need", ["memory", "CPUs", "device"])  # only the rollback of a stack restores ports
def test_a_rollback_finds_the_room_that_its_update_gave_up(need: str) -> None:
    def change(spec: types.ServiceSpec) -> None:
        _need_less(spec)
        spec.task.container.image = "crashing"

    world = FullNode(NEEDS[need], {"update-failure-action": "rollback", "update-order": "stop-first"})
    world.update_service(world.shop, change)
    world.run(60)
    assert has_completed_automatic_rollback(world.snapshot.services[world.shop]) and world.holders() == ["shop"]


@pytest.mark.slow
@pytest.mark.parametrize("need", NEEDS)
def test_the_room_that_an_update_gave_up_is_free_when_it_has_ended(need: str) -> None:
    world = FullNode(NEEDS[need], {"update-monitor": "20s", "update-order": "stop-first"})
    world.update_service(world.shop, _need_less)
    world.run(15)
    world.new_leader()
    assert world.holders() == ["shop"]
    world.run(30)
    assert world.holders() == ["shop", "report"]


def _in_shop(name: str, image: str, flags: dict) -> types.ServiceSpec:
    spec = new_spec(image, (), flags, SettingContext())
    spec.name = f"shop_{name}"
    spec.labels.update(OWN)
    return spec


@pytest.mark.slow
@pytest.mark.parametrize("failing", ["web", "worker"])
@pytest.mark.parametrize("need", ["memory", "host port"])
def test_the_rollback_of_a_stack_finds_the_room_that_its_release_gave_up(need: str, failing: str) -> None:
    world = StackWorld(1, nodes=1)
    world.deploy(Stack("shop", services=[_in_shop("web", "good", NEEDS[need]), _in_shop("worker", "good", {})]))
    world.finish()
    report = world.create_service("report", new_spec("good", (), NEEDS[need], SettingContext()))
    world.run(10)
    specs = [_in_shop(name, "crashing" if name == failing else "good", {}) for name in ("web", "worker")]
    world.deploy(Stack("shop", services=specs))
    world.finish()
    world.run(10)
    assert world.task_ids("web") and not world.serving(report)


@pytest.mark.slow
def test_a_release_may_hand_a_host_port_to_a_new_service_at_once() -> None:
    world = StackWorld(1, nodes=1)
    world.deploy(Stack("shop", services=[_in_shop("web", "good", NEEDS["host port"])]))
    world.finish()
    web = _in_shop("web", "better", {"update-monitor": "1h", "update-order": "stop-first"})
    world.deploy(Stack("shop", services=[web, _in_shop("proxy", "good", NEEDS["host port"])]))
    world.run(20)
    assert world.task_ids("proxy")


def test_an_update_may_use_the_room_that_it_gave_up() -> None:
    def change(spec: types.ServiceSpec) -> None:
        spec.task.reservations.memory_bytes //= 2
        spec.mode.replicated.replicas = 2

    world = FullNode(MEMORY)
    world.update_service(world.shop, change)
    world.run(90)
    assert world.snapshot.services[world.shop].update_status.state == types.UPDATE_STATE_COMPLETED
    assert world.holders() == ["shop", "shop"]


def test_updates_that_both_give_up_room_do_not_wait_for_each_other() -> None:
    slow = {"update-monitor": "1h", "update-order": "stop-first", "update-parallelism": "0"}
    world = FullNode(MEMORY, slow)
    other = world.create("other", {**NEEDS["CPUs"], **slow})
    world.run(10)
    for id_ in (world.shop, other):
        world.update_service(id_, _need_less)
    world.run(20)
    world.update_service(other, lambda spec: setattr(spec.task.reservations, "memory_bytes", 2 << 30))
    world.run(20)
    assert [task.revision_id for task in world.serving(other)] == [world.snapshot.services[other].revision_id]


@pytest.mark.slow
def test_the_room_that_a_release_gave_up_is_free_when_it_has_served() -> None:
    world = StackWorld(1, nodes=1)
    world.deploy(Stack("shop", services=[_in_shop("web", "good", MEMORY)]))
    world.finish()
    report = world.create_service("report", new_spec("good", (), MEMORY, SettingContext()))
    world.deploy(Stack("shop", services=[_in_shop("web", "good", {})]))
    world.finish()
    world.run(3)
    assert world.serving(report)


def test_a_task_returns_to_its_room_after_a_reboot() -> None:
    world = FullNode(MEMORY)
    world.crash("n1")
    world.run(120)
    world.heal("n1")
    world.run(60)
    assert world.holders() == ["shop"]


@pytest.mark.parametrize("delay", ["0s", "20s"])
def test_a_pod_keeps_the_room_of_its_sidecar_too(delay: str) -> None:
    world = FullNode({"reserve-memory": "1500M"}, {"restart-delay": delay}, {"reserve-memory": "2G"})
    world.crash_task()
    world.run(60)
    assert world.holders() == ["shop"] and world.serving(world.sidecar)


def test_a_restart_takes_no_room_of_another_slot_that_restarts() -> None:
    world = FullNode(MEMORY, {"constraint": ["node.id==n1"]})
    world.add_node(2)
    world.run(10)
    for _ in range(3):  # the failures make `report` avoid its own node
        world.crash_task(world.report_id)
        world.crash_task()
        world.run(20)
        assert world.holders() == ["shop", "report"]


def _change(change: Callable[[types.ServiceSpec], None]) -> Callable[[FullNode], None]:
    return lambda world: world.update_service(world.shop, change)


ENDS: dict[str, Callable[[FullNode], None]] = {
    "scaled down": lambda world: world.scale(world.shop, 0),
    "stopped": lambda world: world.set_stopped(world.shop, True),
    "removed": lambda world: world.remove_service(world.shop),
    "excluded": _change(lambda spec: spec.task.placement.constraints.append("node.id!=n1")),
    "too large": _change(lambda spec: setattr(spec.task.reservations, "memory_bytes", 1 << 40)),
}


@pytest.mark.parametrize("end", ENDS)
def test_the_claim_ends_if_the_slot_cannot_return(end: str) -> None:
    world = FullNode(MEMORY, {"restart-delay": "1h"})
    world.crash_task()
    world.run(10)
    assert not world.holders()
    ENDS[end](world)
    world.run(30)
    assert world.holders() == ["report"]


def test_a_task_that_is_not_restarted_claims_nothing() -> None:
    world = FullNode(MEMORY, {"restart-condition": "none"})
    world.crash_task()
    world.run(10)
    assert world.holders() == ["report"]


def test_a_job_claims_its_room_only_during_its_run() -> None:
    world = FullNode(MEMORY)
    world.job_seconds = (100.0, 100.0)
    job = world.create(
        "job", {"mode": "replicated-job", "restart-delay": "1h", "job-timeout": "60s", **NEEDS["device"]}
    )
    world.run(10)
    waiting = world.create("waiting", NEEDS["device"])
    world.crash_task(job)
    world.run(10)
    assert not world.serving(waiting)
    world.run(60)
    assert world.serving(waiting)


@pytest.mark.slow
def test_claims_that_no_successor_can_use_do_not_block_each_other() -> None:
    world = FullNode({"reserve-memory": "1500M"}, {"restart-delay": "1h"}, {"reserve-memory": "2G"})
    world.remove_service(world.sidecar)
    world.run(30)
    assert world.holders() == ["shop", "report"]
    world.update_service(world.report_id, lambda spec: setattr(spec.task.restart.delay, "seconds", 3600))
    world.run(60)
    for id_ in (world.shop, world.report_id):
        world.crash_task(id_)
    world.run(5)
    for id_ in (world.shop, world.report_id):
        world.update_service(id_, lambda spec: setattr(spec.task.reservations, "memory_bytes", 3 << 30))
    world.run(30)
    assert len(world.holders()) == 1

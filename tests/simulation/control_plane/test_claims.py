"""A slot keeps its room between two tasks, although an older task waits for the same room."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from swarm.basics.names import STACK_LABEL
from swarm.specs.services import new_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.update_status import was_rolled_back
from orchestrator.core.store import Update, copy_of
from tests.simulation.control_plane.world import World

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
    assert was_rolled_back(world.snapshot.services[world.shop]) and world.holders() == ["shop"]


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

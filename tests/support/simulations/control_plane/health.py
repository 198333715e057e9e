"""What a simulated swarm shows of its health, and histories of crash loops."""

import time
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.api.overview import status_of
from orchestrator.core.identity.authority import RootAuthority
from orchestrator.core.store import Create, Store, Update, copy_of
from orchestrator.prometheus.counters import TaskCounters
from orchestrator.prometheus.metrics import manager_page
from tests.simulation.control_plane.test_status import LEADING
from tests.support.consensus import LocalConsensus
from tests.support.simulations.control_plane.world import Agent, World, service_spec

TEAM = "shop"
CRASHING_FOR, RECOVERING_FOR = 900, 480  # seconds


class Loop(NamedTuple):
    """A service whose tasks exit after one of these numbers of seconds."""

    lives: tuple[float, ...]
    replicas: int = 1
    exits_with_0: bool = False


LOOPS = {
    **{f"shop-{period}": Loop((period,)) for period in (8, 20, 40, 90)},
    "shop-uneven": Loop((30, 50, 70, 80)),
    "shop-three": Loop((80, 100), replicas=3),
    "shop-exits": Loop((8,), exits_with_0=True),
}


def findings_of(world: World) -> list[Finding]:
    return list(status_of(world.snapshot, LEADING, world.now).findings)


def metrics_of(world: World) -> bytes:
    if not world.snapshot.cluster.ca.certificate_pem:
        cluster = copy_of(world.snapshot.cluster)
        cluster.ca.certificate_pem = _certificate()
        world.commit("api", [Update(cluster)])
    return manager_page(
        world.snapshot, LocalConsensus(Store()), 0, TaskCounters(), findings_of(world), with_reasons=True
    )


@cache
def _certificate() -> bytes:
    return RootAuthority.create("c", time.time()).certificate_pem


class Crashing(World):
    """Has a service for each of LOOPS."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, nodes=3)
        self.is_broken = False
        self.commit("api", [Create(Team(id="t", spec=TeamSpec(name=TEAM)))])
        for name, loop in LOOPS.items():
            self.create_service(name, service_spec(loop.replicas))

    def history(self, step: float) -> Iterator[None]:
        """The services work, then crash, and then work again without a change. Stops after each `step` seconds."""
        self.run(3000)
        for self.is_broken, seconds in ((False, 60), (True, CRASHING_FOR), (False, RECOVERING_FOR)):
            for agent in self.agents.values():
                for task_id in sorted(agent.running):
                    self._exit_later(agent, self.snapshot.tasks[task_id])
            for _ in range(int(seconds / step)):
                self.run(step)
                yield

    def _advance(self, agent: Agent, task: types.Task, following: types.TaskState.ValueType) -> None:
        super()._advance(agent, task, following)
        if following == types.TASK_STATE_RUNNING:
            self._exit_later(agent, task)

    def _exit_later(self, agent: Agent, task: types.Task) -> None:
        loop = LOOPS[task.service_name]
        ends = (types.TASK_STATE_COMPLETE, "") if loop.exits_with_0 else (types.TASK_STATE_FAILED, "exit code 1")
        if self.is_broken:
            self.after(self.rng.choice(loop.lives), lambda: self.is_broken and self._end(agent, task.id, *ends))

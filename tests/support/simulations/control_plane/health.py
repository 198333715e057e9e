"""What a simulated swarm shows of its health, and histories of crash loops."""

import time
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.api.overview import status_of
from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.identity.authority import RootAuthority
from orchestrator.core.store import Create, Store, Update, copy_of
from orchestrator.features.findings import Observed, all_findings
from orchestrator.prometheus.counters import TaskCounters
from orchestrator.prometheus.metrics import manager_page
from tests.support.consensus import LocalConsensus
from tests.support.simulations.control_plane.reports import COMPLETED, CRASHED
from tests.support.simulations.control_plane.world import Agent, World, service_spec

TEAM = "shop"
CRASHING_FOR, RECOVERING_FOR = 900, 480  # seconds
PROXY = "n1"
LEADING = Observed(ConsensusStatus("leader", 1, "m", 1, 1, ()))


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
        ending = COMPLETED if loop.exits_with_0 else CRASHED
        if self.is_broken:
            self.after(self.rng.choice(loop.lives), lambda: self.is_broken and self._end(agent, task.id, ending))


class Site(World):
    """Also has slow image pulls."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, nodes=3)
        self.pulls_end_at = 0.0
        cluster = copy_of(self.snapshot.cluster)
        cluster.spec.proxy.constraints.append(f"node.id=={PROXY}")
        self.commit("api", [Update(cluster)])
        for number in range(4):
            self.create_service(f"s{number}", self._any_spec(number))

    def _any_spec(self, number: int) -> types.ServiceSpec:
        rng, spec = self.rng, service_spec(self.rng.randint(1, 2))
        if rng.random() < 0.5:
            spec.routes.add(domain=f"s{number}.test", port=80)
        else:
            spec.ports.add(target_port=80, published_port=8000 + number)
        if rng.random() < 0.3:
            getattr(spec.mode, "global").SetInParent()
        if rng.random() < 0.4:
            spec.task.placement.constraints.append(f"node.hostname==n{rng.randint(1, 3)}")
        if number and rng.random() < 0.3:
            spec.depends_on.add(service="s0")
        spec.task.restart.condition = rng.choice(types.RestartCondition.values())
        return spec

    def agent_step(self, agent, task_id: str) -> None:
        status = agent.tasks.get(task_id)
        if status is not None and status.state == types.TASK_STATE_PREPARING and self.now < self.pulls_end_at:
            self.after(1.0, lambda: self.agent_step(agent, task_id))
        else:
            super().agent_step(agent, task_id)

    def any_fault(self) -> None:
        rng = self.rng
        agent = self.agents[rng.choice(sorted(self.agents))]
        service = self.snapshot.services.by_name(f"s{rng.randrange(4)}")
        task_id = rng.choice(sorted(agent.running) or [""])
        match rng.randrange(8):
            case _ if not agent.reachable:
                self.heal(agent.node_id)
            case 0:
                rng.choice((self.cut, self.crash))(agent.node_id)
            case 1:
                self.set_availability(agent.node_id, rng.choice((types.AVAILABILITY_DRAIN, types.AVAILABILITY_ACTIVE)))
            case 2:
                self.pulls_end_at = self.now + 60
            case 3:
                image = rng.choice(("better", "bad", "crashing"))
                self.update_service(service.id, lambda spec: setattr(spec.task.container, "image", image))
            case 4:
                self.set_stopped(service.id, not service.stopped)
            case 5 if task_id:
                self.container_ends(agent, task_id)
            case 6 if task_id:
                self.job_completes(agent, self.snapshot.tasks[task_id])
            case _:
                self.new_leader()

    def is_reachable(self, service: types.Service) -> bool:
        hosts = [agent for agent in self.agents.values() if agent.reachable]
        answers = any(task.id in agent.running for task in self.tasks(service.id) for agent in hosts)
        return answers and (not service.spec.routes or self.agents[PROXY].reachable)

    def findings(self):
        return all_findings(self.snapshot, LEADING, self.now)

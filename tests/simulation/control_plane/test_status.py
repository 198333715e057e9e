"""After any fault: if a client cannot reach a service that should run, `status` has a problem that names it.

What a client reaches follows from the hosts' containers, not from the store.
"""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.store import Update, copy_of
from orchestrator.features.findings import Observed, all_findings
from tests.simulation.control_plane.test_seeds import SEEDS
from tests.support.simulations.control_plane.world import DOWN_AFTER, World, service_spec

PROXY = "n1"
LEADING = Observed(ConsensusStatus("leader", 1, "m", 1, 1, ()))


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


@pytest.mark.parametrize("seed", SEEDS)
def test_a_service_that_no_client_reaches_is_named(seed: int) -> None:
    site = Site(seed)
    site.run(120)
    assert all(map(site.is_reachable, site.snapshot.services)) and not site.findings()
    for _ in range(20):
        site.any_fault()
        site.run(DOWN_AFTER + site.rng.choice((0.1, 2.0, 15.0)))
        found = site.findings()
        for service in site.snapshot.services:
            about = [each for each in found if (each.type, each.name) == ("service", service.spec.name)]
            if service.stopped:
                assert "stopped" in {each.kind for each in about}
            elif not site.is_reachable(service):
                assert any(not each.note for each in about), (service.spec.name, about)

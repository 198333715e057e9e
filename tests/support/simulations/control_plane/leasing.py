"""A world whose agents need leases, with late messages, pauses, slow stops, and clocks that run too fast or too slowly.

Two containers of a singleton's slot never run at once. One exception: a host that slept as a whole needs `STOPPING` seconds
after it wakes. A container that is told to stop takes its whole grace period, if its spec names one.
"""

from collections import defaultdict
from dataclasses import dataclass, field

from swarm.basics.clock import seconds_of
from swarm.basics.names import SINGLETON_LABEL
from swarm.specs.scheduling.leases import STOPPING
from swarm.v1.types_pb2 import TASK_STATE_STARTING, ServiceSpec, Task, TaskState

from agent.tasks.events import Report
from agent.volumes.leases import renewed_expiry
from orchestrator.core.dispatcher.leader import leases
from orchestrator.core.store import Remove, kinds
from tests.support.simulations.control_plane.reports import LEASE_EXPIRED, STOPPED
from tests.support.simulations.control_plane.world import Agent, World


@dataclass
class Guard:
    """A host's clock and leases."""

    rate: float = 1.0  # how fast its clock runs
    until: dict[str, float] = field(default_factory=dict)  # by the id of a volume or task, and by its own clock
    paused_until: float = 0.0  # its agent does nothing
    asleep_until: float = -STOPPING  # nor do its guard and its containers


class LeasingWorld(World):
    """`counts_from_answer` and `clock_sleeps` plant defects in all agents."""

    def __init__(
        self,
        seed: int,
        *,
        nodes: int = 4,
        counts_from_answer: bool = False,
        clock_sleeps: bool = False,
        clock_error: float = 0.0,
    ) -> None:
        self.leader_rate = 1.0
        self.clock_error = clock_error
        self.counts_from_answer = counts_from_answer
        self.clock_sleeps = clock_sleeps
        self.slow_answers = 0.0  # the longest time that answers of managers may take
        self.started: dict[str, Task] = {}
        self.singletons: set[str] = set()  # the tasks whose service has had the label ever since their start
        self.stopping: set[str] = set()
        self.killed: set[str] = set()  # the tasks whose lease expired
        super().__init__(seed, nodes=nodes)
        self.hosts_ever: dict[str, Agent] = {}  # a host continues after its node was removed
        self.guards: dict[str, Guard] = {}
        self.guard(*self.agents)

    def guard(self, *node_ids: str) -> None:
        """Starts the guards and the heartbeats of new nodes."""
        self.hosts_ever |= {node_id: self.agents[node_id] for node_id in node_ids}
        self.guards |= {node_id: Guard(self._rate()) for node_id in node_ids}
        for node_id in node_ids:
            self.after(self.rng.random(), lambda node_id=node_id: self.beat(node_id))

    def _rate(self) -> float:
        """Two clocks differ by at most `CLOCK_ERROR`."""
        return 1 + self.rng.uniform(0, self.clock_error)

    def leader_clock(self) -> float:
        return self.now * self.leader_rate

    def elect(self) -> None:
        """Another manager leads, with another clock."""
        self.leader_rate = self._rate()
        self.new_leader()

    def pause(self, node_id: str, seconds: float, *, whole_host: bool) -> None:
        """The agent stands still, or its whole host. Afterwards it finds the answers that arrived, but no manager yet."""
        guard = self.guards[node_id]
        self.cut(node_id)
        guard.paused_until = self.now + seconds
        if whole_host:
            guard.asleep_until = guard.paused_until
            guard.until = {id_: at + seconds * guard.rate * self.clock_sleeps for id_, at in guard.until.items()}

    def heal(self, node_id: str) -> None:
        if self.now < self.guards[node_id].paused_until:
            self.after(1.0, lambda: self.heal(node_id))
        elif node_id in self.agents and not self.agents[node_id].reachable:
            super().heal(node_id)

    def force_out(self, node_id: str) -> None:
        """`node rm --force` of a node whose host keeps running."""
        self.agents.pop(node_id).reachable = False
        self.commit("api", [Remove(kinds.NODE, node_id)])

    # ---------------------------------------------------------------------------------------------------- containers

    def needs(self, task: Task) -> list[str]:
        """The ids of the leases that the task's container needs. A node that is reachable hears if one was withdrawn."""
        if self.hosts_ever[task.node_id].reachable and task.id in self.snapshot.tasks:
            task = self.snapshot.tasks[task.id]
            if task.id in self.started:
                self.started[task.id] = task
        return [task.id] if task.lease else []

    def is_awake(self, node_id: str) -> bool:
        return self.now > self.guards[node_id].asleep_until + STOPPING

    def _has_leases(self, task: Task) -> bool:
        guard = self.guards[task.node_id]
        return all(guard.until.get(id_, 0.0) > self.now * guard.rate for id_ in self.needs(task))

    def _advance(self, agent: Agent, task: Task, following: TaskState.ValueType) -> None:
        if following == TASK_STATE_STARTING:
            if self.now < self.guards[agent.node_id].paused_until or not self._has_leases(task):
                agent.busy.add(task.id)
                self.after(0.5, lambda: self.agent_step(agent, task.id))
                return
            self.started[task.id] = task
            if _has_singleton_label(self.snapshot.revisions[task.revision_id].spec):
                self.singletons.add(task.id)
            self.starts(task)
        super()._advance(agent, task, following)

    def starts(self, task: Task) -> None:
        self._check_singletons(task.id)

    def _check_singletons(self, *starting: str) -> None:
        """The user's label demands exclusion even if the managers gave the task no lease."""
        awake = (agent for agent in self.hosts_ever.values() if self.is_awake(agent.node_id))
        slots = defaultdict(list)
        for id_ in sorted({*starting, *(id_ for agent in awake for id_ in agent.running)}):
            task = self.started[id_]
            if (service := self.snapshot.services.get(task.service_id)) and not _has_singleton_label(service.spec):
                self.singletons.discard(id_)
            if task.lease or id_ in self.singletons:
                slots[task.service_name, task.slot or task.node_id].append(task.node_id)
        for (name, slot), nodes in slots.items():
            assert len(nodes) == 1, f"{name}.{slot} runs twice, on {nodes}"

    def _end(self, agent: Agent, task_id: str, ending: Report) -> None:
        revision = self.snapshot.revisions.get(self.started[task_id].revision_id) if task_id in agent.running else None
        grace = seconds_of(revision.spec.task.container.stop_grace_period) if revision is not None else 0.0
        if ending is not STOPPED or not grace:
            super()._end(agent, task_id, ending)
        elif task_id not in self.stopping:
            self.stopping.add(task_id)
            self.after(grace, lambda: self._exit(agent, task_id))

    def _exit(self, agent: Agent, task_id: str) -> None:
        if task_id in agent.running:
            super()._end(agent, task_id, STOPPED)

    # -------------------------------------------------------------------------------------------------------- leases

    def beat(self, node_id: str) -> None:
        """The agent's heartbeat, and what its guard does when a lease has expired."""
        agent, guard = self.hosts_ever[node_id], self.guards[node_id]
        self.after(1.0, lambda: self.beat(node_id))
        self._check_singletons()
        sent = self.now * guard.rate
        if agent.reachable:
            self.after(self.rng.uniform(0.0, 0.5), lambda: self._answer(node_id, sent))
        if not all(self._has_leases(self.started[id_]) for id_ in agent.running):
            self.after(self.rng.uniform(0.0, (STOPPING - 1) / guard.rate), lambda: self._kill_expired(agent))

    def _answer(self, node_id: str, sent: float) -> None:
        """The leader reads the newest state and answers. The answer may take long."""
        if ids := [
            *leases.volume_ids_to_lease(self.snapshot, node_id),
            *leases.task_ids_to_lease(self.snapshot, node_id),
        ]:
            self.after(self.rng.uniform(0.0, 0.5 + self.slow_answers), lambda: self._granted(node_id, ids, sent))

    def _granted(self, node_id: str, ids: list[str], sent: float) -> None:
        guard = self.guards[node_id]
        if self.now < guard.paused_until:
            self.after(1.0, lambda: self._granted(node_id, ids, sent))
            return
        since = self.now * guard.rate if self.counts_from_answer else sent
        guard.until |= {id_: renewed_expiry(guard.until.get(id_, 0.0), asked_at=since) for id_ in ids}

    def _kill_expired(self, agent: Agent) -> None:
        if self.now < self.guards[agent.node_id].asleep_until:
            return
        for task_id in sorted(agent.running):
            if not self._has_leases(self.started[task_id]):
                self.killed.add(task_id)
                self._end(agent, task_id, LEASE_EXPIRED)


def _has_singleton_label(spec: ServiceSpec) -> bool:
    return spec.labels.get(SINGLETON_LABEL) == "true"

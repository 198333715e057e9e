"""A world whose agents run pods as `agent.tasks.pods` does, and the invariants of pods."""

from collections.abc import Callable
from typing import Any

from swarm.specs.networking.networks import attachment_to, partner_of
from swarm.specs.scheduling.declarations import is_singleton
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import Service, Task, TaskStatus

from agent.tasks.events import Report
from agent.tasks.pods import sidecar_problem
from orchestrator.core.queries.pods import main_service_of, sidecars_of
from orchestrator.core.services.update_defaults import sidecar_forces_stop_first
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.core.store.states import is_serving, is_wanted
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.reports import HOST_RESTARTED, STOPPED
from tests.support.simulations.control_plane.rules import Rules
from tests.support.simulations.control_plane.stacks import OWN, StackWorld, version_of
from tests.support.simulations.control_plane.world import Agent, World

NAMES = ("web", "proxy", "agent")


def pod(*versions: str, replicas: int = 3, order: Any = 0, **images: str) -> Stack:
    """`web` and its sidecars, one service for each version. No replicas: global."""
    stack = Stack("shop", networks=[types.NetworkSpec(name="shop_default", labels=OWN)])
    for name, version in zip(NAMES, versions, strict=False):
        spec = types.ServiceSpec(name=f"shop_{name}", labels=OWN)
        spec.task.container.image, spec.task.container.env[:] = images.get(name, "good"), [f"VERSION={version}"]
        if replicas:
            spec.mode.replicated.replicas = replicas
        else:
            getattr(spec.mode, "global").SetInParent()
        if order:
            spec.update.order = spec.rollback.order = order
            spec.update.failure_action = types.FAILURE_ACTION_ROLLBACK
        if name == "web":
            spec.task.networks.add(network="shop_default")
            spec.ports.add(target_port=80, published_port=8080)
        else:
            spec.task.networks.append(attachment_to("container:shop_web"))
            spec.depends_on.add(service="shop_web")
        stack.services.append(spec)
    return stack


class PodRules(Rules):
    """The rules about slots apply to the main service. A sidecar has those of its pod."""

    def after_entry(self, world: World, author: str, before: Snapshot, after: Snapshot) -> None:
        super().after_entry(world, author, before, after)
        bound = [task for task in after.tasks if task.partner_id and is_wanted(task)]
        assert len({(task.service_id, task.partner_id) for task in bound}) == len(bound), "a pod has a sidecar twice"
        for task in bound:
            if (partner := after.tasks.get(task.partner_id)) is not None:
                assert (task.slot, task.node_id) == (partner.slot, partner.node_id), "a sidecar is not with its partner"

    def _task_moved(self, author: str, old: Task, new: Task) -> None:
        if new.partner_id and not old.partner_id:
            old = copy_of(old)
            old.slot = new.slot  # it was adopted
        super()._task_moved(author, old, new)

    def _keeps_serving(self, world: World, service: Service, before: Snapshot, after: Snapshot) -> None:
        if main_service_of(after, service.id) is None:
            super()._keeps_serving(world, service, before, after)
            return
        for task in filter(is_serving, before.tasks.of_service(service.id)):
            partner = before.tasks.get(task.partner_id)
            if partner is not None and is_serving(partner) and bool(task.lease) == is_singleton(service.spec):
                assert is_wanted(after.tasks[task.id]), "a pod that serves has lost a sidecar that works"

    def _was_replaced_in_order(self, world: World, service: Service, old: Task, new: Task) -> None:
        if not any(map(sidecar_forces_stop_first, sidecars_of(world.snapshot, service.id))):
            super()._was_replaced_in_order(world, service, old, new)

    def started(self, world: World, task: Task) -> None:
        service = world.snapshot.services.get(task.service_id) or Service()
        if service.spec.update.order and not task.partner_id:  # the default order changes when a sidecar leaves its pod
            super().started(world, task)


class PodWorld(StackWorld):
    def __init__(self, seed: int, **options: Any) -> None:
        self.joined: dict[str, str] = {}  # the partner of each sidecar that has started
        self.slow_images = {"slow": 20.0}  # → seconds until it is ready
        self._started_at: dict[str, float] = {}
        super().__init__(seed, **options)
        self.rules = PodRules()

    def pods(self) -> list[tuple[str, ...]]:
        """The versions of the containers of each pod that serves."""
        found = []
        for task in self.serving(self.service("web").id):
            if is_serving(task):
                own = [each for each in self.snapshot.tasks if is_serving(each) and self.joined.get(each.id) == task.id]
                own.sort(key=lambda each: NAMES.index(each.service_name.removeprefix("shop_")))
                found.append(tuple(version_of(self.snapshot.revisions[each.revision_id].spec) for each in (task, *own)))
        return found

    def _advance(self, agent: Agent, task: Task, following: types.TaskState.ValueType) -> None:
        if following == types.TASK_STATE_STARTING:
            self._started_at[task.id] = self.now
            is_blocked = not self._joins(agent, task)
        else:
            ready_at = self._started_at.get(task.id, 0.0) + self.slow_images.get(self.image_of(task), 0.0)
            is_unready = self.now < ready_at or bool(self._problem(agent, task))
            is_blocked = following == types.TASK_STATE_RUNNING and is_unready
        if is_blocked:
            self._schedule_step(agent, task.id)
        else:
            super()._advance(agent, task, following)

    def _joins(self, agent: Agent, task: Task) -> bool:
        """A loose sidecar takes any partner that lacks one."""
        if not (name := partner_of(self.snapshot.revisions[task.revision_id].spec.task)):
            return True
        running = [self.snapshot.tasks[id_] for id_ in sorted(agent.running)]
        taken = {self.joined.get(each.id) for each in running if each.service_id == task.service_id}
        free = (each.id for each in running if each.service_name == name and each.id not in taken)
        if (partner_id := task.partner_id or next(free, "")) not in agent.running:
            return False
        self.joined[task.id] = partner_id
        return True

    def _problem(self, agent: Agent, task: Task) -> str:
        known = (each for each in self.snapshot.tasks.on_node(agent.node_id) if each.id in agent.tasks)
        return sidecar_problem(task, ((each, agent.tasks[each.id]) for each in known if each.partner_id == task.id))

    def _end(self, agent: Agent, task_id: str, ending: Report) -> None:
        for sidecar in [id_ for id_ in sorted(agent.running) if self.joined.get(id_) == task_id]:
            self._end(agent, sidecar, HOST_RESTARTED if ending is HOST_RESTARTED else STOPPED)
        super()._end(agent, task_id, ending)

    def agent_sees(self, node_id: str, task_id: str) -> None:
        super().agent_sees(node_id, task_id)
        if (agent := self.agents.get(node_id)) is not None:
            self._review(agent, task_id)

    def report(self, agent: Agent, task_id: str, status: TaskStatus) -> None:
        status = copy_of_status(status)
        status.partner_id = self.joined.get(task_id, "")
        super().report(agent, task_id, status)
        self._review(agent, self.joined.get(task_id, ""))

    def _review(self, agent: Agent, task_id: str) -> None:
        task, status = self.snapshot.tasks.get(task_id), agent.tasks.get(task_id)
        if task is None or status is None or status.state != types.TASK_STATE_RUNNING:
            return
        problem = self._problem(agent, task)
        if bool(problem) != bool(status.message):
            status = agent.tasks[task_id] = copy_of_status(status)
            status.message = problem
            status.health = types.HEALTH_STATE_UNHEALTHY if problem else types.HEALTH_STATE_UNSPECIFIED
            status.cause = types.TASK_CAUSE_NOT_READY if problem else types.TASK_CAUSE_NONE
            self.report(agent, task_id, status)


def copy_of_status(status: TaskStatus) -> TaskStatus:
    return TaskStatus.FromString(status.SerializeToString())


def deployed(stack: Stack, seed: int = 1, **options: Any) -> PodWorld:
    world = PodWorld(seed, **options)
    release(world, stack)
    return world


def release(world: PodWorld, stack: Stack, state: Any = stacks.RELEASE_STATE_SERVED) -> stacks.Release:
    id_ = world.deploy(stack).id
    world.finish()
    found = next(each for each in world.releases if each.id == id_)
    assert found.state == state, found
    return found


def watch(world: PodWorld, look: Callable[[], Any]) -> list[Any]:
    """What `look` returns from now on, ten times a second."""
    seen = []

    def again() -> None:
        seen.append(look())
        world.after(0.1, again)

    again()
    return seen

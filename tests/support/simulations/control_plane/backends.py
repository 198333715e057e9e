"""A stack whose site calls two levels of backends over long-lived connections, and the leader's real judge.

`python -m tests.support.simulations.control_plane.backends FIRST COUNT` plays a good and a bad release with each seed.
"""

import math
import random
import sys
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from swarm.basics.errors import Unavailable
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.traffic_pb2 import Traffic, TrafficRequest

from orchestrator.core.store import Update, copy_of
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.leader import stop_leaders
from tests.support.simulations.control_plane.releases import STEP
from tests.support.simulations.control_plane.stacks import OWN, StackWorld
from tests.support.simulations.control_plane.world import Agent

CALLS = {"web": "orders", "orders": "pricing", "pricing": "db"}
PORTS = {"web": 80, "orders": 50051, "pricing": 50051, "db": 5432}
PROXY = "n1"  # never fails, so that the world need not model visitors who change their proxy
GRACE = 10.0  # seconds for which a stopping task keeps connections that are in use
DEAD_CONNECTION = 9.0  # seconds until a caller notices that the other host is gone
FAULTS = ("none", "lost host", "reboot", "cut", "earlier outage", "new leader", "drain")


@dataclass
class Shape:
    """What the seeds vary."""

    replicas: int = 3
    backend_replicas: int = 2
    requests: float = 5.0  # each second
    noise: float = 0.0  # the share of requests that always fail
    backoff: float = 1.0  # seconds that a caller may wait after it has found no server
    stops_first: bool = False  # the backends
    has_dependencies: bool = False
    has_migration: bool = False

    @classmethod
    def drawn(cls, rng: random.Random) -> Shape:
        return cls(
            rng.choice((1, 2, 3)),
            rng.choice((1, 2, 3)),
            rng.choice((2.0, 5.0, 40.0)),
            rng.choice((0.0, 0.0, 0.02)),
            rng.choice((1.0, 5.0, 20.0)),
            *(rng.random() < share for share in (0.3, 0.5, 0.4)),
        )


def system(shape: Shape, **images: str) -> Stack:
    """The image `broken` starts and listens, but fails each call."""
    stack = Stack("shop", networks=[types.NetworkSpec(name="shop_default", labels=OWN)])
    for name in (*PORTS, "worker", *(["migrate"] if shape.has_migration else [])):
        spec = types.ServiceSpec(name=f"shop_{name}", labels=OWN)
        spec.task.networks.add(network="shop_default")
        spec.task.container.image = images.get(name, "v1")
        spec.task.placement.constraints.append(f"node.id!={PROXY}")
        stack.services.append(spec)
        if name == "migrate":
            spec.mode.replicated_job.total_completions = 1
            continue
        spec.mode.replicated.replicas = {"web": shape.replicas, "db": 1, "worker": 1}.get(name, shape.backend_replicas)
        if callee := CALLS.get(name):
            spec.task.container.env.append(f"BACKEND=shop_{callee}:{PORTS[callee]}")
            if shape.has_dependencies:
                spec.depends_on.add(service=f"shop_{callee}", condition=types.DEPENDENCY_CONDITION_HEALTHY)
            if shape.has_migration:
                spec.depends_on.add(service="shop_migrate", condition=types.DEPENDENCY_CONDITION_COMPLETED)
        if name == "web":
            spec.routes.add(domain="shop.test", port=80)
        elif name in CALLS and shape.stops_first:
            spec.update.order = types.UPDATE_ORDER_STOP_FIRST
    return stack


@dataclass
class Connection:
    task_id: str = ""
    retry_at: float = 0.0
    silent_since: float = math.inf


class Proxy:
    """The channel to one node's agent, as far as the judge uses it."""

    def __init__(self, world: BackendWorld, node: types.Node) -> None:
        self._world, self._node_id = world, node.id

    def unary_unary(self, *_: Any, **__: Any) -> Callable[..., Any]:
        return self._get_traffic

    async def _get_traffic(self, request: TrafficRequest, **_: Any) -> Traffic:
        world, found = self._world, Traffic()
        if not world.agents[self._node_id].reachable:
            raise Unavailable("it does not answer")
        for at, task_id, revision_id, failed in reversed(world.visits if self._node_id == PROXY else ()):
            if at <= world.now - request.seconds:
                break
            site = found.services[world.service("web").id]
            parts = [site.routes["shop.test"], *([site.tasks[task_id], site.revisions[revision_id]] if task_id else [])]
            for part in parts:
                part.classes[5 if failed else 2] += 1
        return found


class BackendWorld(StackWorld):
    def __init__(self, seed: int, shape: Shape) -> None:
        self.shape, self.has_outage = shape, False
        self.job_length = 0.0  # seconds that a worker needs after its stop signal
        self.visits: deque[tuple[float, str, str, bool]] = (
            deque()
        )  # when, to which task and revision, whether it failed
        self._connections: dict[str, Connection] = {}  # by the id of the calling task
        self._stops_at: dict[str, float] = {}
        super().__init__(seed, nodes=5)
        cluster = copy_of(self.snapshot.cluster)
        cluster.spec.proxy.constraints.append(f"node.id=={PROXY}")
        self._api([Update(cluster)])
        self.leader.agent_channel = lambda node: Proxy(self, node)
        self.new_leader()
        self.roll_out()
        self.run(60)

    def roll_out(self, **images: str) -> stacks.Release:
        """Deploys, and returns the release when it and its rollback have ended."""
        number = self.deploy(system(self.shape, **images)).number
        self.finish()
        return self.snapshot.releases.with_number("shop", number)

    def images(self) -> dict[str, set[str]]:
        return {name: {self.image_of(task) for task in self.serving(self.service(name).id)} for name in PORTS}

    def failed_visits(self, since: float = 0.0) -> list[float]:
        return [at for at, _, _, failed in self.visits if failed and at >= since]

    def agent_step(self, agent: Agent, task_id: str) -> None:
        task = self.snapshot.tasks.get(task_id)
        if task and task_id in agent.running and agent.reachable and task.desired_state >= types.TASK_STATE_SHUTDOWN:
            is_used = any(each.task_id == task_id and self._runs(id_) for id_, each in self._connections.items())
            wait = self.job_length if _name(task) == "worker" else GRACE * (is_used and not task.drops_connections)
            if self.now < self._stops_at.setdefault(task_id, self.now) + wait:
                self.after(STEP, lambda: self.agent_step(agent, task_id))
                return
        super().agent_step(agent, task_id)

    def report(self, agent: Agent, task_id: str, status: types.TaskStatus) -> None:
        task = self.snapshot.tasks.get(task_id)
        if task and status.state == types.TASK_STATE_RUNNING and _name(task) in PORTS:
            status.open_ports[:] = [PORTS[_name(task)]]
        super().report(agent, task_id, status)

    def _step(self) -> None:
        if web := self.service("web"):
            count, tasks = int(self.shape.requests * STEP + self._clients.random()), self.serving(web.id)
            for _ in range(count):
                task = self._clients.choice(tasks) if tasks else types.Task()
                has_failed = self.has_outage or self._clients.random() < self.shape.noise or not self._answers(task)
                self.visits.append((self.now, task.id, task.revision_id, has_failed))
        self.after(STEP, self._step)

    def _runs(self, task_id: str) -> bool:
        return any(task_id in agent.running for agent in self.agents.values())

    def _answers(self, task: types.Task) -> bool:
        if not self._runs(task.id) or not self.agents[task.node_id].reachable or self.is_broken(task):
            return False
        callee = CALLS.get(_name(task))
        return callee is None or self._answers(self._connected(task, callee))

    def _connected(self, caller: types.Task, callee: str) -> types.Task:
        """The task at the other end of the caller's one connection. An empty one while it has none."""
        connection = self._connections.setdefault(caller.id, Connection())
        other = self.snapshot.tasks.get(connection.task_id)
        if other and not self.agents[other.node_id].reachable:
            connection.silent_since = min(connection.silent_since, self.now)
            if self.now < connection.silent_since + DEAD_CONNECTION:
                return other
        elif other and self._runs(other.id):
            return other
        elif other:  # the call that was under way fails, and so may the next ones
            connection.retry_at = self.now + self._clients.uniform(0, 1)
        connection.task_id, connection.silent_since = "", math.inf
        if self.now >= connection.retry_at:
            service_id = self.service(callee).id
            last = (task for task in self.tasks(service_id) if task.id in self._stops_at and self._runs(task.id))
            if servers := self.serving(service_id) or list(last):  # the last task serves until it exits
                connection.task_id = self._clients.choice(servers).id
            else:
                connection.retry_at = self.now + self._clients.uniform(0, self.shape.backoff)
        return self.snapshot.tasks.get(connection.task_id) or types.Task()


def _name(task: types.Task) -> str:
    return task.service_name.removeprefix("shop_")


def inject(world: BackendWorld, fault: str, rng: random.Random) -> None:
    """Arranges a fault for the release that begins next."""
    node, delay = rng.choice(sorted(set(world.agents) - {PROXY})), rng.uniform(0, 30)
    match fault:
        case "lost host":
            world.after(delay, lambda: world.crash(node))
        case "reboot" | "cut":
            world.after(delay, lambda: (world.crash if fault == "reboot" else world.cut)(node))
            world.after(delay + rng.choice((4, 10, 40)), lambda: world.heal(node))
        case "earlier outage":
            world.has_outage = True
            world.run(rng.choice((2, 10, 100)))
            world.after(rng.choice((10, 40, 200)), lambda: setattr(world, "has_outage", False))
        case "new leader":
            world.after(delay, world.new_leader)
        case "drain":
            world.after(delay, lambda: world.set_availability(node, types.AVAILABILITY_DRAIN))


def play_good_release(seed: int) -> None:
    rng = random.Random(seed)
    world, fault = BackendWorld(seed, Shape.drawn(rng)), rng.choice(FAULTS)
    world.job_length = rng.choice((0, 0, 60))
    changed = dict.fromkeys(rng.sample((*PORTS, "worker", "migrate"), rng.randint(1, 6)), "v2")
    inject(world, fault, rng)
    release = world.roll_out(**changed)
    assert release.state == stacks.RELEASE_STATE_SERVED, f"{release.error}; {fault}, {list(changed)}, {world.shape}"


def play_bad_release(seed: int) -> None:
    rng = random.Random(seed)
    world = BackendWorld(seed, Shape.drawn(rng))
    changed = dict.fromkeys(rng.sample((*CALLS, "worker", "migrate"), rng.randint(0, 5)), "v2")
    changed[rng.choice(("orders", "pricing"))] = "broken"
    inject(world, rng.choice(("none", "new leader")), rng)
    release = world.roll_out(**changed)
    assert release.state == stacks.RELEASE_STATE_ROLLED_BACK, f"it has passed; {changed}, {world.shape}"
    assert world.images() == {name: {"v1"} for name in PORTS}


def main(first: int, count: int) -> int:
    failed = 0
    for seed in range(first, first + count):
        for play in (play_good_release, play_bad_release):
            try:
                play(seed)
            except AssertionError as error:
                failed += 1
                print(f"seed {seed} failed in {play.__name__}: {error}", flush=True)
            stop_leaders()
    print(f"{2 * count - failed} releases ended as they should, {failed} did not")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))

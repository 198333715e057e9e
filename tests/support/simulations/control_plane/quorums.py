"""A world with the members of a quorum: one service with slots, or one service for each member.

After each round of the core it checks the rule by its own count: a planned stop takes one healthy member, only while no
other planned stop is under way, and leaves a healthy majority.
"""

from collections.abc import Sequence

from swarm.basics.clock import timestamp
from swarm.basics.names import QUORUM_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.store_pb2 import CommandResult

from orchestrator.api.services.requests import plan_of
from orchestrator.api.volumes import moves
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.states import is_serving, is_wanted
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.stacks import OWN, StackWorld, version_of
from tests.support.simulations.control_plane.world import Agent

START_TIME = 3.0  # seconds until a member is healthy
Place = tuple[str, int | str]  # a service's name, and a slot or a node


class QuorumWorld(StackWorld):
    """`shape` is "slots", "services" or "global"."""

    def __init__(self, seed, shape, *, size=3, nodes=4, volumes=False, declared=True, **options) -> None:
        self.shape, self.size, self.has_volumes, self.declared = shape, size, volumes, declared
        self.checks = declared
        self.replaced: set[Place] = set()  # by planned stops that are under way
        self.least = size  # healthy members after a planned stop
        self.starts: list[tuple[Place, str]] = []  # with the image
        super().__init__(seed, nodes=nodes, **options)
        if volumes:
            self.after(1.0, self._copy_volumes)

    def stack(self, version: str, image: str = "good", **update) -> Stack:
        stack = Stack("shop", networks=[types.NetworkSpec(name="shop_default", labels=OWN)])
        for name in [f"db{number + 1}" for number in range(self.size)] if self.shape == "services" else ["db"]:
            spec = types.ServiceSpec(name=f"shop_{name}", labels=OWN, update=update)
            if self.declared:
                spec.labels[QUORUM_LABEL] = "db"
            spec.task.networks.add(network="shop_default")
            spec.task.container.image, spec.task.container.env[:] = image, [f"VERSION={version}"]
            spec.update.monitor.FromSeconds(5)
            if self.shape == "global":
                getattr(spec.mode, "global").SetInParent()
            else:
                spec.mode.replicated.replicas = self.size if self.shape == "slots" else 1
            if self.has_volumes:
                source = f"shop_{name}" + ("-{{.Task.Slot}}" if self.shape == "slots" else "")
                spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=source, target="/data")
            stack.services.append(spec)
        return stack

    def release(self, version: str, image: str = "good", **update) -> None:
        self.deploy(self.stack(version, image, **update))
        self.finish()

    def rebalance(self, *names: str, rounds: int = 12) -> None:
        for _ in range(rounds):
            if begun := plan_of(self.snapshot, names, self.now).begin:
                self._api(moves.begin(self.snapshot, begun, self.now, ids=self.new_id)[0])
            self.run(5)

    def healthy(self, snapshot: Snapshot | None = None) -> dict[Place, types.Task]:
        snapshot = snapshot or self.snapshot
        up = set(snapshot.nodes.ids_in_state(types.NODE_STATE_READY))
        return {_place(task): task for task in snapshot.tasks if is_serving(task) and task.node_id in up}

    def nodes(self) -> list[str]:
        return sorted(task.node_id for task in self.healthy().values())

    def served(self) -> list[str]:
        return sorted(version_of(self.snapshot.revisions[task.revision_id].spec) for task in self.healthy().values())

    def commit(self, author: str, changes: Sequence[Change]) -> CommandResult:
        before = self.snapshot
        result = super().commit(author, changes)
        was, now = self.healthy(before), self.healthy()
        for place in list(self.replaced):
            tasks = [task for task in self.snapshot.tasks if _place(task) == place and is_wanted(task)]
            if place in now or not tasks or self._has_trouble(tasks[-1]):
                self.replaced.remove(place)
        if author == "core" and (stopped := was.keys() - now.keys()):
            self.least = min(self.least, len(now))
            if self.checks:
                assert len(stopped) == 1 and not self.replaced, f"{stopped} stop beside {self.replaced}"
                assert len(now) > self.size / 2 or len(now) == self.size - 1, f"only {list(now)} stay healthy"
            self.replaced |= stopped
        return result

    def _has_trouble(self, task: types.Task) -> bool:
        node = self.snapshot.nodes.get(task.node_id)
        if node is None:
            moving = (each.home for each in self.snapshot.table(kinds.VOLUME))
            return bool(task.status.message) and not any(
                each.next_node_id and each.leaving_since.seconds for each in moving
            )
        return node.status.state != types.NODE_STATE_READY or task.status.state > types.TASK_STATE_RUNNING

    def _advance(self, agent: Agent, task: types.Task, following) -> None:
        if following == types.TASK_STATE_RUNNING and self.now < agent.tasks[task.id].at.seconds + START_TIME:
            self._schedule_step(agent, task.id)
            return
        if following == types.TASK_STATE_STARTING:
            self.starts.append((_place(task), self.image_of(task)))
        super()._advance(agent, task, following)

    def _copy_volumes(self) -> None:
        """Each node reports the volumes that it has, and a copy of those that move to it."""
        self.after(2.0, self._copy_volumes)
        for node in list(self.snapshot.nodes):
            changed = copy_of(node)
            changed.description.ClearField("volumes")
            for volume in sorted(self.snapshot.table(kinds.VOLUME), key=lambda each: each.id):
                home = volume.home
                held = types.HeldVolume(name=volume.spec.name, generation=home.generation)
                if node.id == home.node_id:
                    held.compared_with = home.next_node_id
                elif node.id == home.next_node_id and self.agents[home.node_id].reachable:
                    held.contents_at.CopyFrom(timestamp(self.now))
                    if home.HasField("leaving_since"):
                        held.settled.CopyFrom(home.leaving_since)
                else:
                    continue
                changed.description.volumes.append(held)
            if changed != node and self.agents[node.id].reachable:
                self.commit("dispatcher", [Update(changed)])


def _place(task: types.Task) -> Place:
    return task.service_name, task.slot or task.node_id

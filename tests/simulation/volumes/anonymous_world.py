"""The real control plane with hosts whose tasks have one anonymous volume at /data."""

from collections import defaultdict
from collections.abc import Callable

from swarm.specs.storage.anonymous import belongs_to, keeps_anonymous_volumes, lasting_name
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Update, copy_of
from orchestrator.core.volumes.given_volumes import after_report
from orchestrator.features.findings.storage.anonymous import anonymous_volume_findings
from tests.simulation.control_plane.world import World, service_spec

PATH = "/data"


class AnonymousWorld(World):
    """One service, `cache`. Its image `shipping` has files of its own at /data."""

    def __init__(
        self, seed: int = 1, *, nodes: int = 3, change: Callable = lambda spec: None, replicas: int = 1
    ) -> None:
        self.disks: defaultdict[str, dict[str, set[str]]] = defaultdict(dict)  # by node and volume
        self.mounts: dict[str, types.AnonymousVolume] = {}  # by task
        self.at_stop = ""  # what each task writes when it is stopped
        super().__init__(seed, nodes=nodes)
        spec = service_spec(replicas)
        change(spec)
        self.cache = self.create_service("cache", spec)
        self.run(10)

    def task(self, slot: int = 1) -> types.Task:
        (found,) = (each for each in self.serving(self.cache) if each.slot == slot)
        return found

    def write(self, text: str, task: types.Task | None = None, *, is_noticed: bool = True) -> None:
        task = task or self.task()
        mount, agent = self.mounts[task.id], self.agents[task.node_id]
        mount.name = mount.name or lasting_name(task, PATH)
        self.disks[task.node_id].setdefault(mount.name, set()).add(text)
        if is_noticed:
            self.report(agent, task.id, agent.tasks[task.id])
            self.describe(task.node_id)

    def read(self, task: types.Task | None = None) -> set[str]:
        task = task or self.task()
        mount = self.mounts[task.id]
        return set() if mount.is_unused else self.disks[task.node_id].get(mount.name, set())

    def release(self, image: str, seconds: float = 60) -> None:
        self.update_service(self.cache, lambda spec: setattr(spec.task.container, "image", image))
        self.run(seconds)

    def findings(self) -> dict:
        return {each.kind: each for each in anonymous_volume_findings(self.snapshot)}

    def stored(self) -> list[str]:
        return sorted(name for disk in self.disks.values() for name in disk)

    def describe(self, node_id: str) -> None:
        """The agent removes what is discarded, and reports its volumes."""
        agent, old = self.agents.get(node_id), self.snapshot.nodes.get(node_id)
        if agent is None or old is None or not agent.reachable:
            return
        for name in set(old.discarded) - {self.mounts[id_].name for id_ in agent.running if id_ in self.mounts}:
            self.disks[node_id].pop(name, None)
        node = copy_of(old)
        del node.description.used_volumes[:]
        node.description.used_volumes.extend(types.UsedVolume(name=name) for name in sorted(self.disks[node_id]))
        if node != old:
            node.given.CopyFrom(after_report(self.snapshot, old, node))
            self.commit("dispatcher", [Update(node)])

    def run(self, seconds: float) -> None:
        for _ in range(2):
            super().run(seconds / 2)
            for node_id in sorted(self.agents):
                self.describe(node_id)

    def heal(self, node_id: str) -> None:
        super().heal(node_id)
        self.describe(node_id)

    def _advance(self, agent, task, following) -> None:
        spec = self.snapshot.revisions[task.revision_id].spec
        if following >= types.TASK_STATE_READY and task.id not in self.mounts and keeps_anonymous_volumes(spec):
            name = next((each.name for each in task.inherited if belongs_to(task, each.name)), "")
            is_unused = bool(name) and spec.task.container.image == "shipping"
            self.mounts[task.id] = types.AnonymousVolume(target=PATH, name=name, is_unused=is_unused)
        if following == types.TASK_STATE_STARTING and (name := self.mounts.get(task.id, types.AnonymousVolume()).name):
            assert all(self.mounts[each].name != name for each in agent.running), "two tasks use one volume"
        super()._advance(agent, task, following)

    def _end(self, agent, task_id, state, error) -> None:
        if self.at_stop and state == types.TASK_STATE_SHUTDOWN and task_id in agent.running:
            self.write(self.at_stop, self.snapshot.tasks[task_id], is_noticed=False)
        super()._end(agent, task_id, state, error)
        self.after(0.5, lambda: self.describe(agent.node_id))

    def report(self, agent, task_id, status) -> None:
        if task_id in self.mounts:
            del status.anonymous_volumes[:]
            status.anonymous_volumes.append(self.mounts[task_id])
        super().report(agent, task_id, status)

"""The real control plane with hosts whose tasks have one anonymous volume at /data."""

from collections import defaultdict
from collections.abc import Callable

from swarm.basics.clock import seconds_of
from swarm.specs.storage.anonymous import SET_ASIDE_FOR, belongs_to, keeps_anonymous_volumes, lasting_name, most_lasting
from swarm.v1 import types_pb2 as types

from agent.tasks.inheritance import inherited_volumes_by_target
from orchestrator.core.store import Update, copy_of
from orchestrator.core.volumes.given_volumes import given_volumes_after_report
from orchestrator.features.findings.storage.anonymous import anonymous_volume_findings
from tests.support.simulations.control_plane.reports import STOPPED
from tests.support.simulations.control_plane.world import World, service_spec

PATH = "/data"
AT_START, OF_REPLICAS, LASTING = (
    types.AnonymousVolume.WRITES_AT_START,
    types.AnonymousVolume.WRITES_OF_REPLICAS,
    types.AnonymousVolume.WRITES_UNSPECIFIED,
)


class AnonymousWorld(World):
    """One service, `cache`. Its image `shipping` has files of its own at /data.

    With `fills`, each task that finds /data empty writes the name of its image there, before it is ready."""

    def __init__(
        self,
        seed: int = 1,
        *,
        nodes: int = 3,
        change: Callable = lambda spec: None,
        replicas: int = 1,
        fills: bool = False,
    ) -> None:
        self.disks: defaultdict[str, dict[str, set[str]]] = defaultdict(dict)  # by node and volume
        self.mounts: dict[str, types.AnonymousVolume] = {}  # by task
        self.fills = fills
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
        agent = self.agents[task.node_id]
        self._store(
            self.snapshot.tasks[task.id],
            text,
            OF_REPLICAS if self.snapshot.tasks[task.id].is_interchangeable else LASTING,
        )
        if is_noticed:
            self.report(agent, task.id, agent.tasks[task.id])
            self.describe(task.node_id)

    def _store(self, task: types.Task, text: str, writes: int) -> None:
        mount = self.mounts[task.id]
        mount.writes = most_lasting(mount.writes, writes) if mount.name else writes
        mount.name = mount.name or lasting_name(task, PATH)
        self.disks[task.node_id].setdefault(mount.name, set()).add(text)

    def set_aside(self) -> list[set[str]]:
        """The contents of the volumes that are set aside."""
        found = (self.disks[node.id].get(each.volume.name) for node in self.snapshot.nodes for each in node.set_aside)
        return sorted(filter(None, found), key=sorted)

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
        """The agent removes what is discarded or has expired, and reports its volumes."""
        agent, old = self.agents.get(node_id), self.snapshot.nodes.get(node_id)
        if agent is None or old is None or not agent.reachable:
            return
        expired = (each.volume.name for each in old.set_aside if self.now >= seconds_of(each.since) + SET_ASIDE_FOR)
        for name in {*old.discarded, *expired} - {self.mounts[id_].name for id_ in agent.running if id_ in self.mounts}:
            self.disks[node_id].pop(name, None)
        node = copy_of(old)
        del node.description.used_volumes[:]
        measured = {each.volume.name for each in old.set_aside}
        for name, files in sorted(self.disks[node_id].items()):
            node.description.used_volumes.add(name=name, size_bytes=sum(map(len, files)) if name in measured else 0)
        if node != old:
            node.given.CopyFrom(given_volumes_after_report(self.snapshot, old, node))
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
            mount = self.mounts[task.id] = types.AnonymousVolume(target=PATH)
            for each in inherited_volumes_by_target(task).values():
                mount.CopyFrom(each)
                if not belongs_to(task, each.name):  # a rollback takes it back
                    mount.name = lasting_name(task, PATH)
                    self.disks[task.node_id][mount.name] = self.disks[task.node_id].pop(each.name)
            mount.is_unused, mount.taken_by = bool(mount.name) and spec.task.container.image == "shipping", ""
        if following == types.TASK_STATE_STARTING and self.fills and task.id in self.mounts and not self.read(task):
            self._store(task, spec.task.container.image, AT_START)
            self.mounts[task.id].was_filled = True
        if following == types.TASK_STATE_STARTING and (name := self.mounts.get(task.id, types.AnonymousVolume()).name):
            assert all(self.mounts[each].name != name for each in agent.running), "two tasks use one volume"
        super()._advance(agent, task, following)

    def _end(self, agent, task_id, ending) -> None:
        if self.at_stop and ending is STOPPED and task_id in agent.running:
            self.write(self.at_stop, self.snapshot.tasks[task_id], is_noticed=False)
        super()._end(agent, task_id, ending)
        self.after(0.5, lambda: self.describe(agent.node_id))

    def report(self, agent, task_id, status) -> None:
        if task_id in self.mounts:
            del status.anonymous_volumes[:]
            status.anonymous_volumes.append(self.mounts[task_id])
        super().report(agent, task_id, status)


def start_first(spec: types.ServiceSpec) -> None:
    spec.update.order = types.UPDATE_ORDER_START_FIRST
    spec.update.monitor.FromSeconds(5)


def stop_first(spec: types.ServiceSpec) -> None:
    spec.update.order = types.UPDATE_ORDER_STOP_FIRST


def names_slot(spec: types.ServiceSpec) -> None:
    spec.task.container.hostname = "member-{{.Task.Slot}}"


def is_database(spec: types.ServiceSpec) -> None:
    spec.labels["swarm.database"] = "true"

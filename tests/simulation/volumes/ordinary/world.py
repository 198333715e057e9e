"""The real control plane and releases, with hosts whose containers write to all kinds of storage, and a ledger of these writes.

A write is confirmed if clients may have reached its task: the managers have seen it run, and no later task of its slot has
taken over. Only a host can tell that a directory or an anonymous volume holds data, so its first write there counts only if
the host can still say so.
"""

import re
from dataclasses import dataclass, field
from functools import partial

from swarm.specs.storage.anonymous import belongs_to, lasting_name, set_aside_name
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import ConsensusStatus, Member, MemberStatus
from orchestrator.core.dispatcher.leader.nodes import Down, NodeIntents
from orchestrator.core.store import Decision
from orchestrator.features.findings import Observed, all_findings
from tests.simulation.control_plane.leader import Leader
from tests.simulation.control_plane.leasing import LeasingWorld
from tests.simulation.control_plane.world import HOST_RESTARTED, World
from tests.simulation.volumes.hosts import Files, Host
from tests.simulation.volumes.many import ManyVolumes
from tests.simulation.volumes.ordinary.ledger import MAY_LOSE_AFTER, Ledger, Slot
from tests.simulation.volumes.ordinary.programs import (
    NAMED,
    ON_SERVER,
    PROGRAMS,
    WITH_COPIES,
    Program,
    Storage,
    program_of,
)

FIRST_MANAGER = "n1"  # it runs no tasks, and never fails
MAX_ENTRIES, MAX_TASKS = 4000, 100  # in one history
LOST_AT_RESTARTS = (Storage.IMAGE_FILES, Storage.PROJECT)


@dataclass(eq=False)
class Container:
    task: types.Task
    program: Program
    host: Host
    sources: dict[str, str]  # by path; an anonymous volume has a name only when it has data
    is_constrained: bool
    own: dict[str, Files] = field(default_factory=dict)  # by path: the files that only this container has
    written: set[str] = field(default_factory=set)  # paths
    is_serving: bool = False
    is_replaced: bool = False  # a later task of its slot has started
    is_removed: bool = False  # with its slot

    @property
    def slot(self) -> Slot:
        return Slot(self.task.service_id, self.task.slot)

    def paths(self, *kinds: Storage) -> list[str]:
        return [path for path, storage in self.program.paths.items() if storage in kinds]


class StorageWorld(ManyVolumes, LeasingWorld):
    loss_rate = 0.0  # of the leader of releases

    def __init__(self, seed: int) -> None:
        self.story: list[str] = []
        self.boxes: dict[str, Container] = {}  # by task
        self.server: dict[str, Files] = {}
        self.ledgers = {(each, path): Ledger(each, path) for each in PROGRAMS.values() for path in each.paths}
        self.last_written: dict[Slot, int] = {}  # among the image's files, by tasks that have stopped
        self.written_at: dict[int, float] = {}
        self.announced: set[str] = set()  # the volumes of which `status` has said that they continue with a copy
        self.at_boot: dict[Host, list[Container]] = {}  # what a power cut has ended
        self.write_rate = 1.0  # of each container, in each tick
        super().__init__(seed, nodes=5)
        self.began, self.leader = self.now, Leader(self)

    def tell(self, text: str) -> None:
        self.story.append(f"{self.now - self.began:7.2f} {text}")

    def decide(self) -> Decision:
        """Without the comparison with a second core, which would double the time."""
        assert self.index < MAX_ENTRIES and len(self.snapshot.tasks) < MAX_TASKS, "the managers do not come to rest"
        self._note_withdrawals()
        return self.core.decide(self.snapshot, self.now, self.leader_clock())

    def _note_withdrawals(self) -> None:
        """If the managers stop a successor and keep the task before it, clients reach only that one again."""
        boxes = [self.boxes[id_] for id_ in self.containers() if id_ in self.snapshot.tasks]
        kept = [box for box in boxes if self.snapshot.tasks[box.task.id].desired_state == types.TASK_STATE_RUNNING]
        for old in (box for box in kept if box.is_replaced):
            for new in boxes:
                if new.slot == old.slot and new not in kept and not new.is_replaced:
                    old.is_replaced, new.is_replaced = False, True
                    self._note_tie(old, new)

    def _note_tie(self, old: Container, new: Container) -> None:
        """If both tasks of a start-first update write their first data at once, `status` must name that of the successor."""
        for path in new.paths(Storage.ANONYMOUS) if old.written else ():
            if data := self.ledgers[new.program, path].among(self._read(new, path)):
                data.may_be_lost = True

    def new_leader(self, behind: float = 0.0) -> None:
        super().new_leader(behind)
        self.leader.restart()

    def consensus(self) -> ConsensusStatus:
        ids = sorted(node.id for node in self.snapshot.nodes if node.role == types.NODE_ROLE_MANAGER)
        members = (MemberStatus(Member(id_, id_), id_ in self.up(), id_ == FIRST_MANAGER, self.index) for id_ in ids)
        return ConsensusStatus("leader", 1, FIRST_MANAGER, self.index, self.index, tuple(members))

    def status(self) -> str:
        found = all_findings(self.snapshot, Observed(self.consensus()), self.now)
        return "\n".join(f"{each.name} {each.problem} → {each.advice}" for each in found)

    def _primary_changed(self, old: types.Volume, new: types.Volume, *, by_operator: bool) -> None:
        super()._primary_changed(old, new, by_operator=by_operator)
        name = new.spec.name
        if new.home.node_id != old.home.node_id and old.home.node_id not in ("", *self.up()):
            self.announced.update([name] * (f"{name} continued with its contents of" in self.status()))

    # --------------------------------------------------------------------------------------------------------- hosts

    def cut(self, node_id: str) -> None:
        agent, host = self.agents[node_id], self.hosts[node_id]
        if agent.reachable:
            for storage, seconds in MAY_LOSE_AFTER.items():
                if not (host.is_shutting_down and storage is Storage.ANONYMOUS):
                    self.after(seconds, partial(self._stays_silent, agent, agent.back_at, host, storage))
        World.cut(self, node_id)  # each task has its own leases

    def _stays_silent(self, agent, back_at: float, host: Host, storage: Storage) -> None:
        for ledger in self.ledgers.values():
            if ledger.storage is storage and agent.back_at == back_at:
                ledger.note_silence(host.disk.volumes.values())

    def set_node_state(self, node_id: str, state: types.NodeState.ValueType) -> None:
        if state != types.NODE_STATE_DOWN:
            super().set_node_state(node_id, state)
            return
        intents = NodeIntents()
        intents.put(node_id, Down("no heartbeat"))
        self.commit("dispatcher", intents.changes(self.snapshot, self.now))

    def crash(self, node_id: str) -> None:
        self.at_boot.setdefault(self.hosts[node_id], [])
        super().crash(node_id)

    def heal(self, node_id: str) -> None:
        """The host is back. If its node was removed, it joins again."""
        host, agent = self.hosts[node_id], self.hosts_ever[node_id]
        if host in self.at_boot:
            host.restart()
        for box in self.at_boot.pop(host, ()):
            self._clean_up(box)
        if node_id in self.agents:
            agent.reachable = True
            self.report_volumes(node_id)
            World.heal(self, node_id)
            return
        for task_id in sorted(agent.running):
            self._end(agent, task_id, types.TASK_STATE_FAILED, "it has left the swarm")
        self.join(node_id)
        self.guard(*self.agents.keys() - self.guards.keys())

    def forget_directories(self, node_id: str) -> None:
        """A user who has removed a service and then its node has given up the directories there."""
        services = {service.id for service in self.snapshot.services if not service.removing}
        for ledger in self.ledgers.values():
            for data in list(ledger.held_in(self.hosts[node_id].disk.directories.values())):
                if not data.slots and data.service_id not in services:
                    ledger.data.remove(data)

    def report_volumes(self, node_id: str) -> None:
        node, agent = self.snapshot.nodes.get(node_id), self.agents.get(node_id)
        if node is not None and agent is not None and agent.reachable:
            for name in set(node.discarded) - set(self.mounted(*agent.running)):
                self.hosts[node_id].remove(name)
            super().report_volumes(node_id)

    def containers(self) -> dict[str, str]:
        return {task_id: agent.node_id for agent in self.hosts_ever.values() for task_id in agent.running}

    # ---------------------------------------------------------------------------------------------------- containers

    def needs(self, task: types.Task) -> list[str]:
        volumes = filter(None, map(self.snapshot.volumes.by_name, self.mounted(task.id)))
        return [*super().needs(task), *(each.id for each in volumes if each.spec.copies.HasField("failover"))]

    def _provide(self, agent, task: types.Task) -> None:
        spec = self.snapshot.revisions[task.revision_id].spec
        sources = {
            each.target: each.source.replace("{{.Task.Slot}}", str(task.slot)) for each in spec.task.container.mounts
        }
        sources |= {each.target: each.name for each in task.inherited if belongs_to(task, each.name)}
        box = Container(
            task, program_of(spec), self.hosts[agent.node_id], sources, bool(spec.task.placement.constraints)
        )
        self._mount(agent, task, [sources[path] for path in box.paths(*NAMED, Storage.ANONYMOUS) if path in sources])
        self.boxes[task.id] = box

    def starts(self, task: types.Task) -> None:
        box, service = self.boxes[task.id], self.snapshot.services.get(task.service_id)
        self.tell(f"    {task.service_name}.{task.slot} starts on {box.host.name} ({task.id[:6]})")
        self.start_count += 1
        for other in map(self.boxes.get, self.containers()):
            is_asked_for = box.is_constrained and other.host is box.host  # start-first, on its only node
            is_rival = other.program is box.program and box.paths(*ON_SERVER) and not is_asked_for
            assert not is_rival, f"two tasks write to the file server, on {box.host.name} and {other.host.name}"
            other.is_replaced |= other.slot == box.slot
        if service is None or service.removing or self.snapshot.tasks[task.id].desired_state > types.TASK_STATE_RUNNING:
            box.is_replaced = True
            return
        self._check(box)
        for ledger in self._lasting(box):
            replicas = service.spec.mode.replicated.replicas
            ledger.check_new(box.slot, self._read(box, ledger.path), replicas, may_be_apart=box.is_constrained)

    def _lasting(self, box: Container) -> list[Ledger]:
        ledgers = (self.ledgers[box.program, path] for path in box.program.paths)
        return [each for each in ledgers if each.storage not in LOST_AT_RESTARTS]

    def _check(self, box: Container) -> None:
        self.note_slots()
        for ledger in self._lasting(box):
            if ledger.check(box.slot, self._read(box, ledger.path)):
                self.tell(f"    {ledger} has lost writes with its host")
                is_announced = ledger.storage is not Storage.FAILS_OVER or box.sources[ledger.path] in self.announced
                assert is_announced, f"status has not announced the failover of {ledger}"

    def note_slots(self) -> None:
        """Tells the ledgers which slots a user has removed, with their service or by scaling it."""
        services = {service.id for service in self.snapshot.services if not service.removing}
        tasks = (task for task in self.snapshot.tasks if task.desired_state != types.TASK_STATE_REMOVE)
        slots = {Slot(task.service_id, task.slot) for task in tasks if task.service_id in services}
        for ledger in self.ledgers.values():
            ledger.keep_slots(slots)
            if ledger.storage is Storage.ANONYMOUS:  # no later service gets them
                ledger.data[:] = [each for each in ledger.data if each.service_id in services]
        self.last_written = {slot: write for slot, write in self.last_written.items() if slot.service_id in services}
        for box in map(self.boxes.get, self.containers()):
            box.is_removed |= box.slot not in slots

    def _place(self, box: Container, path: str) -> tuple[dict[str, Files], str]:
        storage, disk = box.program.paths[path], box.host.disk
        if path not in box.sources:
            return box.own, path
        on_host = disk.directories if storage is Storage.DIRECTORY else disk.volumes
        return self.server if storage in ON_SERVER else on_host, box.sources[path]

    def _read(self, box: Container, path: str) -> Files:
        directories, name = self._place(box, path)
        return directories.get(name, frozenset())

    def write(self, task_id: str, node_id: str) -> None:
        box, agent = self.boxes[task_id], self.hosts_ever[node_id]
        if not box.is_serving or self.rng.random() >= self.write_rate:
            return
        is_confirmed = not (box.is_replaced or box.is_removed)
        if is_confirmed:
            self._check(box)
        for path, storage in box.program.paths.items():
            if storage is Storage.ANONYMOUS and path not in box.sources:
                box.sources[path] = lasting_name(box.task, path)
                box.host.provide(box.sources[path], self.now)
                self.mounts[task_id][2].append(box.sources[path])
            (directories, name), write = self._place(box, path), next(self.writes)
            before, ledger = self._read(box, path), self.ledgers[box.program, path]
            directories[name], self.written_at[write] = before | {write}, self.now
            is_known = agent.reachable or storage in (*NAMED, *ON_SERVER) or ledger.of(box.slot)
            if is_confirmed and is_known and storage not in LOST_AT_RESTARTS:
                data, task = ledger.confirm(box.slot, write, before), self.snapshot.tasks.get(task_id)
                data.may_be_lost &= not (agent.reachable and task and task.desired_state == types.TASK_STATE_RUNNING)
        if not box.written and task_id in agent.tasks:
            box.written.update(box.program.paths)
            self.report(agent, task_id, agent.tasks[task_id])
            self.report_volumes(node_id)

    def report(self, agent, task_id: str, status: types.TaskStatus) -> None:
        """Adds what the agent finds out about the task's files."""
        task, box = self.snapshot.tasks.get(task_id), self.boxes.get(task_id)
        if task is not None and box is None and status.state == types.TASK_STATE_READY:
            program = program_of(self.snapshot.revisions[task.revision_id].spec)
            self._note_anonymous(status, program, {each.target: each.name for each in task.inherited})
        if box is not None:
            self._note_anonymous(status, box.program, box.sources)
            status.changed_directories[:] = [box.sources[path] for path in box.paths(Storage.DIRECTORY) if box.written]
            status.network_directories[:] = [box.sources[path] for path in box.paths(Storage.NFS_DIRECTORY)]
            status.project_files[:] = [f"{path}/file" for path in (task.project_paths if task else ()) if box.written]
            box.is_serving |= agent.reachable and status.state == types.TASK_STATE_RUNNING
        super().report(agent, task_id, status)

    def _note_anonymous(self, status: types.TaskStatus, program: Program, names: dict[str, str]) -> None:
        del status.anonymous_volumes[:]
        for path, storage in program.paths.items():
            if storage is Storage.ANONYMOUS:
                status.anonymous_volumes.add(target=path, name=names.get(path, ""))

    def _end(self, agent, task_id: str, state, error: str) -> None:
        box = self.boxes[task_id] if task_id in agent.running else None
        if box is not None and (state != types.TASK_STATE_SHUTDOWN or task_id in self.stopping):
            self.tell(f"    {box.task.service_name}.{box.task.slot} ends on {box.host.name} ({task_id[:6]}) {error}")
            if state == types.TASK_STATE_SHUTDOWN:
                self.write(task_id, agent.node_id)  # many programs save as they stop
            if error == HOST_RESTARTED:
                self.at_boot[box.host].append(box)
            else:
                self._clean_up(box)
        super()._end(agent, task_id, state, error)

    def _clean_up(self, box: Container) -> None:
        """The agent sets the volumes aside that began with the image's files."""
        for path in box.paths(Storage.IMAGE_FILES):
            if path in box.own and not box.is_removed:
                at = self.written_at[max(box.own[path])]
                while (name := set_aside_name(box.task, path, at)) in box.host.disk.volumes:
                    at += 1
                box.host.provide(name, self.now)
                box.host.disk.volumes[name] = box.own[path]
                self.last_written[box.slot] = max(self.last_written.get(box.slot, 0), *box.own[path])

    # --------------------------------------------------------------------------------------------------------- checks

    def check(self) -> None:
        """Nodes of the swarm have all data, and `status` names what no task will get."""
        self.note_slots()
        disks = {id_: self.hosts[id_].disk for id_ in self.snapshot.nodes.ids()}
        volumes = [(name, files) for disk in disks.values() for name, files in disk.volumes.items()]
        directories = [*self.server.values(), *(each for disk in disks.values() for each in disk.directories.values())]
        directories += (files for _, files in volumes)
        named: list[list[str]] = []  # one name of each list
        for ledger in self.ledgers.values():
            if ledger.storage not in WITH_COPIES:  # a copy lets its node go
                assert list(ledger.held_in(directories)) == ledger.data, f"no node has all writes to {ledger}"
            named += ([name for name, files in volumes if each.writes <= files] for each in ledger.data if each.is_left)
        for write in self.last_written.values():
            holders = [
                id_ for id_, host in self.hosts.items() if any(write in each for each in host.disk.volumes.values())
            ]
            assert holders, "the last written volume with files of the image is gone"
            if set(holders) <= set(self.up()):
                named.append([name for name, files in volumes if write in files])
        for box in map(self.boxes.get, self.containers()):
            task = self.snapshot.tasks.get(box.task.id)
            if box.written and task in self.serving(box.task.service_id) and task.node_id in self.up():
                named += ([f"{path}/file"] for path in box.paths(Storage.PROJECT))
        said = self.status() if named else ""
        for names in named:
            is_counted = "-image." in names[0] and re.search(
                r"-image\.\S+ on \w+ and \d+ more", said
            )  # a long list is cut
            assert is_counted or any(name in said for name in names), f"status does not name {' or '.join(names)}"

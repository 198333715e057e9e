"""The real control plane and releases, with hosts whose containers write to all kinds of storage, and a ledger of these writes.

A write is confirmed if clients may have reached its task: the managers have seen it run, and no later task of its slot has
taken over. `ledger` lists the exceptions. The checks take their expectations from `table`.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import product
from math import inf

from swarm.basics.clock import seconds_of
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import types_pb2 as types

from agent.tasks.events import Report
from agent.tasks.supervisor import must_wait_for_old_writer
from agent.volumes.leases import needs_lease
from orchestrator.core.consensus import ConsensusStatus, Member, MemberStatus
from orchestrator.core.dispatcher.leader.nodes import NodeDown, PendingNodeChanges
from orchestrator.core.store import Decision
from orchestrator.features.findings import Observed, all_findings
from tests.support.simulations.control_plane.leader import Leader
from tests.support.simulations.control_plane.leasing import LeasingWorld
from tests.support.simulations.control_plane.reports import HOST_RESTARTED, NEVER_READY, STOPPED, PortWait
from tests.support.simulations.control_plane.world import World
from tests.support.simulations.volumes.hosts import Files, Host
from tests.support.simulations.volumes.many import ManyVolumes
from tests.support.simulations.volumes.ordinary import table
from tests.support.simulations.volumes.ordinary.containers import Container
from tests.support.simulations.volumes.ordinary.ledger import MAY_LOSE_AFTER, Ledger, Slot
from tests.support.simulations.volumes.ordinary.programs import (
    BIND_MOUNTS,
    OF_IMAGE,
    PROGRAMS,
    WITH_COPIES,
    Fault,
    Program,
    Storage,
    fault_of,
)
from tests.support.simulations.volumes.ordinary.table import Role

FIRST_MANAGER = "n1"  # it runs no tasks, and never fails
MAX_ENTRIES, MAX_TASKS = 4000, 100  # in one history
LOST_AT_RESTARTS = (Storage.IMAGE_FILES, Storage.PROJECT)


class StorageWorld(ManyVolumes, LeasingWorld):
    loss_rate = 0.0  # of the leader of releases

    def __init__(self, seed: int, programs: Iterable[Program] = PROGRAMS.values()) -> None:
        self.programs = {each.name: each for each in programs}
        self.story: list[str] = []
        self.boxes: dict[str, Container] = {}  # by task
        self.server: dict[str, Files] = {}
        self.ledgers = {(each, path): Ledger(each, path) for each in programs for path in table.paths_with_data(each)}
        # By path: the last write to a slot's anonymous volume, and any later ones by tasks that were cut off.
        self.newest: defaultdict[tuple[Slot, str], set[int]] = defaultdict(set)
        self.cached: set[int] = set()  # the writes to cache volumes
        self.noted: dict[str, int] = {}
        self.opened: dict[str, float] = {}  # by service id: when a node first reported an open port
        self.service_ids: dict[str, str] = {}  # by name: the last service that had it
        self.recreated: dict[str, str] = {}  # by id: the removed service that a rollback has created again
        self.is_rolling_back = False  # the last command that may create services was `stack rollback`
        self.written_at: dict[int, float] = {}
        self.announced: set[str] = set()  # the volumes of which `status` has said that they continue with a copy
        self.at_boot: dict[Host, list[Container]] = {}  # what a power cut has ended
        self.write_rate = 1.0  # of each container, in each tick
        super().__init__(seed, nodes=5)
        self.began, self.leader = self.now, Leader(self)

    def tell(self, text: str) -> None:
        self.story.append(f"{self.now - self.began:7.2f} {text}")

    def program_of(self, spec: types.ServiceSpec) -> Program:
        return self.programs[spec.task.container.image.partition(":")[0]]

    def running(self) -> list[Container]:
        return [self.boxes[id_] for id_ in sorted(self.containers())]

    def decide(self) -> Decision:
        """Without the comparison with a second core, which would double the time."""
        assert self.index < MAX_ENTRIES and len(self.snapshot.tasks) < MAX_TASKS, "the managers do not come to rest"
        self._note_withdrawals()
        self._note_services()
        return self.core.decide(self.snapshot, self.now, self.leader_clock())

    def _note_withdrawals(self) -> None:
        """If a successor that started first stops, and the managers keep the task before it, clients reach only that one."""

        def is_kept(box: Container) -> bool:
            task = self.snapshot.tasks.get(box.task.id)
            return task is not None and task.desired_state == types.TASK_STATE_RUNNING and box in running

        running = self.running()
        for old in running:
            if (new := old.successor) is not None and is_kept(old) and not is_kept(new):
                old.successor, old.is_replaced, new.is_replaced = None, False, True
                for ledger in self._lasting(new):
                    if ledger.storage is Storage.ANONYMOUS and (data := ledger.among(new.read(ledger.path))):
                        data.may_be_lost |= not new.shares(ledger.path, old)

    def _note_services(self) -> None:
        for service in self.snapshot.services:
            if not service.removing and (last := self.service_ids.get(service.spec.name, "")) != service.id:
                self.service_ids[service.spec.name] = service.id
                self.recreated[service.id] = last if self.is_rolling_back else ""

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
        intents = PendingNodeChanges()
        intents.put(node_id, NodeDown("no heartbeat"))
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
            box.set_aside(self.written_at, self.now)
        if node_id in self.agents:
            agent.reachable = True
            self.report_volumes(node_id)
            World.heal(self, node_id)
            return
        for task_id in sorted(agent.running):
            self._end(agent, task_id, Report(types.TASK_STATE_FAILED, error="it has left the swarm"))
        self.join(node_id)
        self.guard(*self.agents.keys() - self.guards.keys())

    def give_up_node(self, node_id: str) -> None:
        """A user who has removed a service and then its node has given up its directories and anonymous volumes there."""
        services, disk = {each.id for each in self.snapshot.services if not each.removing}, self.hosts[node_id].disk
        for ledger in self.ledgers.values():
            for data in list(ledger.held_in(disk.directories.values())):
                if not data.slots and data.service_id not in services:
                    ledger.data.remove(data)
                    ledger.given_up += 1
            for data in ledger.set_aside:
                data.may_be_lost |= any(data.writes <= files for files in disk.volumes.values())

    def report_volumes(self, node_id: str) -> None:
        node, agent = self.snapshot.nodes.get(node_id), self.agents.get(node_id)
        if node is not None and agent is not None and agent.reachable:
            for name in set(node.discarded) - set(self.mounted(*agent.running)):
                self.hosts[node_id].remove(name)
            self.hosts[node_id].measured = {each.volume.name for each in node.set_aside}
            super().report_volumes(node_id)

    def containers(self) -> dict[str, str]:
        return {task_id: agent.node_id for agent in self.hosts_ever.values() for task_id in agent.running}

    # ---------------------------------------------------------------------------------------------------- containers

    def needs(self, task: types.Task) -> list[str]:
        volumes = filter(None, map(self.snapshot.volumes.by_name, self.mounted(task.id)))
        return [*super().needs(task), *(each.id for each in volumes if needs_lease(each))]

    def agent_sees(self, node_id: str, task_id: str) -> None:
        if task_id in self.boxes and task_id in self.snapshot.tasks and node_id in self.up():
            self.boxes[task_id].task = self.snapshot.tasks[task_id]
        super().agent_sees(node_id, task_id)

    def _advance(self, agent, task: types.Task, following) -> None:
        box = self.boxes.get(task.id)
        if following == types.TASK_STATE_READY:
            spec, host = self.snapshot.revisions[task.revision_id].spec, self.hosts.get(agent.node_id)
            self.boxes[task.id] = Container(task, spec, self.program_of(spec), host, self.server, self.noted)
        elif following == types.TASK_STATE_STARTING and self._has_old_writer(box):
            self._look_again(agent, task, 0.5)
            return
        elif following == types.TASK_STATE_RUNNING and not self._becomes_ready(agent, box):
            return
        super()._advance(agent, task, following)

    def _look_again(self, agent, task: types.Task, seconds: float) -> None:
        agent.busy.add(task.id)
        self.after(seconds, lambda: self.agent_step(agent, task.id))

    def _has_old_writer(self, box: Container) -> bool:
        """An agent waits for the stopping tasks that its task replaces as a user of a volume."""
        volumes = {path: storage for path, storage in box.program.paths.items() if storage not in BIND_MOUNTS}
        for old, (path, storage) in product(self._on(box.host), volumes.items()):
            if box.shares(path, old) and must_wait_for_old_writer(
                box.task, box.spec, old.task, box.sources[path], is_single=storage is Storage.SINGLE_WRITER
            ):
                return True
        return False

    def _becomes_ready(self, agent, box: Container) -> bool:
        """Lets the program start. That of a bad image may exit or hang instead."""
        task, fault = box.task, fault_of(box.spec)
        if fault is Fault.EXITS:
            self.container_ends(agent, task.id)
            return False
        for path in box.paths(Storage.ANONYMOUS) if box.program.fills else ():
            if not box.read(path):
                self._write_file(box, path, box.program.files_in(path)[-1], is_confirmed=False)
        if fault is Fault.HANGS and box.port_wait(box.started_at) is not PortWait.RUNS:
            for path in box.program.paths:
                self._write_file(box, path, self.rng.choice(box.program.files_in(path)), is_confirmed=False)
            if (wait := box.port_wait(self.now)) is PortWait.WAITS:
                self._look_again(agent, task, 5.0)
                return False
            if wait is PortWait.FAILS:
                self._end(agent, task.id, NEVER_READY)
                return False
        if fault is not Fault.HANGS:
            box.open_port(self.now)
            self.mounts[task.id][2][:] = box.named_volumes()
        if fault is Fault.CRASHES:
            self.after(1.0, lambda: task.id in agent.running and self.write(task.id, agent.node_id))
            self.after(2.0, lambda: self.container_ends(agent, task.id))
        return True

    def _provide(self, agent, task: types.Task) -> None:
        box = self.boxes[task.id]
        self._mount_if_needed(agent, task, box.named_volumes())
        if any(box.shares(path, old) for path in box.paths(Storage.SINGLE_WRITER) for old in self._on(box.host)):
            raise FailedPrecondition("the volume allows a single writer")

    def _on(self, host: Host) -> list[Container]:
        return [each for each in self.running() if each.host is host]

    def starts(self, task: types.Task) -> None:
        box, service = self.boxes[task.id], self.snapshot.services.get(task.service_id)
        self.tell(f"    {box} starts on {box.host.name}")
        self.start_count += 1
        box.start(self.now)
        for other in self.running():
            self._check_beside(box, other)
            if other.slot == box.slot:
                other.is_replaced, other.successor = True, box
        if service is None or service.removing or self.snapshot.tasks[task.id].desired_state > types.TASK_STATE_RUNNING:
            box.is_replaced = True
            return
        self.note_slots()
        for (slot, path), writes in list(self.newest.items()):
            if slot.service_id != service.id and path in box.program.paths and writes & box.read(path):
                self.newest[box.slot, path] = self.newest.pop((slot, path))  # a rollback has taken it back
        for ledger in self._lasting(box):
            if table.is_cache_volume(box.program, ledger.path, has_opened=self._was_open(box)):
                self.cached |= ledger.forget_unused()
            ledger.take_back(box.slot, box.read(ledger.path), self.recreated[service.id])
        self._check(box)
        for ledger in self._lasting(box):
            replicas, must_share = service.spec.mode.replicated.replicas, self._must_share(box, ledger.path)
            ledger.check_new(box.slot, box.read(ledger.path), replicas, must_share=must_share)

    def _was_open(self, box: Container) -> bool:
        """Whether a node had seen a port of its service when the task was created."""
        return self.opened.get(box.task.service_id, inf) < seconds_of(box.task.meta.created_at)

    def _check_beside(self, box: Container, other: Container) -> None:
        """A database stops first, and its replicas have their own volumes. A single-writer volume has one writer."""
        is_database = table.role(box.program, has_opened=self._was_open(box)) is Role.DATABASE
        is_cut_off = other.task.node_id not in self.up()
        if not is_database and is_cut_off and any(box.shares(path, other) for path in box.program.paths):
            other.was_replaced_as_undeclared = True  # as on Docker; a later wait would protect nothing
        is_database &= not (is_cut_off and other.was_replaced_as_undeclared)
        for path in table.paths_with_data(box.program):
            storage = box.program.paths[path]
            is_replica = other.slot != box.slot and storage is Storage.DIRECTORY
            if box.shares(path, other) and (storage is Storage.SINGLE_WRITER or (is_database and not is_replica)):
                raise AssertionError(f"two tasks write to one directory: {box} and {other}, at {path}")

    def _must_share(self, box: Container, path: str) -> bool:
        """Whether a new replica needs the directory of the others."""
        if path not in table.common_volumes(box.program):
            return False
        role = table.role_of_replicas(box.program, has_opened=True)
        created_at = seconds_of(box.task.meta.created_at)
        others = [each for each in self.running() if each.task.service_id == box.task.service_id]
        is_written = any(each.written.get(path, inf) < created_at for each in others)
        before = [each.host for each in self.boxes.values() if each.slot == box.slot and each is not box]
        is_together = len({*before[-1:], *(each.host for each in others)}) == 1
        return role is Role.APPLICATION or (role is Role.UNDECLARED and is_written and is_together)

    def _lasting(self, box: Container) -> list[Ledger]:
        ledgers = filter(None, (self.ledgers.get((box.program, path)) for path in box.program.paths))
        return [each for each in ledgers if each.storage not in LOST_AT_RESTARTS]

    def _check(self, box: Container) -> None:
        self.note_slots()
        for ledger in self._lasting(box):
            if ledger.check(box.slot, box.read(ledger.path)):
                self.tell(f"    {ledger} has lost writes with its host")
                is_announced = ledger.storage is not Storage.FAILS_OVER or box.sources[ledger.path] in self.announced
                assert is_announced, f"status has not announced the failover of {ledger}"

    def note_slots(self) -> None:
        """Tells the ledgers which slots a user has removed, with their service or by scaling it."""
        services = {service.id: service for service in self.snapshot.services if not service.removing}
        tasks = (task for task in self.snapshot.tasks if task.desired_state != types.TASK_STATE_REMOVE)
        slots = {Slot(task.service_id, task.slot) for task in tasks if task.service_id in services}
        for ledger in self.ledgers.values():
            if ledger.storage is Storage.ANONYMOUS:
                ledger.keep_services(services)
            ledger.keep_slots(slots)
        for box in self.running():
            box.is_removed |= box.slot not in slots
            task = self.snapshot.tasks.get(box.task.id)
            if not box.is_removed and task is not None and task.desired_state <= types.TASK_STATE_RUNNING:
                replicas = services[box.task.service_id].spec.mode.replicated.replicas
                box.is_one_of_several = table.are_interchangeable(box.program, replicas)

    def write(self, task_id: str, node_id: str) -> None:
        box, agent = self.boxes[task_id], self.hosts_ever[node_id]
        if not box.is_serving or self.rng.random() >= self.write_rate:
            return
        self.note_slots()
        is_confirmed = box.has_opened and not (box.is_replaced or box.is_removed)
        if is_confirmed:
            self._check(box)
        for path in box.program.paths:
            self._write_file(box, path, self.rng.choice(box.program.files_in(path)), is_confirmed=is_confirmed)
        if (status := agent.tasks.get(task_id)) is not None:
            reported = status.SerializeToString()
            box.add_to(status)
            if status.SerializeToString() != reported:
                self.report(agent, task_id, status)
                self.report_volumes(node_id)

    def _write_file(self, box: Container, path: str, file: str, *, is_confirmed: bool) -> None:
        storage, before, write = box.program.paths[path], box.read(path), next(self.writes)
        box.write(path, file, write, self.now)
        self.mounts[box.task.id][2][:], self.written_at[write] = box.named_volumes(), self.now
        if table.is_cache_volume(box.program, path):
            self.cached.add(write)
        if is_data := table.is_data(box.program, path, file):
            box.with_data.add(path)
        if storage in OF_IMAGE and path in box.with_data:
            self.newest[box.slot, path] = {write, *(self.newest[box.slot, path] if box.is_replaced else ())}
        if not is_data:
            return
        ledger, is_reachable = self.ledgers[box.program, path], box.task.node_id in self.up()
        if not is_confirmed or not (is_reachable or storage not in table.UNNAMED or ledger.of(box.slot)):
            return
        if is_reachable:
            box.written.setdefault(path, self.now)
        starts_empty = storage is Storage.ANONYMOUS and box.is_one_of_several and not ledger.among(before)
        if storage not in LOST_AT_RESTARTS and not starts_empty:
            data = ledger.confirm(box.slot, write, before)
            data.may_be_lost &= not (is_reachable and box.task.desired_state == types.TASK_STATE_RUNNING)

    def report(self, agent, task_id: str, status: types.TaskStatus) -> None:
        if (box := self.boxes.get(task_id)) is not None:
            box.add_to(status)
            if agent.reachable and status.state == types.TASK_STATE_RUNNING:
                box.is_serving = True
                self.note_slots()
                if box.has_opened:
                    self.opened.setdefault(box.task.service_id, self.now)
        super().report(agent, task_id, status)

    def agent_step(self, agent, task_id: str) -> None:
        if task_id in agent.running and task_id not in self.snapshot.tasks:  # a real agent stops it as any other
            self.boxes[task_id].set_aside(self.written_at, self.now)
        super().agent_step(agent, task_id)

    def _end(self, agent, task_id: str, ending: Report) -> None:
        box = self.boxes[task_id] if task_id in agent.running else None
        if box is not None and (ending is not STOPPED or task_id in self.stopping):
            self.tell(f"    {box} ends on {box.host.name} {ending.error}")
            if ending is STOPPED:
                self.write(task_id, agent.node_id)  # many programs save as they stop
            if ending is HOST_RESTARTED:
                self.at_boot[box.host].append(box)
            else:
                box.set_aside(self.written_at, self.now)
        super()._end(agent, task_id, ending)

    # --------------------------------------------------------------------------------------------------------- checks

    def check(self) -> None:
        """Nodes of the swarm have all data, hosts have what is set aside, and `status` names what no task will get."""
        self.note_slots()
        disks = [self.hosts[id_].disk for id_ in self.snapshot.nodes.ids()]
        volumes = [(name, files) for disk in disks for name, files in disk.volumes.items()]
        directories = [*self.server.values(), *(each for disk in disks for each in disk.directories.values())]
        directories += (files for _, files in volumes)
        named: list[list[str]] = []  # one name of each list
        unopened = [self.program_of(each.spec) for each in self.snapshot.services if each.id not in self.opened]
        for ledger in self.ledgers.values():
            if ledger.program in unopened and table.is_cache_volume(ledger.program, ledger.path, has_opened=False):
                self.cached |= ledger.forget_unused()
            if ledger.storage not in WITH_COPIES:  # a copy lets its node go
                assert list(ledger.held_in(directories)) == ledger.data, f"no node has all writes to {ledger}"
            named += ([name for name, files in volumes if each.writes <= files] for each in ledger.data if each.is_left)
        self._check_set_aside()
        named += self._names_of_lost_files()
        said = self.status() if named else ""
        for names in named:
            is_counted = "-image." in names[0] and re.search(
                r"-image\.\S+ on \w+ and \d+ more", said
            )  # a long list is cut
            assert is_counted or any(name in said for name in names), f"status does not name {' or '.join(names)}"

    def _check_set_aside(self) -> None:
        """The files that need not pass on are still on some host."""
        unfinished = (*self.running(), *(box for boxes in self.at_boot.values() for box in boxes))
        kept = set().union(
            *(files for host in self.hosts.values() for files in host.disk.volumes.values()),
            *(files for box in unfinished for files in box.own.values()),
            *(files for box in self.boxes.values() if not box.started_at for files in box.own.values()),
        )
        assert self.cached <= kept, "files of a cache volume are gone"
        for (slot, path), writes in self.newest.items():
            assert writes & kept, f"the last written volume of slot {slot.number} at {path} is gone"
        for ledger in self.ledgers.values():
            assert all(each.writes <= kept for each in ledger.set_aside), f"{ledger} is gone with its service"

    def _names_of_lost_files(self) -> Iterator[list[str]]:
        """The files that `status` must name, because the next task gets those of its image."""
        for (slot, _), writes in self.newest.items():
            service = self.snapshot.services.get(slot.service_id)
            volumes = (each for id_ in self.up() for each in self.hosts[id_].disk.volumes.items())
            names = [name for name, files in volumes if writes & files and "-image." in name]
            if names and service is not None and not service.removing:
                yield names
        for box in self.running():
            task = self.snapshot.tasks.get(box.task.id)
            if task in self.serving(box.task.service_id) and task.node_id in self.up():
                yield from ([f"{path}/file"] for path in box.paths(Storage.PROJECT) if path in box.written)

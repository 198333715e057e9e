"""The real control plane with hosts that write to volumes, and a model of every acknowledged write.

The model knows nothing of versions. It checks these rules:

* A task starts only with contents that have every write which the managers know to exist, and which were not discarded.
* No copy, backup or removal destroys such a write, and no finding advises that.
* Two containers never use one directory at once.
"""

import copy
import re
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from itertools import count

from swarm.basics.clock import duration, timestamp
from swarm.basics.errors import Conflict, FailedPrecondition
from swarm.rules import volume_versions
from swarm.specs.scheduling.leases import LEASE
from swarm.v1.store_pb2 import Command, CommandResult
from swarm.v1.types_pb2 import (
    AVAILABILITY_ACTIVE,
    AVAILABILITY_PAUSE,
    MOUNT_TYPE_VOLUME,
    NODE_ROLE_MANAGER,
    NODE_STATE_DOWN,
    NODE_STATE_READY,
    NODE_STATE_UNKNOWN,
    TASK_STATE_STARTING,
    Contents,
    Volume,
    VolumeSpec,
)

from agent.volumes.copies import VolumeMetadata, copy_target_ids
from agent.volumes.leases import needs_lease
from agent.volumes.replication.generations import check_usable_on
from orchestrator.core.dispatcher.leader.nodes import NodeReady, PendingNodeChanges
from orchestrator.core.store import Create, Store, Update, copy_of, kinds
from orchestrator.core.store.changes import to_action
from orchestrator.core.volumes.backups.schedule import why_backup_cannot_start
from orchestrator.core.volumes.contents import needs_backup_repository_scan
from orchestrator.core.volumes.leftovers import nodes_with_removable_leftovers
from orchestrator.features.findings.storage.volumes import volume_findings
from orchestrator.features.findings.workloads.services import service_findings
from orchestrator.manager.offline import Cut, cut_changes
from tests.support.simulations.control_plane.deliveries import NoLoop
from tests.support.simulations.control_plane.reports import LEASE_EXPIRED, STOPPED, rejected
from tests.support.simulations.control_plane.world import DOWN_AFTER, World, service_spec
from tests.support.simulations.volumes.hosts import Files, Host

TICK = 5.0  # seconds between two writes of a container
COPY_EVERY, BACKUP_EVERY = 3, 11  # ticks
SLOW_STOP = 7.0  # seconds that a container needs to stop


@dataclass(frozen=True)
class Saved:
    """A snapshot of the swarm: its log, and what that knew to exist."""

    log: list[bytes]
    known: dict


class VolumeWorld(World):
    """One service `db` with one replica. `volumes` has its volumes, each with some of: copies, failover, backups."""

    def __init__(self, seed: int, volumes: dict[str, set[str]], *, nodes: int = 4, first: str = "") -> None:
        self.log: list[bytes] = []
        self.hosts: dict[str, Host] = {}
        self.names = sorted(volumes)
        self.known: dict[tuple[str, str], Files] = {}  # by node, or "removed", and volume
        self.given_up: defaultdict[str, set[int]] = defaultdict(set)
        self.doomed: set[str] = set()  # containers whose further writes are given up
        self.stopping: set[str] = set()
        self.latest: dict[str, tuple[VolumeMetadata, Files]] = {}  # the backups
        self.writes, self.numbers = count(1), count(nodes + 1)
        self.start_count = 0
        super().__init__(seed, nodes=nodes)
        for node_id in self.agents:
            self.hosts[node_id] = Host(node_id, self.rng)
        for node_id in ("n1", "n2"):
            manager = copy_of(self.snapshot.nodes[node_id])
            manager.role = manager.spec.desired_role = NODE_ROLE_MANAGER
            self._api([Update(manager)])
        for name, wanted in sorted(volumes.items()):
            spec = VolumeSpec(name=name)
            spec.copies.count = int("copies" in wanted)
            spec.backups.target = "/backups" * ("backups" in wanted)
            if "failover" in wanted:
                spec.copies.failover.CopyFrom(duration(30.0))
            if wanted:
                self._api([Create(Volume(id=self.new_id(), spec=spec))])
        self.report_all()
        self.deploy(first)
        self.after(TICK, lambda: self.tick(1))

    def deploy(self, first: str = "") -> None:
        """`first`: the node where the service starts. Nothing keeps it there."""
        spec = service_spec(1)
        for name in self.names:
            spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source=name, target=f"/{name}")
        others = [node_id for node_id in self.agents if first not in ("", node_id)]
        for node_id in others:
            self.set_availability(node_id, AVAILABILITY_PAUSE)
        self.create_service("db", spec)
        self.run(1.0 if first else 0.0)
        for node_id in others:
            self.set_availability(node_id, AVAILABILITY_ACTIVE)

    # ---------------------------------------------------------------------------------------------------------- views

    @property
    def db(self):
        service = self.snapshot.services.by_name("db")
        return None if service is None or service.removing else service

    @property
    def epoch(self) -> int:
        return self.snapshot.cluster.epoch

    def declared(self) -> list[Volume]:
        return sorted(self.snapshot.table(kinds.VOLUME), key=lambda volume: volume.spec.name)

    def assigned(self, node_id: str) -> list[Volume]:
        """The volumes that the node knows."""
        return self.declared()

    def up(self) -> list[str]:
        return sorted(id_ for id_, agent in self.agents.items() if agent.reachable)

    def findings(self):
        return [*volume_findings(self.snapshot, self.now), *service_findings(self.snapshot, self.now)]

    def mounted(self, *task_ids: str) -> list[str]:
        """The volumes of these tasks."""
        return self.names if task_ids else []

    def files(self, node_id: str, name: str) -> Files:
        return self.hosts[node_id].disk.volumes.get(name, frozenset())

    def needed(self, name: str, but: str = "") -> set[int]:
        """The writes that the latest backup has or the managers know to exist, and that were not discarded."""
        places = [*self.snapshot.nodes.ids(), "removed"]
        found = (self.known.get((place, name), ()) for place in places if place != but)
        return set(self.latest.get(name, (None, ()))[1]).union(*found) - self.given_up[name]

    # ------------------------------------------------------------------------------------------------------- the log

    def commit(self, author, changes):
        self.index += 1
        command = Command(schema=1, proposer="m", at=timestamp(self.now), actions=map(to_action, changes))
        self.log.append(command.SerializeToString())
        before = self.snapshot
        result = CommandResult.FromString(self.store.apply(self.index, self.log[-1]))
        for volume in self.declared():
            old = before.table(kinds.VOLUME).get(volume.id) or Volume()
            if volume.home != old.home:
                self._primary_changed(old, volume, by_operator=author == "operator")
                self.after(0.01, self.report_all)
        self.after(0.0, self.deliver)
        return result

    def _primary_changed(self, old: Volume, new: Volume, *, by_operator: bool) -> None:
        """The operator may give up anything. A failover gives up only what no node but the lost primary node has."""
        name, primary = new.spec.name, new.home
        is_chosen = bool(old.home.promoted_node_id) or by_operator
        if (
            primary.generation == old.home.generation
            or not primary.node_id
            or not (is_chosen or primary.HasField("contents_at"))
        ):
            return
        disk = self.hosts[primary.node_id].disk
        if not primary.HasField("contents_at"):
            chosen = disk.volumes.get(name, frozenset())
        else:
            chosen = disk.copies.get(name, (None, frozenset()))[1] if primary.contents_at.seconds else frozenset()
        self.give_up(name, but=chosen if is_chosen else chosen | self.needed(name, but=old.home.node_id))

    def give_up(self, name: str, but=frozenset()) -> None:
        self.given_up[name] |= set(range(next(self.writes))) - set(but)
        self.doomed |= set(self.containers())

    def save(self) -> Saved:
        return Saved(list(self.log), dict(self.known))

    def restore(self, saved: Saved) -> None:
        """The manager n1 restores a snapshot. The agents connect one after the other."""
        seen, self.store, self.log, self.known = self.epoch, Store(), list(saved.log), dict(saved.known)
        for self.index, entry in enumerate(self.log, 1):  # noqa: B020
            self.store.apply(self.index, entry)
        _, self.watch = self.store.watch(loop=NoLoop())
        self.commit("restore", cut_changes(self.snapshot, Cut("r", "n1", "n1", "192.168.0.1:2378", seen), self.now))
        self.new_leader()
        for node_id in sorted(self.agents):
            if node_id not in self.snapshot.nodes:
                self.expel(node_id)
            elif self.agents[node_id].reachable:
                self.agents[node_id].reachable = False
                self.after(self.rng.uniform(0.0, DOWN_AFTER), lambda id_=node_id: self.heal(id_))
        for node in self.snapshot.nodes:
            self.after(
                DOWN_AFTER + 1, lambda id_=node.id: id_ in self.up() or self.set_node_state(id_, NODE_STATE_DOWN)
            )
        self.run(DOWN_AFTER + 2)

    # --------------------------------------------------------------------------------------------------------- nodes

    def expel(self, node_id: str) -> None:
        """The host is no member any more, and its containers end. It keeps its disk."""
        self.agents.pop(node_id).running.clear()

    def join(self, old_id: str) -> None:
        host = self.hosts.pop(old_id)
        node_id = self.add_node(next(self.numbers))
        self.set_node_state(node_id, NODE_STATE_UNKNOWN)  # until its first report
        self.hosts[node_id] = host
        host.restart()
        self.report_volumes(node_id)

    def cut(self, node_id: str) -> None:
        super().cut(node_id)
        self._let_leases_expire(self.agents[node_id])

    def _let_leases_expire(self, agent) -> None:
        if any(map(needs_lease, self.declared())):
            back_at = agent.back_at
            self.after(LEASE, lambda: agent.back_at == back_at and not agent.reachable and self.kill(agent))

    def kill(self, agent) -> None:
        for task_id in sorted(agent.running):
            self._end(agent, task_id, LEASE_EXPIRED)

    def heal(self, node_id: str) -> None:
        if node_id in self.agents:
            self.agents[node_id].reachable = True
            self.report_volumes(node_id)
            super().heal(node_id)

    def report_all(self) -> None:
        for node_id in self.up():
            self.report_volumes(node_id)

    def report_volumes(self, node_id: str) -> None:
        """The agent follows its assignments, and sends its description."""
        host, agent = self.hosts[node_id], self.agents.get(node_id)
        if agent is None or not agent.reachable or node_id not in self.snapshot.nodes:
            return
        assigned, used = self.assigned(node_id), set(self.mounted(*agent.running))
        for volume in assigned:
            name, primary = volume.spec.name, volume.home
            if host.compared_with.get(name) != primary.next_node_id:
                host.compared_with.pop(name, None)
            is_in_place = primary.filled or primary.generation == 1 or host.is_primary(volume) or primary.keeps_own
            if primary.node_id not in ("", node_id):
                host.hear_of_primary(volume, self.epoch)
            elif primary.node_id and not primary.HasField("leaving_since") and (is_in_place or name not in used):
                with suppress(FailedPrecondition):
                    if name in (host.disk.volumes if is_in_place else host.disk.copies):
                        host.activate(volume, self.epoch, self.now)
        description = copy_of(self.snapshot.nodes[node_id]).description
        host.describe(description, node_id, assigned, used)
        intents = PendingNodeChanges()
        intents.put(node_id, NodeReady("boot", description))
        for name in self.names:
            self.known[node_id, name] = self.files(node_id, name) | host.disk.copies.get(name, (None, frozenset()))[1]
        if changes := intents.changes(self.snapshot, self.now):
            self.commit("dispatcher", changes)

    # ---------------------------------------------------------------------------------------------------- containers

    def _advance(self, agent, task, following) -> None:
        if following == TASK_STATE_STARTING:
            if not agent.reachable or agent is not self.agents.get(agent.node_id):
                return  # it resumes when the host is back
            try:
                self._provide(agent, task)
            except FailedPrecondition as error:
                self._end(agent, task.id, rejected(str(error)))
                return
        super()._advance(agent, task, following)
        if following == TASK_STATE_STARTING:
            self.report_volumes(agent.node_id)

    def _provide(self, agent, task) -> None:
        host, names = self.hosts[agent.node_id], self.mounted(task.id)
        for volume in self.declared():
            if volume.spec.name in names and volume.home.node_id:
                check_usable_on(volume, agent.node_id)
                host.activate(volume, self.epoch, self.now)
        for name in names:
            host.provide(name, self.now)
        assert set(names).isdisjoint(self.mounted(*agent.running)), f"two containers write on {agent.node_id}"
        for name in names:
            lacking = self.needed(name) - self.files(agent.node_id, name)
            assert not lacking, f"a task starts on {agent.node_id}, where {name} lacks {len(lacking)} known writes"
        self.start_count += 1

    def _end(self, agent, task_id, ending) -> None:
        if ending is STOPPED and task_id in agent.running and task_id not in self.stopping:
            self.stopping.add(task_id)
            agent.busy.add(task_id)
            self.after(SLOW_STOP, lambda: self.agent_step(agent, task_id))
            return
        super()._end(agent, task_id, ending)
        if agent.node_id in self.hosts:
            self.report_volumes(agent.node_id)

    def write(self, task_id: str, node_id: str) -> None:
        for name in self.mounted(task_id):
            write = next(self.writes)
            self.hosts[node_id].disk.volumes[name] |= {write}
            self.given_up[name] |= {write} if task_id in self.doomed else set()

    def tick(self, number: int) -> None:
        self.after(TICK, lambda: self.tick(number + 1))
        for task_id, node_id in sorted(self.containers().items()):
            self.write(task_id, node_id)
        for volume in self.declared():
            if needs_backup_repository_scan(self.snapshot, volume):
                self._note_latest(copy_of(volume))
        for volume in self.declared():
            if volume.home.node_id in self.up() and self.hosts[volume.home.node_id].is_primary(volume):
                if self.is_due(volume, number) or volume.home.next_node_id:
                    self._copy(volume)
                if number % BACKUP_EVERY == 0 and volume.spec.backups.target:
                    self._back_up(volume)
        self.report_all()

    def is_due(self, volume: Volume, tick: int) -> bool:
        return tick % COPY_EVERY == 0

    def _copy(self, volume: Volume) -> None:
        name, primary = volume.spec.name, volume.home
        source, in_use = self.hosts[primary.node_id], name in self.mounted(*self.agents[primary.node_id].running)
        targets = [node_id for node_id in copy_target_ids(volume) if node_id in self.up()]
        if not targets or primary.conflict or (in_use and primary.HasField("leaving_since")):
            return
        label = source.label(volume, in_use=in_use)
        label.contents_at.CopyFrom(timestamp(self.now))
        if primary.HasField("leaving_since"):
            label.left_at.CopyFrom(primary.leaving_since)
        self.report_volumes(primary.node_id)
        for node_id in targets:
            with suppress(Conflict):
                target = self.hosts[node_id]
                lost = target.receive(volume, copy.deepcopy(label), self.files(primary.node_id, name))
                assert not lost - self.given_up[name], f"a round overwrites a newer copy of {name} on {node_id}"
                if node_id == primary.next_node_id:
                    source.compared_with[name] = node_id

    def _back_up(self, volume: Volume) -> None:
        volume = copy_of(self.snapshot.table(kinds.VOLUME)[volume.id])
        name, node_id = volume.spec.name, volume.home.node_id
        if why_backup_cannot_start(self.snapshot, volume):
            return
        label = self.hosts[node_id].label(volume, in_use=bool(self.agents[node_id].running))
        label.contents_at.CopyFrom(timestamp(self.now))
        self.report_volumes(node_id)
        about, files = self.latest.get(name, (VolumeMetadata(), frozenset()))
        if not (
            volume_versions.has_version(about)
            and volume_versions.has_version(label)
            and volume_versions.conflicts_with(label, about)
        ):
            lost = files - self.files(node_id, name) - self.given_up[name]
            assert not lost, f"an older state of {name} becomes the latest backup"
            self.latest[name] = label, self.files(node_id, name)
        self._note_latest(copy_of(self.snapshot.table(kinds.VOLUME)[volume.id]))

    def _note_latest(self, volume: Volume) -> None:
        name, volume.backup.checked_epoch = volume.spec.name, self.epoch
        if name in self.latest:
            about = self.latest[name][0]
            volume.backup.contents_at.CopyFrom(about.contents_at)
            unknown = Contents(contents_at=about.contents_at)
            volume.backup.newest.CopyFrom(
                volume_versions.summary(name, about) if volume_versions.has_version(about) else unknown
            )
        self.commit("backups", [Update(volume)])

    def check_advice(self) -> None:
        """No finding advises to remove writes that are needed, and that the volume in use lacks, unless it first saves them."""
        for volume in self.declared():
            name, primary = volume.spec.name, volume.home.node_id
            for node_id in (
                nodes_with_removable_leftovers(self.snapshot, name) & set(self.up()) if primary in self.up() else ()
            ):
                assert self.files(node_id, name) <= self.files(primary, name), f"{node_id} has writes of its own"
        for finding in self.findings():
            saves_first = re.search(r"volume backup (--node \S+ \S+) > FILE; then, .* volume rm \1$", finding.advice)
            if finding.problem.startswith("is in use on") and "volume rm" in finding.advice and not saves_first:
                primary = finding.problem.split()[4].rstrip(";")
                holders = [
                    node
                    for node in self.snapshot.nodes.with_volume(finding.name)
                    if node.status.state == NODE_STATE_READY
                ]
                ours = [node.id for node in holders if node.description.hostname == primary and node.id in self.up()]
                for node in holders if ours else ():
                    lost = (
                        self.files(node.id, finding.name) - self.files(ours[0], finding.name)
                        if node.id in self.up()
                        else ()
                    )
                    assert not lost, f"status advises to remove writes that only {node.id} has"

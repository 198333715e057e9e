"""Draws the commands of an operator, who never says `--force` or `--yes`, and the failures of hosts."""

from collections.abc import Callable
from dataclasses import dataclass

from swarm.basics.clock import duration
from swarm.basics.errors import SwarmError
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import PRUNING_WHEN_SERVED

from orchestrator.api.nodes import changes as nodes
from orchestrator.api.services import requests
from orchestrator.api.volumes import moves
from orchestrator.core.services import changes as services
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.core.store.states import has_run
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import deploying, rollbacks
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import merged
from tests.simulation.control_plane.leader import stop_leaders
from tests.simulation.volumes.ordinary.programs import (
    FAILOVER,
    IDLE,
    NAMED,
    ON_SERVER,
    STACKS,
    WITH_COPIES,
    Program,
    Storage,
    program_of,
)
from tests.simulation.volumes.ordinary.world import FIRST_MANAGER, StorageWorld

STACK = "s"
STEPS = 24
PAUSES = (0.2, 1, 4, 10, 20, 40, 75)  # seconds after a step


@dataclass
class Entry:
    """A service in the operator's file."""

    program: Program
    key: str
    replicas: int
    volume: str = ""

    def spec(self) -> types.ServiceSpec:
        return self.program.spec(STACK, self.key, self.replicas, self.volume)


class Operator:
    def __init__(self, world: StorageWorld, programs: list[Program]) -> None:
        self.world, self.rng = world, world.rng
        self.entries = [Entry(each, each.name, self.rng.randint(1, each.most_replicas)) for each in programs]
        self.version = 1

    def take(self, step: str) -> None:
        try:
            getattr(self, step)()
        except SwarmError as error:
            self.world.tell(f"    refused: {error}")
        self.world.run(0)
        self.world.note_slots()

    def _write(self, *commits) -> None:
        for changes in filter(None, commits):
            self.world._api(changes)
            self.world.deliver()

    def _services(self) -> list[types.Service]:
        return sorted((each for each in self.world.snapshot.services if not each.removing), key=lambda each: each.id)

    def _service(self) -> types.Service:
        if not (found := self._services()):
            self.create()
        return self.rng.choice(found or self._services())

    def _node(self, among: list[str] | None = None) -> str:
        """Mostly one with tasks or files, because commands and failures matter there."""
        world = self.world
        ids = sorted(set(world.agents if among is None else among) - {FIRST_MANAGER})
        busy = [each for each in ids if world.agents[each].running]
        having = [each for each in ids if world.hosts[each].disk.volumes or world.hosts[each].disk.directories]
        return self.rng.choice(self.rng.choice((ids, busy or ids, busy or having or ids, having or ids)) or [""])

    def _any_node(self) -> str:
        return self.rng.choice(sorted(self.world.agents.keys() - {FIRST_MANAGER}) or [FIRST_MANAGER])

    def set_up(self) -> None:
        world = self.world
        cluster = copy_of(world.snapshot.cluster)
        cluster.spec.safe_updates = True
        self._write([Update(cluster)])
        world.set_availability(FIRST_MANAGER, types.AVAILABILITY_DRAIN)
        role = self.rng.choice((types.NODE_ROLE_WORKER, types.NODE_ROLE_MANAGER))
        for node_id in ("n2", "n3"):
            self._set_role(node_id, role)
        world.write_rate = self.rng.choice((1.0, 1.0, 0.3, 0.1))
        world.tell(f"{len(world.consensus().members)} managers, write rate {world.write_rate}")
        for entry in self.entries:
            for mount in entry.spec().task.container.mounts:
                self._prepare(entry.program, mount)
        self.take(self.rng.choice(("create", "deploy", "deploy")))

    def _prepare(self, program: Program, mount: types.Mount) -> None:
        """Declares a volume with copies. Another one may be there already, with files of a removed service."""
        world, storage = self.world, program.paths[mount.target]
        if storage in WITH_COPIES:
            copies = {"count": 1, "failover": duration(FAILOVER) if storage is Storage.FAILS_OVER else None}
            self._write([Create(types.Volume(id=world.new_id(), spec={"name": mount.source, "copies": copies}))])
        elif storage is Storage.VOLUME and self.rng.random() < 0.3:
            self._leave_idle(program, mount.target, mount.source)

    def _leave_idle(self, program: Program, path: str, name: str) -> None:
        world, node_id = self.world, self._any_node()
        world.tell(f"{node_id} has the idle volume {name}")
        world.leave(node_id, name)
        world.ledgers[program, path].confirm(None, *world.files(node_id, name), frozenset())

    def add_idle(self, program: Program) -> None:
        """A service that is created only at the end, and whose volume is there from the beginning."""
        self.later = Entry(program, program.name, 1)
        (mount,) = self.later.spec().task.container.mounts
        self._leave_idle(program, mount.target, mount.source)

    # ------------------------------------------------------------------------------------------------------ services

    def create(self) -> None:
        """Those that are missing."""
        world, running = self.world, {program_of(each.spec) for each in self._services()}
        for entry in self.entries:
            if entry.program not in running:
                world.tell(f"service create --replicas {entry.replicas} {STACK}_{entry.key}")
                self._write(services.create_service(world.snapshot, entry.spec(), ids=world.new_id).changes)

    def _update(
        self, service: types.Service, words: str, change: Callable[[types.ServiceSpec], object], **fields
    ) -> None:
        world = self.world
        world.tell(f"service {words} {service.spec.name}")
        request = control.UpdateServiceRequest(
            reference=service.id, version=service.meta.version, spec=service.spec, **fields
        )
        change(request.spec)
        self._write(requests.change_service(world.snapshot, request, world.now, ids=world.new_id).changes)

    def _renew(self, spec: types.ServiceSpec) -> None:
        self.version += 1
        spec.task.container.image = f"{program_of(spec).name}:{self.version}"

    def update(self) -> None:
        self._update(self._service(), "update --image", self._renew)

    def start_first(self) -> None:
        def change(spec: types.ServiceSpec) -> None:
            spec.update.order = types.UPDATE_ORDER_START_FIRST
            self._renew(spec)

        self._update(self._service(), "update --update-order start-first --image", change)

    def _constrain(self, service: types.Service, constraints: list[str]) -> None:
        def change(spec: types.ServiceSpec) -> None:
            spec.task.placement.constraints[:] = constraints

        self._update(service, f"update with the constraints {constraints}", change)

    def constrain(self) -> None:
        used, other = (self.world.hosts[each or FIRST_MANAGER].name for each in (self._node(), self._any_node()))
        choices = [], [f"node.hostname!={used}"], [f"node.hostname=={other}"]
        self._constrain(self._service(), self.rng.choice(choices))

    def _scale(self, service: types.Service, replicas: int) -> None:
        self._update(service, f"scale to {replicas}", lambda spec: setattr(spec.mode.replicated, "replicas", replicas))

    def scale(self) -> None:
        service = self._service()
        counts = set(range(program_of(service.spec).most_replicas + 1)) - {service.spec.mode.replicated.replicas}
        self._scale(service, self.rng.choice(sorted(counts)))

    def roll_back(self) -> None:
        self._update(self._service(), "rollback", lambda _: None, rollback=True)

    def _set_stopped(self, service: types.Service, stopped: bool) -> None:
        self.world.tell(f"service {'stop' if stopped else 'start'} {service.spec.name}")
        self._write(requests.set_stopped(service, stopped))

    def stop(self) -> None:
        self._set_stopped(self._service(), True)

    def start(self) -> None:
        for service in self._services():
            if service.stopped:
                self._set_stopped(service, False)
        for service in self._services():
            if not service.spec.mode.replicated.replicas:
                self._scale(service, 1)
        self.create()

    def remove(self) -> None:
        service = self._service()
        self.world.tell(f"service rm {service.spec.name}")
        self._write(services.remove_service(self.world.snapshot, service))

    def move_service(self) -> None:
        world, service = self.world, self._service()
        slot = self.rng.choice(("", "", ".1", ".2")[: 2 + 2 * (service.spec.mode.replicated.replicas > 1)])
        request = control.MoveServiceRequest(reference=service.spec.name + slot, node=self._any_node())
        world.tell(f"service move {request.reference} {request.node}")
        self._write(moves.move(world.snapshot, request, world.now, ids=world.new_id)[0])

    def move_volume(self) -> None:
        world = self.world
        if names := sorted({name for host in world.hosts.values() for name in host.disk.volumes}):
            request = control.MoveVolumeRequest(name=self.rng.choice(names), node=self._any_node())
            world.tell(f"volume move {request.name} {request.node}")
            self._write(moves.move_volume(world.snapshot, request, world.now, ids=world.new_id)[0])

    # -------------------------------------------------------------------------------------------------------- stacks

    def deploy(self, entries: list[Entry] | None = None) -> None:
        """The file keeps `entries` if the managers accept them."""
        world, entries = self.world, entries or self.entries
        stack = Stack(STACK, services=[entry.spec() for entry in entries])
        world.tell(f"stack deploy --prune with {[(each.key, each.replicas, each.volume) for each in entries]}")
        for spec in stack.services:
            self._renew(spec)
            if stored := world.snapshot.services.by_name(spec.name):
                spec.CopyFrom(merged(spec, stored.spec))
        options, request = ReleaseOptions(pruning=PRUNING_WHEN_SERVED), control.DeployStackRequest(name=STACK)
        self._write(
            *deploying.deploy(world.snapshot, stack, options, world.now, request=request, ids=world.new_id).commits
        )
        self.entries = entries

    def _deploy_with(self, chosen: Entry, **changes: str) -> None:
        self.deploy([Entry(**vars(each) | changes) if each is chosen else each for each in self.entries])

    def rename_service(self) -> None:
        entry = self.rng.choice(self.entries)
        self._deploy_with(entry, key=f"{entry.program.name}{self.version}")

    def rename_volume(self) -> None:
        """Gives the volume of a running service another name in its file.

        It waits until a task has started, because a volume without files may be replaced freely."""
        started = {task.service_id for task in self.world.snapshot.tasks if has_run(task)}
        running = {program_of(each.spec) for each in self._services() if each.id in started}
        entry = self.rng.choice(self.entries)
        if entry.program in running and set(entry.program.paths.values()) <= set(NAMED):
            self._deploy_with(entry, volume=f"volume{self.version}")

    def roll_back_stack(self) -> None:
        world = self.world
        world.tell("stack rollback")
        made = rollbacks.roll_back(world.snapshot, STACK, 0, world.now, ids=world.new_id, options=ReleaseOptions())
        self._write(*made.commits)

    # --------------------------------------------------------------------------------------------------------- nodes

    def _update_node(self, node_id: str, **fields: int) -> None:
        world = self.world
        node = world.snapshot.nodes[node_id]
        spec = copy_of(node).spec
        spec.MergeFrom(types.NodeSpec(**fields))
        self._write(nodes.update_node(node, spec, node.meta.version, world.consensus(), world.snapshot))

    def _set_role(self, node_id: str, role: int) -> None:
        self._update_node(node_id, desired_role=role)
        node = copy_of(self.world.snapshot.nodes[node_id])
        node.role = role
        self._write([Update(node)])

    def drain(self) -> str:
        if node_id := self._node():
            self.world.tell(f"node drain {node_id}")
            self._update_node(node_id, availability=types.AVAILABILITY_DRAIN)
        return node_id

    def activate(self) -> None:
        for node in sorted(self.world.snapshot.nodes, key=lambda node: node.id):
            if node.id != FIRST_MANAGER and node.spec.availability != types.AVAILABILITY_ACTIVE:
                self.world.tell(f"node update --availability active {node.id}")
                self._update_node(node.id, availability=types.AVAILABILITY_ACTIVE)

    def demote(self, node_id: str = "") -> None:
        if node_id := node_id or self._node([each.member.node_id for each in self.world.consensus().members]):
            self.world.tell(f"node demote {node_id}")
            self._set_role(node_id, types.NODE_ROLE_WORKER)

    def remove_node(self, node_id: str = "") -> None:
        """As `status` says, the operator first makes sure that the host is off if no lease stops its writer."""
        world = self.world
        if not (node_id := node_id or self._node(sorted(world.agents.keys() - set(world.up())))):
            return
        if world.snapshot.nodes[node_id].role == types.NODE_ROLE_MANAGER:
            self.demote(node_id)
        world.tell(f"node rm {node_id}")
        changes = nodes.remove_node(
            world.snapshot, world.snapshot.nodes[node_id], world.consensus(), world.now, force=False
        )
        running = world.agents[node_id].running
        if any(world.boxes[id_].paths(*ON_SERVER) and not world.started[id_].lease for id_ in running):
            world.crash(node_id)
        world.forget_directories(node_id)
        del world.agents[node_id]
        self._write(changes)

    def retire(self) -> None:
        """Removes a server, and does not always wait until its drain has ended."""
        if node_id := self.drain():
            self.world.run(self.rng.choice((5, 20, 45, 45)))
            if self._may_fail(node_id):
                self.power_cut(node_id)
                self.world.run(5)
                self.remove_node(node_id)

    # ------------------------------------------------------------------------------------------------------ failures

    def _may_fail(self, node_id: str) -> bool:
        """Whether the managers keep their quorum without it."""
        members = self.world.consensus().members
        return 2 * sum(each.reachable and each.member.node_id != node_id for each in members) > len(members)

    def _victim(self) -> str:
        return self._node([each for each in self.world.up() if self._may_fail(each)])

    def silence(self) -> None:
        if node_id := self._victim():
            self.world.tell(f"{node_id} falls silent")
            self.world.cut(node_id)

    def power_cut(self, node_id: str = "") -> None:
        if node_id := node_id or self._victim():
            self.world.tell(f"{node_id} loses power")
            self.world.crash(node_id)

    def reboot(self) -> None:
        world = self.world
        if node_id := self._victim():
            world.tell(f"{node_id} announces a reboot")
            world.hosts[node_id].is_shutting_down = True
            world.report_volumes(node_id)
            world.run(self.rng.choice((2, 12)))
            self.power_cut(node_id)
            world.run(self.rng.choice((10, 80)))
            self.come_back(node_id)

    def come_back(self, node_id: str = "") -> None:
        world = self.world
        if node_id := node_id or self.rng.choice(sorted(world.hosts.keys() - set(world.up())) or [""]):
            world.tell(f"{node_id} {'is back' if node_id in world.agents else 'joins again'}")
            world.heal(node_id)

    def elect(self) -> None:
        self.world.tell("another manager leads")
        self.world.new_leader()

    # ------------------------------------------------------------------------------------------------------- the end

    def recover(self) -> None:
        """All hosts come back and take tasks. Then each service must run, and the world checks with which data."""
        world = self.world
        while world.hosts.keys() - set(world.up()):
            self.come_back()
        self.activate()
        world.run(30)
        self.entries.append(self.later)
        self.take("start")
        for service in self._services():
            if service.spec.task.placement.constraints:
                self._constrain(service, [])
        for _ in range(20):
            world.run(15)
            if self._all_run():
                return
            self.take("start")  # a release may have rolled back
        raise AssertionError(f"a service does not run although all hosts are back:\n{world.status()}")

    def _all_run(self) -> bool:
        found = self._services()
        return {program_of(each.spec) for each in found} == {each.program for each in self.entries} and all(
            len(self.world.serving(each.id)) == each.spec.mode.replicated.replicas > 0 for each in found
        )


WEIGHTS = {
    **dict.fromkeys(("come_back", "start"), 4),
    **dict.fromkeys(("constrain", "scale", "drain", "activate", "silence", "power_cut"), 3),
    **dict.fromkeys(("update", "move_service", "move_volume", "remove_node", "retire", "reboot", "deploy"), 2),
    **dict.fromkeys(("start_first", "roll_back", "stop", "remove", "demote", "elect"), 1),
    **dict.fromkeys(("rename_service", "rename_volume", "roll_back_stack"), 1),
}


def play(seed: int, stack: str = "") -> StorageWorld:
    """One history. A failure has the story as its note."""
    stack = stack or sorted(STACKS)[seed % len(STACKS)]
    world = StorageWorld(seed)
    world.tell(f"the stack {stack}")
    operator = Operator(world, STACKS[stack])
    try:
        operator.add_idle(IDLE)
        operator.set_up()
        world.run(world.rng.choice(PAUSES))
        for step in world.rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=STEPS):
            operator.take(step)
            world.run(world.rng.choice(PAUSES))
            world.check()
        operator.recover()
        world.check()
    except Exception as error:
        error.add_note("\n".join(world.story))
        raise
    finally:
        stop_leaders()
    return world

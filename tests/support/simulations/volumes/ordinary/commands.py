"""Draws the commands of an operator, who never says `--force` or `--yes`, and the failures of hosts."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from swarm.basics.clock import duration
from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.basics.names import DATABASE_LABEL
from swarm.specs.storage.roles import DATABASE_PORTS
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import PRUNING_WHEN_SERVED

from orchestrator.api.nodes import changes as nodes
from orchestrator.api.services import requests
from orchestrator.api.volumes import moves
from orchestrator.core.queries.update_status import is_paused
from orchestrator.core.services import changes as services
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.core.store.states import has_run
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import deploying, rollbacks
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import merged
from tests.support.simulations.volumes.ordinary import table
from tests.support.simulations.volumes.ordinary.programs import (
    FAILOVER,
    NAMED,
    ON_SERVER,
    OTHER,
    WITH_COPIES,
    Fault,
    Program,
    Storage,
    fault_of,
)
from tests.support.simulations.volumes.ordinary.table import Role
from tests.support.simulations.volumes.ordinary.world import FIRST_MANAGER, StorageWorld

STACK = "s"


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
        self.docker_share = 0.0  # of the commands for single services

    def take(self, step: str) -> None:
        try:
            getattr(self, step)()
        except SwarmError as error:
            self.world.tell(f"    refused: {error}")
            if isinstance(error, FailedPrecondition) and DATABASE_LABEL in str(error):
                for entry in self.entries:  # the operator gives up the replicas instead of choosing
                    entry.replicas = 1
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
        self.docker_share = self.rng.choice((0.0, 0.5, 1.0))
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
        elif mount.target in table.common_volumes(program) and self.rng.random() < 0.3:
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

    def _uses_docker(self) -> bool:
        return self.rng.random() < self.docker_share

    def _pinned(self, spec: types.ServiceSpec) -> types.ServiceSpec:
        """Adds what the API reads from the image."""
        program = self.world.program_of(spec)
        if program.is_exposed and program.port in DATABASE_PORTS and program.label is None:
            spec.image_database_port = program.port
        return spec

    @contextmanager
    def _checking_refusal(self, specs: Iterable[types.ServiceSpec], *, by_docker: bool) -> Iterator[None]:
        """swarmctl refuses to add undeclared replicas with one volume, and names both ways out. Nothing else needs that."""
        roles = set[Role]()
        for spec in specs:
            program, old = (
                self.world.program_of(spec),
                self.world.snapshot.services.by_name(spec.name) or types.Service(),
            )
            is_more = spec.mode.replicated.replicas > max(1, old.spec.mode.replicated.replicas)
            has_opened = old.id in self.world.opened
            if is_more and table.common_volumes(program, has_opened=has_opened) and not by_docker:
                roles.add(table.role_of_replicas(program, has_opened=has_opened))
        try:
            yield
        except FailedPrecondition as error:
            has_primary = Role.DATABASE in roles and "only one node can use" in str(
                error
            )  # so only one replica could run
            moved = (each.spec.name for each in self.world.snapshot.volumes if each.home.node_id)
            is_moved_cache = not roles and any(f"the volume {name}," in str(error) for name in moved)  # see volumes.md
            if "{{.Task.Slot}}" in str(error) and not has_primary and not is_moved_cache:
                assert Role.UNDECLARED in roles, f"replicas are refused although the table allows them: {error}"
                assert f"{DATABASE_LABEL}=false" in str(error)
            raise
        assert Role.UNDECLARED not in roles, "undeclared replicas with one volume are accepted"

    def create(self) -> None:
        """Those that are missing."""
        world, running = self.world, {self.world.program_of(each.spec) for each in self._services()}
        for entry in self.entries:
            if entry.program not in running:
                request = control.CreateServiceRequest(spec=self._pinned(entry.spec()))
                request.spec.docker_defaults = by_docker = self._uses_docker()
                world.tell(f"{'docker ' * by_docker}service create --replicas {entry.replicas} {request.spec.name}")
                with self._checking_refusal([request.spec], by_docker=by_docker):
                    changes = requests.create_service(world.snapshot, request, ids=world.new_id).changes
                world.is_rolling_back = False
                self._write(changes)

    def _update(
        self, service: types.Service, words: str, change: Callable[[types.ServiceSpec], object], **fields
    ) -> None:
        world, by_docker = self.world, self._uses_docker()
        world.tell(f"{'docker ' * by_docker}service {words} {service.spec.name}")
        request = control.UpdateServiceRequest(
            reference=service.id, version=service.meta.version, spec=service.spec, always_write=by_docker, **fields
        )
        change(request.spec)
        with self._checking_refusal([request.spec], by_docker=by_docker):
            changes = requests.change_service(world.snapshot, request, world.now, ids=world.new_id).changes
        self._write(changes)

    def _renew(self, spec: types.ServiceSpec, fault: Fault | None = None) -> None:
        self.version += 1
        spec.task.container.image = f"{self.world.program_of(spec).name}:{self.version}" + (
            f"-{fault.value}" if fault else ""
        )

    def release_bad_image(self, service: types.Service | None = None, fault: Fault | None = None) -> None:
        service, fault = service or self._service(), fault or self.rng.choice((Fault.EXITS, Fault.CRASHES))
        if self.rng.random() < 0.5:
            self._update(service, f"update --image that {fault.value}", lambda spec: self._renew(spec, fault))
        else:
            self.deploy(faults={self.world.program_of(service.spec): fault})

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
        counts = set(range(self.world.program_of(service.spec).most_replicas + 1)) - {
            service.spec.mode.replicated.replicas
        }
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
        changes = moves.move(world.snapshot, request, world.now, ids=world.new_id)[0]
        world.moved.update(each.object.id for each in changes if isinstance(each, Create))
        self._write(changes)

    def move_volume(self) -> None:
        world = self.world
        if names := sorted({name for host in world.hosts.values() for name in host.disk.volumes}):
            request = control.MoveVolumeRequest(name=self.rng.choice(names), node=self._any_node())
            world.tell(f"volume move {request.name} {request.node}")
            self._write(moves.move_volume(world.snapshot, request, world.now, ids=world.new_id)[0])

    # -------------------------------------------------------------------------------------------------------- stacks

    def deploy(self, entries: list[Entry] | None = None, faults: Mapping[Program, Fault] = {}) -> None:
        """The file keeps `entries` if the managers accept them."""
        world, entries = self.world, entries or self.entries
        stack = Stack(STACK, services=[entry.spec() for entry in entries])
        for spec in stack.services:
            self._renew(spec, faults.get(world.program_of(spec)))
            if stored := world.snapshot.services.by_name(spec.name):
                spec.CopyFrom(merged(spec, stored.spec))
            self._pinned(spec)
        shown = [
            (one.key, one.replicas, one.volume, spec.task.container.image)
            for one, spec in zip(entries, stack.services, strict=True)
        ]
        world.tell(f"stack deploy --prune with {shown}")
        options, request = ReleaseOptions(pruning=PRUNING_WHEN_SERVED), control.DeployStackRequest(name=STACK)
        with self._checking_refusal(stack.services, by_docker=False):
            made = deploying.deploy(world.snapshot, stack, options, world.now, request=request, ids=world.new_id)
        world.is_rolling_back = False
        self._write(*made.commits)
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
        running = {self.world.program_of(each.spec) for each in self._services() if each.id in started}
        entry = self.rng.choice(self.entries)
        if entry.program in running and set(entry.program.paths.values()) <= set(NAMED):
            self._deploy_with(entry, volume=f"volume{self.version}")

    def forget_file(self) -> None:
        """Deploys the stack with a second file, and then only that file, which prunes the others. Then it rolls back."""
        entries, second = self.entries, Entry(OTHER, OTHER.name, 1)
        try:
            self.deploy([*entries, second])
            self.world.run(30)
            self.deploy([second])
        finally:
            self.entries = entries
        self.world.run(self.rng.choice((20, 45)))
        self.roll_back_stack()

    def roll_back_stack(self) -> None:
        world = self.world
        world.tell("stack rollback")
        made = rollbacks.roll_back(world.snapshot, STACK, 0, world.now, ids=world.new_id, options=ReleaseOptions())
        world.is_rolling_back = True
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
        world.give_up_node(node_id)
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
            self.take("replace_bad_images")
            self.take("give_up_surplus_replicas")
        raise AssertionError(f"a service does not run although all hosts are back:\n{world.status()}")

    def replace_bad_images(self) -> None:
        """Also continues a paused update, and removes what a failed rollback has left."""
        for service in self._services():
            if self.world.program_of(service.spec) is OTHER:
                self._write(services.remove_service(self.world.snapshot, service))
            elif fault_of(service.spec) or is_paused(service):
                self._update(service, "update --image", self._renew)

    def give_up_surplus_replicas(self) -> None:
        """A database's replica waits for good if another one has its volume.

        That happens if the volume has a primary node, or if they shared it before a node saw the database's port."""
        for service in self._services():
            program, mounts = self.world.program_of(service.spec), service.spec.task.container.mounts
            volumes = filter(None, (self.world.snapshot.volumes.by_name(each.source) for each in mounts))
            was_unknown = table.role(program, has_opened=False) is not Role.DATABASE
            may_wait = table.role(program) is Role.DATABASE and (
                was_unknown or any(each.home.node_id for each in volumes)
            )
            if may_wait and service.spec.mode.replicated.replicas > 1:
                self._scale(service, 1)

    def _all_run(self) -> bool:
        found = self._services()
        return {self.world.program_of(each.spec) for each in found} == {each.program for each in self.entries} and all(
            len(self.world.serving(each.id)) == each.spec.mode.replicated.replicas > 0 and not fault_of(each.spec)
            for each in found
        )

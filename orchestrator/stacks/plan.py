"""Plans the steps that turn the current objects of the swarm into a stack.

A release executes the plan and `stack diff` prints it. The order of the steps makes each one valid when it runs. A plan
keeps no state: after an interruption or a conflict, the caller reads the objects again and plans again.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import Any, ClassVar

from swarm.basics.errors import SwarmError
from swarm.basics.names import CLONE_LABEL, STACK_LABEL
from swarm.specs.containers.secret_variables import secrets_of
from swarm.specs.containers.task_parts import configs_of, containers_of
from swarm.specs.https.conflicts import RouteConflict, route_conflicts
from swarm.specs.https.guards import Prefix
from swarm.specs.https.routes import needs_default_port, route_secrets, without_routes
from swarm.specs.networking.ports import PortKey
from swarm.specs.storage.slot_volumes import template_of
from swarm.specs.storage.volumes import postpone_declarations, volume_mounts
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import Route

from orchestrator.stacks import checks
from orchestrator.stacks.guards import Transition, with_closed_routes
from orchestrator.stacks.handover import (
    Entrances,
    deployment_order,
    interim,
    overlap,
    port_conflicts,
    proxy_ports,
    taken_data,
    uses,
)
from orchestrator.stacks.model import CurrentObjects, Kind, Stack, becomes_attachable

BUILT = "com.docker.stack.built"  # stored services may have this label: the id of an image that only its builder has


@dataclass(frozen=True)
class Create:
    kind: Kind
    spec: Any
    taken: Sequence[Prefix] = ()  # routes that a service takes from others of its stack
    is_used: bool = False  # of a volume: services mount it already, and it only gets a declaration


@dataclass(frozen=True)
class Update:
    """Writes `spec` to an existing object. For a service, write `merged(spec, …)` of its newest stored spec.

    `result` is the spec that the managers will store, if the image's tag has not moved and without the content of files.
    `new_version`: a secret or config gets a new version, which replaces the tasks that use it."""

    kind: Kind
    stored: Any
    spec: Any
    result: Any
    new_version: bool = False
    taken: Sequence[Prefix] = ()  # as for `Create`

    @property
    def is_change(self) -> bool:
        """Whether the step changes anything.

        False for a service that is up to date. It is written anyway: that resolves its tag again, stores registry
        credentials, and clears the status of a completed rollback."""
        return self.new_version or bool(self.result != self.stored.spec)


@dataclass(frozen=True)
class Vacate:
    """Takes ports, routes, networks and data from a service until its own update, because other steps need them."""

    kind: ClassVar[Kind] = "service"
    stored: types.Service
    ports: Collection[PortKey]
    network_ids: Collection[str]
    conflicts: Collection[RouteConflict] = ()
    data: Collection[str] = ()  # volumes and paths
    placeholders: Sequence[Route] = ()

    def applied_to(self, stored: types.ServiceSpec) -> types.ServiceSpec:
        return _with_routes(interim(stored, self.ports, self.network_ids, self.conflicts, self.data), self.placeholders)

    @property
    def spec(self) -> types.ServiceSpec:
        return self.applied_to(self.stored.spec)

    @property
    def stops_tasks(self) -> bool:
        return bool(self.data) or uses(self.stored.spec, self.network_ids)


@dataclass(frozen=True)
class Remove:
    """A network, secret or config can be removed only after the tasks that used it have stopped."""

    kind: Kind
    stored: Any


@dataclass(frozen=True)
class DropRoutes:
    """Takes routes from a service. `guards` explains why they need a step of their own."""

    kind: ClassVar[Kind] = "service"
    name: str
    prefixes: Collection[Prefix]

    def applied_to(self, stored: types.ServiceSpec) -> types.ServiceSpec:
        return without_routes(stored, self.prefixes)


Step = Create | Update | Vacate | DropRoutes | Remove


@dataclass(frozen=True)
class StackPlan:
    """The steps that deploy a stack. If there are `refusals`, the steps must not be executed."""

    steps: Sequence[Step]
    pruned: Sequence[Remove]  # follow the steps, once the services run
    refusals: Sequence[SwarmError]
    warnings: Sequence[str]
    notes: Sequence[str]

    @property
    def removes_services(self) -> bool:
        return any(isinstance(step, Remove) and step.kind == "service" for step in (*self.steps, *self.pruned))

    @property
    def changes(self) -> list[Step]:
        """All steps that change something. Empty if the stack is up to date."""
        return [step for step in (*self.steps, *self.pruned) if not isinstance(step, Update) or step.is_change]


def plan(stack: Stack, current: CurrentObjects, *, prune: bool = False) -> StackPlan:
    """Plans the steps that lead from the current objects to the stack.

    `prune`: also remove the objects of the stack that its files no longer name."""
    services = current.by_name("service")
    ordered = deployment_order(stack.services, [service.spec for service in services.values()])
    unused = removals(stack, current) if prune else []
    ordered, routes = _transition(current, ordered, unused)
    handover = list(_handover(stack, ordered, services, unused, routes))
    objects = list(_object_steps(stack, current))
    # Subnets must be free before networks are created. Ports are freed as late as possible, so that they close only briefly.
    steps = [*handover, *objects] if any(step.kind == "network" for step in handover) else [*objects, *handover]
    ids = _ids_after(objects, current)
    for spec in ordered:
        taken = routes.taken_by(spec)
        written = _with_routes(spec, routes.write(spec.name, spec.routes))
        if (stored := services.get(spec.name)) is None:
            steps.append(Create("service", written, taken))
        else:
            result = _with_ids(merged(spec, stored.spec), ids)
            postpone_declarations(result, stored.spec)
            steps.append(Update("service", stored, written, result, taken=taken))
    pruned = [step for step in unused if step not in handover]
    return StackPlan(
        [*steps, *_drops(routes, pruned)],
        pruned,
        refusals=list(checks.refusals(stack, current, prune=prune)),
        warnings=list(checks.warnings(stack, current, prune=prune)),
        notes=list(checks.notes(stack, current)),
    )


def removals(stack: Stack, current: CurrentObjects) -> list[Remove]:
    """Removes what the files no longer name, services first. For an empty stack, that is everything. Volumes always stay.

    Includes services that are being removed already, because the later steps must wait for them too."""
    kinds: Sequence[Kind] = ("service", "network", "secret", "config")
    return [Remove(kind, stored) for kind in kinds for stored in current.unused(stack, kind)]


def _transition(
    current: CurrentObjects, wanted: Sequence[types.ServiceSpec], removed: Sequence[Remove]
) -> tuple[list[types.ServiceSpec], Transition]:
    """`wanted` with its closed routes, and the transition of the routes.

    It leaves out the clones of the stack, because the managers take the domains from them."""
    own, names = {spec.labels.get(STACK_LABEL, "") for spec in wanted}, _service_names(removed)
    specs = [each.spec for each in current.by_name("service").values() if each.spec.labels.get(CLONE_LABEL) not in own]
    whole, closed = with_closed_routes(specs, wanted, names)
    return whole, Transition(specs, {**dict.fromkeys(names, ()), **{spec.name: spec.routes for spec in whole}}, closed)


def _drops(routes: Transition, removed: Sequence[Remove]) -> list[DropRoutes]:
    return [DropRoutes(name, prefixes) for name, prefixes in routes.leftovers(_service_names(removed))]


def _service_names(removed: Sequence[Remove]) -> list[str]:
    return [step.stored.spec.name for step in removed if step.kind == "service" and not step.stored.removing]


def _with_routes(spec: types.ServiceSpec, more: Iterable[Route]) -> types.ServiceSpec:
    made = deepcopy(spec)
    made.routes.extend(more)
    return made


def _handover(
    stack: Stack,
    ordered: Sequence[types.ServiceSpec],
    services: Mapping[str, types.Service],
    unused: Sequence[Remove],
    routes: Transition,
) -> Iterator[Step]:
    """Frees the ports, routes, subnets and data that the stack's old objects hold."""
    networks = [
        step
        for step in unused
        if step.kind == "network" and any(overlap(spec.subnet, step.stored.subnet) for spec in stack.networks)
    ]
    network_ids = {step.stored.id for step in networks}
    stored = {name: service.spec for name, service in services.items()}

    wanted = {spec.name: spec for spec in ordered}

    def needed_ports(holder: types.Service, takers: Entrances) -> set[PortKey]:
        needed = {port for spec in takers.rivals_of(holder.spec) for port, _ in port_conflicts(spec, [holder.spec])}
        if takers.has_routes:
            needed |= proxy_ports(holder.spec) - proxy_ports(wanted.get(holder.spec.name, types.ServiceSpec()))
        return needed

    def vacate(holder: types.Service, takers: Entrances) -> Vacate | None:
        conflicts = [each for spec in takers.rivals_of(holder.spec) for each in route_conflicts(spec, [holder.spec])]
        data = {source for source, _ in taken_data(holder.spec, ordered, stored, with_logs=True)}
        found = Vacate(holder, needed_ports(holder, takers), network_ids, conflicts, data)
        return found if found.ports or conflicts or found.stops_tasks else None

    def guarded(step: Vacate) -> Vacate:
        return replace(step, placeholders=routes.write(step.stored.spec.name, step.spec.routes))

    takers, earlier = Entrances(ordered), Entrances()
    for step in unused:
        if step.kind == "service" and (needed := vacate(step.stored, takers)):
            if routes.can_remove([step.stored.spec.name]):
                routes.write(step.stored.spec.name, ())
                yield step
            else:
                yield guarded(needed)
    for spec in ordered:
        if spec.name in services and (needed := vacate(services[spec.name], earlier)):
            yield guarded(needed)
        earlier.add(spec)
    yield from networks


def _object_steps(stack: Stack, current: CurrentObjects) -> Iterator[Step]:
    """Creates and updates networks, volumes, secrets and configs."""
    networks, volumes = current.by_name("network"), current.by_name("volume")
    # Networks with a subnet come first, so that the managers do not choose that subnet for another one.
    for network in sorted(stack.networks, key=lambda spec: not spec.subnet):
        if network.name not in networks:
            yield Create("network", network)
        elif becomes_attachable(network, networks[network.name].spec):
            yield Update("network", networks[network.name], network, network)
    for volume in (*stack.volumes, *_of_further_slots(stack, current)):
        stored = volumes.get(volume.name)
        spec = _merged_volume(volume, types.VolumeSpec() if stored is None else stored.spec)
        if stored is None:
            mounts = (mount for service in current.services for mount in volume_mounts(service.spec.task))
            yield Create("volume", spec, is_used=any(mount.source == spec.name for mount in mounts))
        elif spec != stored.spec:
            yield Update("volume", stored, spec, spec)
    yield from _file_steps("secret", stack, current)
    yield from _file_steps("config", stack, current)


def _of_further_slots(stack: Stack, current: CurrentObjects) -> Iterator[types.VolumeSpec]:
    """The volumes of slots that scaling has added get the settings that the files have for each slot."""
    named, models = {spec.name for spec in stack.volumes}, {template_of(spec): spec for spec in stack.volumes}
    for stored in (each.spec for each in current.volumes if stack.owns(each.spec) and each.spec.name not in named):
        if template_of(stored) and template_of(stored) in models:
            made = deepcopy(models[template_of(stored)])
            made.name = stored.name
            yield made


def _file_steps(kind: Kind, stack: Stack, current: CurrentObjects) -> Iterator[Step]:
    files = current.by_name(kind)
    for spec in stack.specs(kind):
        if (stored := files.get(spec.name)) is None:
            yield Create(kind, spec)
            continue
        result = deepcopy(spec)
        result.data = stored.spec.data
        same = (kind, spec.name) in current.same_content and spec.template_driver == stored.spec.template_driver
        if (update := Update(kind, stored, spec, result, new_version=not same)).is_change:
            yield update


def _merged_volume(spec: types.VolumeSpec, stored: types.VolumeSpec) -> types.VolumeSpec:
    """Copies and backups protect data, so they continue if the files no longer mention them."""
    made = deepcopy(spec)
    if stored.backups.target and not spec.backups.target:
        made.backups.CopyFrom(stored.backups)
    if not spec.HasField("copies"):
        made.copies.CopyFrom(stored.copies)
    if not made.copies.count:
        made.ClearField("copies")
    return made


def merged(spec: types.ServiceSpec, stored: types.ServiceSpec, *, keep_digest: bool = True) -> types.ServiceSpec:
    """Adds the stored settings that Compose files lack. `keep_digest`: an unchanged tag still means the same image."""
    made = deepcopy(spec)
    made.task.force_update, made.maintenance = stored.task.force_update, stored.maintenance
    made.image_database_port = stored.image_database_port
    old, new, placement = stored.task.container, made.task.container, stored.task.placement
    if new.image == old.image and keep_digest and not new.image_digest:
        new.image_digest, new.image_in_swarm = old.image_digest, old.image_in_swarm
        if placement.platforms:
            made.task.placement.platforms.extend(placement.platforms)
    pinned = {step.image: step for step in stored.task.pre_start if keep_digest}
    for step in made.task.pre_start:
        if step.image in pinned and not step.image_digest:
            step.image_digest, step.image_in_swarm = pinned[step.image].image_digest, pinned[step.image].image_in_swarm
    if new.image == old.image and needs_default_port(made):
        made.image_ports[:] = stored.image_ports
    # An empty placement and a missing one compare unequal, so a switch between them would replace the tasks.
    if stored.task.HasField("placement") and not placement.ByteSize():
        made.task.placement.SetInParent()
    if new.image == old.image and BUILT in old.labels and BUILT not in new.labels:
        new.labels[BUILT] = old.labels[BUILT]  # the image was not built this time
    return made


def _ids_after(steps: Sequence[Step], current: CurrentObjects) -> dict[tuple[Kind, str], str]:
    """The ids by kind and name after the steps. The id of a new object or version is not known yet, so it is empty."""
    kinds: Sequence[Kind] = ("network", "volume", "secret", "config")
    ids = {(kind, one.spec.name): one.id for kind in kinds for one in current.objects(kind)}
    for step in steps:
        if isinstance(step, Create) or (isinstance(step, Update) and step.new_version):
            ids[step.kind, step.spec.name] = ""
    return ids


def _with_ids(spec: types.ServiceSpec, ids: Mapping[tuple[Kind, str], str]) -> types.ServiceSpec:
    """Fills in the ids of the objects that the spec names, as the managers do when they store it."""
    container = spec.task.container
    for config in spec.task.networks:
        config.network = ids.get(("network", config.network)) or config.network
    for mount in container.mounts:
        if mount.type == types.MOUNT_TYPE_VOLUME and ("volume", mount.source) in ids:
            mount.declared.id, mount.declared.name = ids["volume", mount.source], mount.source
    for secret in secrets_of(*containers_of(spec.task)):
        secret.id = ids.get(("secret", secret.name), "")
    for named in route_secrets(spec.routes):
        named.id = ids.get(("secret", named.name), "")
    for file in configs_of(spec.task):
        file.id = ids.get(("config", file.name), "")
    return spec

"""Plans which volumes a new clone gets, and on which nodes. Pure.

A *clone* is an isolated stack that starts with the data of another stack, its *original*.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial

from swarm.basics.errors import AlreadyExists, FailedPrecondition, PermissionDenied
from swarm.basics.names import STACK_LABEL, is_superseded_volume
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.scheduling.modes import current_replicas, most_replicas, replicas_of
from swarm.specs.storage.volumes import binds, is_directory, volume_mounts
from swarm.specs.storage.writers import written_paths
from swarm.specs.templates import in_slot
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import StackCopy

from orchestrator.core.queries.roles import is_database
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.queries.team_rules import service_and_team_constraints
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import is_serving
from orchestrator.core.store.tables import node_name, reported_volume_names
from orchestrator.core.volumes.usage import nodes_with_current_files, service_names_by_volume
from orchestrator.features.delivery.releases.contents import current_objects
from orchestrator.stacks.isolation import own_name, project_path
from orchestrator.stacks.model import KINDS


def check_stack_name_unused(snapshot: Snapshot, name: str) -> None:
    """Raises AlreadyExists if any object or release already belongs to a stack with this name.

    Removing a clone or an expired stack removes all objects named `NAME_…`, so the existing ones would be lost."""
    current = current_objects(snapshot)
    taken = [
        f"{kind} {each.spec.name}"
        for kind in KINDS
        for each in current.objects(kind)
        if each.spec.name.startswith(f"{name}_") or each.spec.labels.get(STACK_LABEL) == name
    ]
    volumes = {
        *service_names_by_volume(snapshot),
        *(each for node in snapshot.nodes for each in reported_volume_names(node)),
    }
    taken += (f"volume {each}" for each in sorted(volumes) if each.startswith(f"{name}_"))
    if taken or snapshot.releases.named(name):
        raise AlreadyExists(
            f'the stack name "{name}" is already used by {taken[0] if taken else "an earlier deployment"}; '
            "--data-from and --expires are for new stacks, so choose another name"
        )


def plan_clone_volumes(
    snapshot: Snapshot, name: str, clone: StackCopy, specs: Sequence[types.ServiceSpec], *, is_member: bool
) -> list[str]:
    """Adds to `clone.volumes` each volume that `specs` mount, with the volume to copy into it and the node for that copy.

    `name` is the clone's stack name. With `is_member`, the user is a team member, and may copy only the volumes of the
    original's team. Returns a warning for each volume that starts empty. Raises SwarmError if data cannot be copied."""
    services, warnings = services_of(snapshot, clone.source), []
    for service in services:
        _check_database_is_copyable(snapshot, service)
    originals = {own_name(name, clone.source, service.spec.name): service for service in services}
    sources = _original_volume_by_clone_volume(snapshot, name, clone, originals, specs)
    running = {own for own, service in originals.items() if current_replicas(service)}
    specs = [spec for spec in specs if replicas_of(spec) != 0 or spec.name not in running]
    mounted = _services_by_volume(specs, sources)
    unclaimed = [source for own, source in sources.items() if own not in mounted]
    for own, mounting in sorted(mounted.items()):
        source = sources.get(own) or _match_original_volume(name, clone, own, unclaimed)
        if not source:
            warnings.append(f"volume {own} starts empty, because stack {clone.source} has no such volume")
            continue
        if is_member and snapshot.teams.owner_of(source) != snapshot.teams.owner_of(clone.source):
            raise PermissionDenied(
                f'volume "{source}" cannot be cloned, because it does not belong to the team that owns stack '
                f'"{clone.source}"; ask an administrator'
            )
        nodes = (_nodes_to_restore_on if clone.from_backups else _nodes_to_copy_on)(snapshot, source, mounting)
        restores = any(originals.get(spec.name, types.Service()).spec.clone.HasField("restore") for spec in mounting)
        if not nodes and not (restores and clone.from_backups and clone.rehearsal_id):
            lack = "no backups" if clone.from_backups else "no data on any node"
            warnings.append(f"volume {own} starts empty, because {source} has {lack}")
        for node in nodes:
            _check_node_can_run_clone(snapshot, node, source, mounting)
            clone.volumes.add(source=source, name=own, node_id=node.id)
    if clone.from_backups and not clone.volumes and not clone.rehearsal_id:
        raise FailedPrecondition(f'no volume of stack "{clone.source}" has backups; add `x-backups` to its volumes')
    return warnings


def _check_database_is_copyable(snapshot: Snapshot, service: types.Service) -> None:
    """Raises FailedPrecondition if the service is a database with all its data in host paths or external storage.

    The swarm cannot copy those, so the clone would start with an empty database."""
    spec, declared = service.spec, snapshot.table(kinds.VOLUME)
    elsewhere = sorted(written_paths(spec))
    for mount in volume_mounts(spec.task):
        if mount.read_only:
            continue
        if not is_directory(mount.volume.spec, (declared.by_name(mount.source) or types.Volume()).spec):
            elsewhere.append(mount.source)
    has_own = any(binds(each.volume.spec) and each.source not in elsewhere for each in volume_mounts(spec.task))
    if elsewhere and not has_own and is_database(snapshot, service):
        raise FailedPrecondition(
            f'the data of service "{spec.name}" is in {elsewhere[0]}, which the swarm cannot copy; '
            "move it to a volume without a driver and options"
        )


def _original_volume_by_clone_volume(
    snapshot: Snapshot,
    name: str,
    clone: StackCopy,
    originals: Mapping[str, types.Service],
    specs: Sequence[types.ServiceSpec],
) -> dict[str, str]:
    """Maps the name of each volume in the clone to the volume of the original stack that fills it.

    `originals` has the original's services, keyed by their names in the clone."""
    own, names = partial(own_name, name, clone.source), {service.spec.name for service in originals.values()}
    sources = {
        own(each): each
        for each, users in service_names_by_volume(snapshot).items()
        if users & names and "{{" not in each
    }
    for service_name, service in originals.items():
        clone_specs = [spec for spec in specs if spec.name == service_name]
        if clone_specs and not clone.from_backups:
            sources |= {
                own(lost): other for lost, other in _substitutes_for_unready_volumes(snapshot, service, clone_specs)
            }
    return sources


def _substitutes_for_unready_volumes(
    snapshot: Snapshot, service: types.Service, clone_specs: Sequence[types.ServiceSpec]
) -> Iterator[tuple[str, str]]:
    """Yields pairs of volume names: the volume of a replica that is not ready, and the volume to copy in its place.

    A replica is *ready* if its task is serving on a node that can run the clone. Substitutes exist only if the clone has
    fewer replicas than the original: they are the volumes of ready replicas in the slots that the clone lacks.
    `clone_specs` are the versions of the service that the clone will run."""
    slots, ready = set(range(1, max(map(most_replicas, clone_specs)) + 1)), set()
    for task in filter(is_serving, snapshot.tasks.of_service(service.id)):
        node = snapshot.nodes.get(task.node_id)
        if node is not None and not any(_reasons_node_cannot_run_clone(snapshot, node, clone_specs)):
            ready.add(task.slot)
    for lost, spare in zip(sorted(slots - ready), sorted(ready - slots), strict=False):
        for mount in volume_mounts(service.spec.task):
            yield in_slot(mount.source, service.spec.name, lost), in_slot(mount.source, service.spec.name, spare)


def _services_by_volume(
    specs: Sequence[types.ServiceSpec], known: Collection[str]
) -> dict[str, list[types.ServiceSpec]]:
    """Maps each volume name to the services that mount it.

    A name with a per-node template, such as `data-{{.Node.ID}}`, is replaced by all volume names in `known` that match it."""
    found, known = defaultdict(list), [name for name in known if not is_superseded_volume(name)]
    for spec in specs:
        slots = [0] if replicas_of(spec) is None else range(1, max(1, most_replicas(spec), replicas_of(spec) or 0) + 1)
        mounts = [mount for each in containers_of(spec.task) for mount in each.mounts]
        names = {mount.source for mount in mounts if mount.type == types.MOUNT_TYPE_VOLUME and mount.source}
        for name in {in_slot(each, spec.name, slot) for each in names for slot in slots}:
            pattern = re.compile(".+".join(map(re.escape, re.split(r"\{\{.*?\}\}", name))))
            for volume in filter(pattern.fullmatch, known) if "{{" in name else [name]:
                found[volume].append(spec)
    return found


def _match_original_volume(name: str, clone: StackCopy, own: str, volumes: Sequence[str]) -> str:
    """Returns the original's volume that corresponds to the clone's volume `own`, or "" if there is none.

    This is for volumes whose names contain the stack's name, as with `./uploads` or `name: ${STACK}-data`."""
    if clone.rehearsal_id:
        return ""  # its files were read for the original, so another name is another volume
    found = [each for each in volumes if own_name(name, clone.source, each.replace(clone.source, name)) == own]
    if path := project_path(own):
        found = [each for each in volumes if project_path(each) == path]
    if len(found) > 1:
        raise FailedPrecondition(
            f'it is unclear whether volume "{own}" should get the data of {" or ".join(found)}; mount named volumes instead'
        )
    return found[0] if found else ""


def _nodes_to_copy_on(snapshot: Snapshot, volume: str, mounting: Sequence[types.ServiceSpec]) -> list[types.Node]:
    """Returns the nodes on which the original's volume is copied for the clone. `mounting` are the services that mount it.

    Several nodes may each have their own volume of this name. The clone then needs no more of them than it has tasks."""
    nodes = sorted(
        nodes_with_current_files(snapshot, volume),
        key=lambda node: (any(_reasons_node_cannot_run_clone(snapshot, node, mounting)), node.id),
    )
    tasks = Counter[str]()
    for spec in mounting:
        tasks[spec.name] = max(tasks[spec.name], len(nodes) if replicas_of(spec) is None else most_replicas(spec))
    return nodes[: max(1, tasks.total())]


def _nodes_to_restore_on(snapshot: Snapshot, volume: str, mounting: Sequence[types.ServiceSpec]) -> list[types.Node]:
    """Chooses the node that restores the volume's backup. Returns an empty list if the volume has no backups.

    The volume's own node is preferred, because a directory with backups may exist only there. If that node cannot run
    the clone's tasks, the first node that can is chosen."""
    declared = snapshot.table(kinds.VOLUME).by_name(volume)
    if declared is None or not declared.spec.backups.target:
        return []
    nodes = [*nodes_with_current_files(snapshot, volume), *sorted(snapshot.nodes, key=lambda node: node.id)]
    return [
        next((node for node in nodes if not any(_reasons_node_cannot_run_clone(snapshot, node, mounting))), nodes[0])
    ]


def _check_node_can_run_clone(
    snapshot: Snapshot, node: types.Node, volume: str, mounting: Sequence[types.ServiceSpec]
) -> None:
    if obstacle := next(_reasons_node_cannot_run_clone(snapshot, node, mounting), ""):
        raise FailedPrecondition(f'volume "{volume}" would be copied on node "{node_name(node)}", but {obstacle}')


def _reasons_node_cannot_run_clone(
    snapshot: Snapshot, node: types.Node, mounting: Sequence[types.ServiceSpec]
) -> Iterator[str]:
    if node.status.state != types.NODE_STATE_READY:
        yield "that node is down; wait for it, or clone fewer replicas (`x-clone`) or the backups (--from-backups)"
    if node.spec.availability in (types.AVAILABILITY_DRAIN, types.AVAILABILITY_PAUSE):
        yield "that node is drained or paused, and takes no new tasks; set its availability to active"
    for spec in mounting:  # its tasks would start elsewhere, with an empty volume
        for text in service_and_team_constraints(snapshot, spec):
            if not parse_constraint(text).allows(node):
                yield f"the constraint {text} keeps {spec.name} off that node; change that constraint"

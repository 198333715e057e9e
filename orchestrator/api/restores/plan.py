"""Plans the restore of a stack: a node for each volume, and the release. Pure."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.names import STACK_LABEL, some_of
from swarm.specs.storage.backup_sets import is_one_moment, mixed_moments, set_of
from swarm.text.advice import swarmctl
from swarm.v1.control_pb2 import Backup, RestoreStackRequest
from swarm.v1.stacks_pb2 import RELEASE_SOURCE_ADOPTED, Release, StackRestore
from swarm.v1.types_pb2 import NODE_STATE_DOWN, BackupSet, Node, Volume

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.lookup import find_node
from orchestrator.core.queries.restores import is_half_restored
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.backups.sets import stack_volumes_with_backup_target
from orchestrator.core.volumes.contents import node_yet_to_report_volumes
from orchestrator.core.volumes.copies import (
    can_receive_volume,
    meets_task_requirements,
    rank_copy_nodes,
    requirements_of_services_using,
)
from orchestrator.core.volumes.members import MemberSlot, cluster_member_writing_to, written_volume_names_by_quorum
from orchestrator.core.volumes.primary_nodes import (
    commands_to_allow_node_for_volume,
    complete_copies_of,
    is_primary_lost,
    services_using_volume,
    volume_report_of,
)
from orchestrator.core.volumes.slots import uses_volume_in_single_slot
from orchestrator.core.volumes.usage import nodes_with_current_files, service_names_by_volume
from orchestrator.features.delivery.releases.contents import (
    capture_stack,
    objects_changed_since_release,
    stack_of_release,
)
from orchestrator.stacks.states import has_served


def plan_restore(snapshot: Snapshot, request: RestoreStackRequest) -> StackRestore:
    """Checks a request, and plans the restore of a stack. Raises SwarmError."""
    name, chosen = request.name, {each.name: each.backup for each in request.volumes}
    if not services_of(snapshot, name):
        raise NotFound(f'stack "{name}" has no services; deploy it first')
    if node := node_yet_to_report_volumes(snapshot):
        raise FailedPrecondition(
            f'node "{node_name(node)}" has not reported since the swarm was restored; repeat in a minute'
        )
    own = {each.spec.name for each in stack_volumes_with_backup_target(snapshot, name)}
    if not chosen or not own.issuperset(chosen) or not all(backup.id for backup in chosen.values()):
        raise InvalidArgument(f"volumes: name a backup for some of {some_of(sorted(own)) or 'none'}")
    is_mixed = is_half_restored(snapshot, stored_stack_or_empty(snapshot, name))
    restore = StackRestore(stage=StackRestore.STAGE_REPLACING if is_mixed else StackRestore.STAGE_FETCHING)
    others = [
        stored_volume_or_placeholder(snapshot, each) for each in _used_volumes(snapshot, name) if each not in chosen
    ]
    lost = [each for each in others if needs_promotion(snapshot, each)]
    volumes = [*lost, *(stored_volume_or_placeholder(snapshot, each) for each in sorted(chosen))]
    nodes = _choose_nodes(snapshot, volumes, request.node)
    for volume in volumes:
        node = nodes[volume.spec.name]
        entry = restore.volumes.add(name=volume.spec.name, node_id=node.id, node_name=node_name(node))
        if backup := chosen.get(entry.name):
            entry.backup_id = backup.id
            entry.contents_at.CopyFrom(backup.contents_at)
        elif copy := next((each for each in complete_copies_of(snapshot, volume) if each.node.id == node.id), None):
            entry.contents_at.CopyFrom(copy.held.contents_at)
    if not is_one_moment(chosen):
        restore.warnings.append(mixed_moments(chosen))
    if staying := [
        each.spec.name for each in others if each not in lost and nodes_with_current_files(snapshot, each.spec.name)
    ]:
        restore.warnings.append(f"there is no backup of {some_of(staying)}; that keeps today's files")
    restore.warnings.extend(_split_quorums(snapshot, chosen))
    restore.warnings.extend(_cut_off(snapshot, volumes))
    label = max(map(set_of, chosen.values()), key=lambda each: each.at.seconds)  # earlier versions refuse later data
    if not request.keeps_release:
        _choose_release(snapshot, name, label, restore)
    restore.warnings.extend(_later_secrets(snapshot, name, label))
    return restore


def needs_promotion(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether tasks cannot use it as it is, because its node is lost or its contents conflict."""
    if volume.home.node_id:
        return volume.home.conflict or is_primary_lost(snapshot, volume)
    holders, name = nodes_with_current_files(snapshot, volume.spec.name), volume.spec.name
    is_down = len(holders) == 1 and holders[0].status.state == NODE_STATE_DOWN
    return is_down and all(uses_volume_in_single_slot(each, name) for each in services_using_volume(snapshot, volume))


def differs(snapshot: Snapshot, release: Release) -> bool:
    """Whether the stack has other specs than this release."""
    return any(
        objects_changed_since_release(stack_of_release(snapshot, release), capture_stack(snapshot, release.stack))
    )


def _used_volumes(snapshot: Snapshot, stack: str) -> list[str]:
    own = {each.spec.name for each in services_of(snapshot, stack)}
    return sorted(name for name, users in service_names_by_volume(snapshot).items() if users & own and "{{" not in name)


def _choose_nodes(snapshot: Snapshot, volumes: Sequence[Volume], wanted: str) -> dict[str, Node]:
    """The node on which to restore each volume, by the volume's name.

    The volumes of one lost node go to one node, because a task may need several of them. But the members of a cluster go to
    different nodes, if they can."""
    chosen: dict[str, Node] = {}
    homeless: dict[tuple[str, MemberSlot | None], list[Volume]] = defaultdict(list)
    members = {each.spec.name: cluster_member_writing_to(snapshot, each) for each in volumes}
    for volume in volumes:
        if volume.home.next_node_id:
            raise FailedPrecondition(f'volume "{volume.spec.name}" moves to another node; wait until it has arrived')
        holders = nodes_with_current_files(snapshot, volume.spec.name)
        if volume.home.node_id and not needs_promotion(snapshot, volume):
            chosen[volume.spec.name] = holders[0]
        else:
            former = volume.home.node_id or next((node.id for node in holders), "")
            homeless[former, members[volume.spec.name]].append(volume)
    if wanted and not homeless:
        move = swarmctl("service move SERVICE NODE")
        raise InvalidArgument(f"--node is for lost volumes, and none is lost; `{move}` moves the others")
    for (former, member), together in homeless.items():
        nodes = [find_node(snapshot, wanted)] if wanted else _candidates(snapshot, former, together)
        if member is not None:
            placed = {(other, chosen[name].id) for name, other in members.items() if other and name in chosen}
            crowd = Counter(node_id for other, node_id in placed if other.group == member.group)
            nodes = sorted(nodes, key=lambda node: crowd[node.id])
        chosen |= dict.fromkeys((each.spec.name for each in together), _first_fit(snapshot, nodes, together))
    return chosen


def _candidates(snapshot: Snapshot, former: str, volumes: Sequence[Volume]) -> list[Node]:
    """The nodes that could take the volumes, the best first.

    Copies are all that is left of the volumes without backups, which come first in `volumes`."""
    with_copies = [copy.node for volume in volumes for copy in complete_copies_of(snapshot, volume)]
    return [*filter(None, [snapshot.nodes.get(former)]), *with_copies, *rank_copy_nodes(snapshot, volumes[-1], ())]


def _first_fit(snapshot: Snapshot, nodes: Sequence[Node], volumes: Sequence[Volume]) -> Node:
    """The first of the nodes that can take the volumes and run their tasks. Raises FailedPrecondition."""
    demands = [demand for volume in volumes for demand in requirements_of_services_using(snapshot, volume)]
    able, names = list(filter(can_receive_volume, nodes)), some_of([each.spec.name for each in volumes])
    if fit := next((node for node in able if meets_task_requirements(node, demands)), None):
        return fit
    allow = next(
        filter(
            None, (commands_to_allow_node_for_volume(snapshot, each, node) for node in able[:1] for each in volumes)
        ),
        "",
    )
    advice = f", or add --keep-release after: {allow}" if allow else ""
    raise FailedPrecondition(f"no node can take {names} and run its tasks; add a node that can{advice}")


def _split_quorums(snapshot: Snapshot, chosen: Mapping[str, Backup]) -> Iterator[str]:
    for quorum, names in written_volume_names_by_quorum(snapshot).items():
        own = {name: backup for name, backup in chosen.items() if name in names}
        without = [name for name in names - own.keys() if nodes_with_current_files(snapshot, name)]
        if own and (without or not is_one_moment(own)):
            yield f"the members of the quorum {quorum.name} do not return to one moment, which can break their cluster"


def _cut_off(snapshot: Snapshot, volumes: Sequence[Volume]) -> Iterator[str]:
    """Warns of nodes that are down and may still write to the volumes.

    A node without a lease does not stop its tasks by itself."""
    pairs = ((node, volume) for volume in volumes for node in nodes_with_current_files(snapshot, volume.spec.name))
    down = {
        node_name(node)
        for node, volume in pairs
        if node.status.state == NODE_STATE_DOWN and not volume_report_of(node, volume).leased
    }
    if down:
        yield f"make sure that {some_of(sorted(down))} is off; a node that is only cut off keeps writing"


def _choose_release(snapshot: Snapshot, stack: str, label: BackupSet, restore: StackRestore) -> None:
    later = [each for each in snapshot.releases.of_stack(stack) if each.number > label.release]
    release = snapshot.releases.get(label.release_id)
    if release is None or release.stack != stack or not has_served(release):
        why = f"the swarm cannot return to their release {label.release}" if label.release else "they name no release"
        restore.warnings.append(f"the services may not fit these backups, because {why}")
        return
    if label.has_drift:
        if not later:
            return  # the stack still has those changes
        if later[0].source == RELEASE_SOURCE_ADOPTED and has_served(later[0]):
            release = later[0]
        else:
            restore.warnings.append(f"commands had changed the stack after release {label.release}; repeat them")
    if differs(snapshot, release):
        restore.release = release.number
        if snapshot.table(kinds.SOURCE).by_name(stack) is not None:
            restore.warnings.append("this pauses following; to continue: " + swarmctl("source resume {}", stack))


def _later_secrets(snapshot: Snapshot, stack: str, label: BackupSet) -> Iterator[str]:
    """Warns of external secrets that are newer than the backups. No release has the earlier content of an external secret."""
    used = {
        each.id
        for service in services_of(snapshot, stack)
        for _, each in kinds.references_in_task_spec(service.spec.task)
    }
    later = [
        secret.spec.name
        for secret in snapshot.table(kinds.SECRET)
        if secret.id in used and secret.spec.labels.get(STACK_LABEL) != stack
        if seconds_of(secret.meta.created_at) > label.at.seconds + 1
    ]
    if later:
        yield f"the secret {some_of(sorted(later))} is newer than the backups; a database may expect its earlier content"

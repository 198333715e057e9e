"""Volumes with a primary node: where their tasks may run, and which nodes have copies.

A volume that has copies or backups, or was moved, has one *primary node* (`Volume.home`), and its tasks run only there.
The first primary is the node with the volume's files. If there are none, the scheduler chooses it with the first task
(`set_primary`). Later a move (`moves`) or the loss of the node (`failover`) changes it.

The volumes of a *copy set* are copied at one moment, and fail over together. Nodes compare a copy with its volume by
checksums from time to time, which may find *wrong files* in the copy.
"""

from collections.abc import Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import NamedTuple
from weakref import WeakKeyDictionary

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of, timestamp
from swarm.rules.copy_comparisons import MAX_PATH
from swarm.rules.volume_versions import latest
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.storage.anonymous import owner_of_anonymous
from swarm.specs.storage.volumes import has_lost, has_primary, volume_mounts
from swarm.specs.templates import in_slot
from swarm.text.advice import Origin, swarmctl
from swarm.v1.types_pb2 import (
    NODE_STATE_DOWN,
    NODE_STATE_READY,
    CopyComparison,
    HeldVolume,
    Node,
    Rewind,
    Service,
    TaskSpec,
    Volume,
    VolumeHome,
)

from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.queries.volumes import mount_pins_tasks
from orchestrator.core.store import Change, Create, Snapshot, Update, kinds
from orchestrator.core.store.service_table import ServiceTable
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.contents import (
    VolumeContents,
    contents_on_node,
    contents_reported_by,
    is_up_to_date,
    known_contents,
    own_and_successor_terms_of,
    sort_newest_first,
    trusted_nodes_reporting_volume,
)

MIN_RECENT_SECONDS = 300.0
MISSING = "is missing on"  # between a volume and a node that is up


class _MountedNames(NamedTuple):
    """The names of the volumes that a service mounts."""

    plain: set[str]
    templates: set[str]


_SOURCES: WeakKeyDictionary[ServiceTable, dict[str, _MountedNames]] = WeakKeyDictionary()  # by the id of the service


@dataclass(frozen=True)
class CompleteCopy:
    """A complete copy of a volume, as its node reported it."""

    node: Node
    held: HeldVolume

    @property
    def is_reachable(self) -> bool:
        return self.node.status.state == NODE_STATE_READY


def volumes_with_primary(snapshot: Snapshot, task: TaskSpec, service: str = "", slot: int = 0) -> Iterator[Volume]:
    """The volumes of a task that have a primary node, or will have one as soon as a task uses them.

    If `service` and `slot` are given, the result includes volumes with names like `data-{{.Task.Slot}}`, and anonymous
    ones. An anonymous volume whose node is lost is left out, because its slot waits only for a while."""
    for mount in volume_mounts(task):
        # By name, because it may have been declared after the service was created.
        volume = snapshot.volumes.in_slot(in_slot(mount.source, service, slot), service, slot)
        if volume is not None and has_primary(volume):
            yield volume
    for name in _anonymous_volume_names_pinning_slot(snapshot, service, slot):
        if (
            (volume := snapshot.volumes.by_name(name)) is not None
            and volume.home.node_id
            and not is_primary_lost(snapshot, volume)
        ):
            yield volume


def _anonymous_volume_names_pinning_slot(snapshot: Snapshot, service: str, slot: int) -> list[str]:
    found = snapshot.services.by_name(service) if slot else None
    return [each.name for each in anonymous.anonymous_volumes_pinning_slot(snapshot, found, slot)] if found else []


def has_templated_mounts(task: TaskSpec) -> bool:
    return any("{{" in mount.source for mount in task.container.mounts)


def volumes_needed_together(snapshot: Snapshot, service: Service) -> Iterator[list[Volume]]:
    """Yields the service's volumes that have a primary node, as lists of the volumes that one task needs.

    There is one list for each slot if the slots' volumes may differ, and otherwise a single list."""
    spec = service.spec
    return (
        list(volumes_with_primary(snapshot, spec.task, spec.name, slot))
        for slot in slots_with_own_volumes(snapshot, service)
    )


def uses_volume(snapshot: Snapshot, service: Service, volume: Volume) -> bool:
    """Whether a slot of the stored service mounts the volume. The volume need not be in the store."""
    spec, name = service.spec, volume.spec.name
    if volume.HasField("namesake"):
        return spec.name in volume.namesake.services
    if (owner := owner_of_anonymous(name)) and name in _anonymous_volume_names_pinning_slot(
        snapshot, spec.name, owner.slot
    ):
        return True
    plain, templates = _mounted_volume_names(snapshot, service)
    slots = slots_with_own_volumes(snapshot, service) if templates else ()
    return name in plain or any(name == in_slot(each, spec.name, slot) for each in templates for slot in slots)


def _mounted_volume_names(snapshot: Snapshot, service: Service) -> _MountedNames:
    """The names of the volumes that the service mounts. Cached, because callers ask once for each volume."""
    known = _SOURCES.setdefault(snapshot.services, {})
    if service.id not in known:
        sources = {mount.source for mount in volume_mounts(service.spec.task)}
        templates = {each for each in sources if "{{" in each}
        known[service.id] = _MountedNames(sources - templates, templates)
    return known[service.id]


def slots_with_own_volumes(snapshot: Snapshot, service: Service) -> list[int]:
    """The numbers of the service's slots if their volumes may differ. Otherwise `[0]`, which stands for all slots."""
    differ = has_templated_mounts(service.spec.task) or snapshot.volumes.namesakes_used_by_service(service.spec.name)
    slots = snapshot.tasks.slots(service.id) if differ or anonymous.has_anonymous_data(snapshot, service) else ()
    return sorted({tasks[0].slot for _, tasks in slots}) or [0]


def must_service_stop_for_move_or_failover(primary: VolumeHome, service_id: str) -> bool:
    """Whether a move or failover of the volume requires the service's tasks on the primary node to stop."""
    return primary.HasField("leaving_since") or (bool(primary.next_node_id) and service_id in primary.stopping_first)


def services_using_volume(snapshot: Snapshot, volume: Volume) -> Iterator[Service]:
    return (each for each in services_that_may_use(snapshot, volume.spec.name) if uses_volume(snapshot, each, volume))


def services_that_may_use(snapshot: Snapshot, name: str) -> list[Service]:
    """The services that may use a volume of this name, themselves or through a sidecar.

    Only indexes are read, because the control loop may ask for every volume."""
    services, owner = snapshot.services, owner_of_anonymous(name)
    moving = (
        services.by_name(each) for volume in snapshot.volumes.namesakes(name) for each in volume.namesake.services
    )
    found = list(filter(None, (*services.may_mount(name), *moving, services.get(owner.service_id) if owner else None)))
    if owner and owner.service_id not in services:
        found += (each for each in services if each.predecessor_id == owner.service_id)
    mains = filter(None, (main_service_of(snapshot, each.id) for each in found))
    return list({each.id: each for each in (*found, *mains) if not each.removing}.values())


def is_primary_lost(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether the volume's primary node is down, was removed from the swarm, or no longer has the volume's files."""
    return has_lost(snapshot.nodes.get(volume.home.node_id), volume)


def is_missing_on_primary(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether the volume's primary node is up, but no longer has the volume's files."""
    node = snapshot.nodes.get(volume.home.node_id)
    return node is not None and node.status.state != NODE_STATE_DOWN and has_lost(node, volume)


def describe_lost_primary(snapshot: Snapshot, volume: Volume) -> str:
    """Says where a lost volume is, as in `is on node-1, which is down`. The text follows the volume's name."""
    primary = volume.home.removed.hostname or snapshot.nodes.name_of(volume.home.node_id)
    if is_missing_on_primary(snapshot, volume):
        return f"{MISSING} {primary}"
    return f"is on {primary}, which is {'down' if volume.home.node_id in snapshot.nodes else 'gone'}"


def volume_report_of(node: Node | None, volume: Volume) -> HeldVolume:
    """The node's report about the volume, or about its copy of the volume. Empty if it reports neither."""
    reports = (held for held in (node or Node()).description.volumes if held.volume_id in ("", volume.id))
    return next((held for held in reports if held.name == volume.spec.name), HeldVolume())


def complete_copies_of(snapshot: Snapshot, volume: Volume) -> Sequence[CompleteCopy]:
    """All complete copies of a volume outside its primary node, the newest first. Some of their nodes may be down.

    Only the nodes that the managers chose for a copy or a move are considered, so other nodes cannot pretend to have a copy."""
    chosen = {volume.home.next_node_id, *(copy.node_id for copy in volume.copies)} - {volume.home.node_id}
    nodes = (snapshot.nodes[node_id] for node_id in chosen if node_id in snapshot.nodes)
    found = {
        node.id: CompleteCopy(node, held)
        for node in nodes
        if (held := volume_report_of(node, volume)).HasField("contents_at")
    }
    reports = (each for _, copy in sorted(found.items()) for each in contents_reported_by(copy.node, volume.spec.name))
    return [found[each.node_id] for each in sort_newest_first([each for each in reports if not each.is_own])]


def other_volumes_in_copy_set(snapshot: Snapshot, volume: Volume) -> Sequence[Volume]:
    """The other volumes that are copied and fail over with this one. During a failover, some may have moved already."""
    return [each for each in snapshot.volumes.in_copy_set(volume.copy_set) if each.id != volume.id]


def max_recent_copy_age(volume: Volume) -> float:
    """The age in seconds up to which a copy of the volume is recent: two copy intervals, but at least five minutes."""
    return max(MIN_RECENT_SECONDS, 2 * seconds_of(volume.spec.copies.every))


def has_wrong_files_in_copy(snapshot: Snapshot, volume: Volume, node: Node) -> bool:
    """Whether checksums have shown wrong files in the node's copy of this volume, or of one that fails over with it."""
    return any(
        volume_report_of(node, each).comparison.differing
        for each in (volume, *other_volumes_in_copy_set(snapshot, volume))
    )


def slightly_newer_copies_with_wrong_files(
    snapshot: Snapshot, volume: Volume, copy: CompleteCopy, copies: Sequence[CompleteCopy]
) -> list[CompleteCopy]:
    """The `copies` to which `copy` is preferred, because they have wrong files and are not much newer.

    They are at most `max_recent_copy_age` newer than `copy`. Empty if `copy` has wrong files itself."""
    if has_wrong_files_in_copy(snapshot, volume, copy.node):
        return []
    until = seconds_of(copy.held.contents_at) + max_recent_copy_age(volume)
    return [
        each
        for each in copies
        if has_wrong_files_in_copy(snapshot, volume, each.node)
        and each.held.generation == copy.held.generation
        and seconds_of(each.held.contents_at) <= until
    ]


def best_reachable_copy(snapshot: Snapshot, volume: Volume) -> CompleteCopy | None:
    """The best copy of the volume on a node that is up, or None.

    A node that meets the constraints of the volume's services is preferred, then a copy without wrong files, and then
    the newest."""
    reachable = [copy for copy in complete_copies_of(snapshot, volume) if copy.is_reachable]
    avoided = {
        each.node.id
        for copy in reachable
        for each in slightly_newer_copies_with_wrong_files(snapshot, volume, copy, reachable)
    }
    return min(
        reachable,
        key=lambda copy: (
            bool(commands_to_allow_node_for_volume(snapshot, volume, copy.node)),
            copy.node.id in avoided,
        ),
        default=None,
    )


def default_copy_to_promote(snapshot: Snapshot, volume: Volume, node_id: str = "") -> CompleteCopy | None:
    """The copy that `volume promote` takes by default: the one on `node_id` if given, and otherwise `best_reachable_copy`.

    None if the primary node is not lost. Also None if the copy lacks writes that exist elsewhere, for example in a
    backup. Writes that only the primary node or other copies have do not matter."""
    copies = complete_copies_of(snapshot, volume)
    copy = (
        next((each for each in copies if each.node.id == node_id), None)
        if node_id
        else best_reachable_copy(snapshot, volume)
    )
    if copy is None or not is_primary_lost(snapshot, volume):
        return None
    found, kept = known_contents(snapshot, volume.spec.name), {each.node.id for each in copies}
    others = [each for each in found if each.node_id not in ({volume.home.node_id} if each.is_own else kept)]
    avoided = (
        []
        if node_id
        else slightly_newer_copies_with_wrong_files(
            snapshot, volume, copy, [each for each in copies if each.is_reachable]
        )
    )
    for choice in (copy, *avoided):  # an avoided copy may be the only one that has all writes of the latest backup
        reported = contents_on_node(found, choice.node.id, own=False)
        if reported is not None and is_up_to_date(reported, others):
            return choice
    return None


def command_to_allow_node(service: Service, node: Node) -> str:
    """The command that removes the constraints which keep a service off the node. Empty if there are none."""
    unmet = [text for text in service.spec.task.placement.constraints if not parse_constraint(text).allows(node)]
    return swarmctl("service update --detach --constraint-rm {} {}", unmet, service.spec.name) if unmet else ""


def commands_to_allow_node_for_volume(snapshot: Snapshot, volume: Volume, node: Node) -> str:
    """The commands that remove the constraints which keep the volume's services off the node, or an empty string."""
    return " && ".join(
        sorted(filter(None, (command_to_allow_node(each, node) for each in services_using_volume(snapshot, volume))))
    )


def origin_of_unmet_constraints(snapshot: Snapshot, volume: Volume, node: Node) -> Origin:
    """Where the user must change the constraints that keep the volume's services off the node, such as in a stack's files."""
    users = (each for each in services_using_volume(snapshot, volume) if command_to_allow_node(each, node))
    return max((origin_of_settings(snapshot, each.spec.labels) for each in users), default=Origin())


def uncopied_sibling_volume(snapshot: Snapshot, volume: Volume, node: Node) -> str:
    """The name of a volume without copies that this volume's services also need, and would lack after a failover to `node`.

    That volume exists on this volume's primary node, but not on `node`. Empty if there is none."""
    for service in services_using_volume(snapshot, volume):
        for mount in service.spec.task.container.mounts:
            declared = snapshot.table(kinds.VOLUME).by_name(mount.source) or Volume()
            holders = {each.id for each in trusted_nodes_reporting_volume(snapshot, mount.source)}
            is_plain = not has_primary(declared) and mount_pins_tasks(snapshot, mount, declared)
            if is_plain and volume.home.node_id in holders and node.id not in holders:
                return mount.source
    return ""


def create_or_update(snapshot: Snapshot, volume: Volume) -> Change:
    return Update(volume) if volume.id in snapshot.volumes else Create(volume)


def set_primary(
    snapshot: Snapshot,
    volume: Volume,
    node_id: str,
    now: float,
    contents_at: Timestamp | None = None,
    *,
    keeps_own: bool = False,
    given_up: Sequence[VolumeContents] = (),
) -> None:
    """Makes a node the volume's primary node. Changes `volume`.

    The volume's generation, a counter of its primary nodes, rises above that of every known version. With `keeps_own`, the
    node keeps the files that it has in the volume, instead of replacing them with the copy that it has received.
    `contents_at` is the time of the copy that takes over: 0 for an empty volume, and None if no writes are lost. The versions
    of the volume in `given_up` are marked as replaced, so they cause no conflict."""
    known = (each.contents.generation for each in known_contents(snapshot, volume.spec.name, also=node_id))
    primary = VolumeHome(
        node_id=node_id,
        generation=max(volume.home.generation, 0, *known) + 1,
        since=timestamp(now),
        contents_at=contents_at,
        keeps_own=keeps_own,
        supersedes=latest(
            (*volume.home.supersedes, volume.home.removed.contents.version.term, *own_and_successor_terms_of(given_up))
        ),
    )
    is_copy = not keeps_own and (contents_at is None or contents_at.ToNanoseconds())
    if is_copy:
        primary.comparison.CopyFrom(_last_checksum_comparison(snapshot.nodes[node_id], volume))
    volume.home.CopyFrom(primary)
    if contents_at is not None:
        record_rewind(volume, primary.contents_at)


def _last_checksum_comparison(node: Node, volume: Volume) -> CopyComparison:
    """The result of the last checksum comparison of the node's copy, cut to a bounded size.

    The managers must store it, because the node stops reporting it when its copy becomes the volume."""
    comparison = deepcopy(volume_report_of(node, volume).comparison)
    comparison.example, comparison.unreadable = comparison.example[: MAX_PATH + 1], ""
    return comparison


def record_rewind(volume: Volume, to: Timestamp) -> None:
    """Records that the volume has gone back to its state at the time `to`, and has lost the later writes."""
    volume.rewind.CopyFrom(Rewind(to=to, at=volume.home.since))

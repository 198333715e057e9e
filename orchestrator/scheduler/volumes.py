"""Volumes with a home: where their tasks may run, and which nodes have copies.

A volume with copies or backups has one home (`Volume.home`), and its tasks run only there. So has a volume that was moved. The
scheduler chooses the home with the first task that uses the volume (`begin`). Later `orchestrator.controllers.volume_homes`
changes it.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.clock import seconds_of, timestamp
from swarm.since import Need
from swarm.specs.constraints import parse_constraint
from swarm.specs.schedules import show_time
from swarm.specs.templates import in_slot
from swarm.specs.volumes import binds, has_home, has_lost
from swarm.v1.types_pb2 import (
    MOUNT_TYPE_VOLUME,
    NODE_STATE_DOWN,
    NODE_STATE_READY,
    HeldVolume,
    Node,
    Service,
    Task,
    TaskSpec,
    Volume,
    VolumeHome,
)

from orchestrator.store import Snapshot, kinds
from orchestrator.store.states import has_run
from orchestrator.store.tables import node_name
from orchestrator.store.task_table import slot_key

OTHERWISE = "; to go on elsewhere: "  # between the reason and the command that helps
MISSING = "is missing on"  # between a volume and a node that is up
NEEDS = Need(4, "copies of volumes")  # older agents make no copies, and do not know that a volume has left them


@dataclass(frozen=True)
class Copy:
    """A complete copy of a volume, as its node reported it."""

    node: Node
    held: HeldVolume

    @property
    def age_key(self) -> tuple[int, float]:
        """Newer copies have a greater key. Contents of a later generation are newer whatever the clocks say."""
        return self.held.generation, seconds_of(self.held.contents_at)

    @property
    def is_reachable(self) -> bool:
        return self.node.status.state == NODE_STATE_READY


def volumes_with_home(snapshot: Snapshot, task: TaskSpec, service: str = "", slot: int = 0) -> Iterator[Volume]:
    """The volumes of a task that have a home, or will have one as soon as a task uses them.

    With the name of the service and a slot, also those with names like `data-{{.Task.Slot}}`."""
    volumes = snapshot.table(kinds.VOLUME)
    for mount in task.container.mounts:
        if mount.type == MOUNT_TYPE_VOLUME and mount.source:
            # By name, because it may have been declared after the service was created.
            volume = volumes.by_name(in_slot(mount.source, service, slot))
            if volume is not None and has_home(volume):
                yield volume


def has_slot_volumes(task: TaskSpec) -> bool:
    return any("{{" in mount.source for mount in task.container.mounts)


def volume_sets(snapshot: Snapshot, service: Service) -> Iterator[list[Volume]]:
    """The volumes with a home that tasks of the service need together: one set, or one for each slot."""
    spec, slots = service.spec, {0}
    if has_slot_volumes(spec.task):
        slots = {tasks[0].slot for _, tasks in snapshot.tasks.slots(service.id)} or slots
    return (list(volumes_with_home(snapshot, spec.task, spec.name, slot)) for slot in sorted(slots))


def uses(snapshot: Snapshot, service: Service, volume: Volume) -> bool:
    return any(each.id == volume.id for found in volume_sets(snapshot, service) for each in found)


def users_of(snapshot: Snapshot, volume: Volume) -> Iterator[Service]:
    return (each for each in snapshot.services if not each.removing and uses(snapshot, each, volume))


def is_lost(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether the home is down, was removed from the swarm, or no longer has the contents."""
    return has_lost(snapshot.nodes.get(volume.home.node_id), volume)


def is_gone(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether the home is up, but no longer has the contents."""
    node = snapshot.nodes.get(volume.home.node_id)
    return node is not None and node.status.state != NODE_STATE_DOWN and has_lost(node, volume)


def where_lost(snapshot: Snapshot, volume: Volume) -> str:
    """Completes a sentence that begins with a lost volume."""
    home = snapshot.nodes.name_of(volume.home.node_id)
    if is_gone(snapshot, volume):
        return f"{MISSING} {home}"
    return f"is on {home}, which is {'down' if volume.home.node_id in snapshot.nodes else 'gone'}"


def report_of(node: Node | None, volume: Volume) -> HeldVolume:
    """What the node says about its contents of the volume. Empty if it says nothing."""
    reports = (held for held in (node or Node()).description.volumes if held.volume_id in ("", volume.id))
    return next((held for held in reports if held.name == volume.spec.name), HeldVolume())


def copies_of(snapshot: Snapshot, volume: Volume) -> Sequence[Copy]:
    """All complete copies of a volume outside its home, the newest first. Some of their nodes may be down.

    Only nodes that the managers chose count, so no other node can claim a volume."""
    chosen = {volume.home.next_node_id, *(copy.node_id for copy in volume.copies)} - {volume.home.node_id}
    nodes = (snapshot.nodes[node_id] for node_id in chosen if node_id in snapshot.nodes)
    found = [Copy(node, held) for node in nodes if (held := report_of(node, volume)).HasField("contents_at")]
    return sorted(found, key=lambda copy: (copy.age_key, copy.node.id), reverse=True)


def newest_copy(snapshot: Snapshot, volume: Volume) -> Copy | None:
    """The newest copy on a node that is up, if possible on one that the constraints of its services allow."""
    reachable = (copy for copy in copies_of(snapshot, volume) if copy.is_reachable)
    return min(reachable, key=lambda copy: bool(to_allow_users(snapshot, volume, copy.node)), default=None)


def to_allow(service: Service, node: Node) -> str:
    """The command that removes the constraints which keep a service off the node. Empty if there are none."""
    unmet = [text for text in service.spec.task.placement.constraints if not parse_constraint(text).allows(node)]
    flags = " ".join(f"--constraint-rm {shlex.quote(text)}" for text in unmet)
    return flags and f"swarmctl service update --detach {flags} {service.spec.name}"


def to_allow_users(snapshot: Snapshot, volume: Volume, node: Node) -> str:
    """The same for all services that use the volume."""
    return " && ".join(sorted(filter(None, (to_allow(each, node) for each in users_of(snapshot, volume)))))


def left_behind(snapshot: Snapshot, volume: Volume, node: Node) -> str:
    """Another volume of its services that has no copies: it is on the same home, but not on `node`. Empty if there is none."""
    for service in users_of(snapshot, volume):
        for mount in service.spec.task.container.mounts:
            declared = snapshot.table(kinds.VOLUME).by_name(mount.source) or Volume()
            holders = {each.id for each in snapshot.nodes.with_volume(mount.source)}
            is_plain = not has_home(declared) and binds(mount.volume.spec, declared.spec)
            if is_plain and volume.home.node_id in holders and node.id not in holders:
                return mount.source
    return ""


def begin(volume: Volume, node_id: str, now: float, contents_at: Timestamp | None = None) -> None:
    """Makes a node the home. `contents_at`: see `VolumeHome`."""
    generation = volume.home.generation + 1
    volume.home.CopyFrom(
        VolumeHome(node_id=node_id, generation=generation, since=timestamp(now), contents_at=contents_at)
    )


# -------------------------------------------------------------------------------------------------- why a task waits


def why_not_at_home(snapshot: Snapshot, task: Task, volumes: Sequence[Volume]) -> str:
    """Why the task cannot start at the home of its volumes, whatever the state of that node. Empty if it can."""
    if gone := next((volume for volume in volumes if is_gone(snapshot, volume)), None):
        reason = f"no suitable node: its volume {gone.spec.name} {where_lost(snapshot, gone)}"
        return f"{reason}{OTHERWISE}{way_out(snapshot, gone)}"
    homes = {volume.home.node_id: volume.spec.name for volume in volumes}
    where = [f"{name} on {snapshot.nodes.name_of(node_id)}" for node_id, name in homes.items()]
    if len(homes) > 1:
        if lost := next((volume for volume in volumes if is_lost(snapshot, volume)), None):
            return waits_at_home(snapshot, task, lost, "is not ready")
        return (
            f"no suitable node: its volumes are on different nodes ({', '.join(where)}); to bring them together: "
            f"swarmctl service move {_to_move(snapshot, task)} NODE"
        )
    if task.node_id and task.node_id not in homes:
        return f"no suitable node: it belongs to another node than its volume ({where[0]})"
    moving = next((volume for volume in volumes if volume.home.next_node_id), None)
    if moving is not None and moving.home.HasField("leaving_since"):
        return f"waits for its volume {moving.spec.name}, which moves to {snapshot.nodes.name_of(moving.home.next_node_id)}"
    return _stayed_behind(snapshot, task, volumes[0])


def _stayed_behind(snapshot: Snapshot, task: Task, moved: Volume) -> str:
    """Says that the task has another volume, without copies, on a node that `moved` has left. Empty if it has none."""
    revision, home = snapshot.revisions.get(task.revision_id), moved.home.node_id
    ran_on = {other.node_id for other in snapshot.tasks.in_slot(task.service_id, slot_key(task)) if has_run(other)}
    for mount in revision.spec.task.container.mounts if revision is not None else ():
        name = in_slot(mount.source, task.service_name, task.slot)
        holders = {node.id for node in snapshot.nodes.with_volume(name)}
        declared = snapshot.table(kinds.VOLUME).by_name(name) or Volume()
        if (
            home not in holders
            and holders & ran_on
            and not has_home(declared)
            and binds(mount.volume.spec, declared.spec)
        ):
            here, there = map(snapshot.nodes.name_of, (home, min(holders & ran_on)))
            return (
                f"no suitable node: its volume {name} is on {there}, but {moved.spec.name} is on {here}{OTHERWISE}"
                f"swarmctl volume restore --restart --node {here} {name} < ARCHIVE (if {there} is up: "
                f"swarmctl service move {_to_move(snapshot, task)} {here}; if it is gone: swarmctl node rm {there})"
            )
    return ""


def waits_at_home(snapshot: Snapshot, task: Task, volume: Volume, why: str) -> str:
    """The status of a task that waits for the home of its volume. `why` completes a sentence that begins with the node."""
    name, home = volume.spec.name, snapshot.nodes.get(volume.home.node_id)
    reason = f"no suitable node: its volume {name} is on {snapshot.nodes.name_of(volume.home.node_id)}, which {why}"
    if home is not None and home.status.state == NODE_STATE_READY:
        allow = to_allow(snapshot.services.get(task.service_id) or Service(), home)
        stay = allow and f" (or, to run there: {allow})"
        return f"{reason}{OTHERWISE}swarmctl service move {_to_move(snapshot, task)} NODE{stay}"
    return f"{reason}{OTHERWISE}{way_out(snapshot, volume)}"


def _to_move(snapshot: Snapshot, task: Task) -> str:
    revision = snapshot.revisions.get(task.revision_id)
    alone = task.slot and revision is not None and has_slot_volumes(revision.spec.task)
    return f"{task.service_name}.{task.slot}" if alone else task.service_name


def way_out(snapshot: Snapshot, volume: Volume) -> str:
    """The command that lets the services of a lost volume go on, and what they lose by it."""
    name, copy = volume.spec.name, newest_copy(snapshot, volume)
    absent = copies_of(snapshot, volume)[:1] if copy is None else ()
    better = "".join(
        f"{node_name(each.node)} is down, but has a copy of {show_time(seconds_of(each.held.contents_at), '')}"
        for each in absent
    )
    if copy is None and volume.spec.backups.target and volume.backup.HasField("contents_at"):
        at = show_time(seconds_of(volume.backup.contents_at), "")
        effect = "; ".join(filter(None, (f"continues from the backup of {at}", better)))
        return f"swarmctl volume restore --at latest --restart --node NODE {name} ({effect})"
    if copy is None:
        return (
            f"swarmctl volume restore --restart --node NODE {name} < ARCHIVE, or without a backup: "
            f"swarmctl volume promote --empty --node NODE {name} ({better or 'no node has a copy'})"
        )
    at = show_time(seconds_of(copy.held.contents_at), "")
    commands = filter(None, (to_allow_users(snapshot, volume, copy.node), f"swarmctl volume promote {name}"))
    return f"{' && '.join(commands)} (continues from the copy of {at} on {node_name(copy.node)})"

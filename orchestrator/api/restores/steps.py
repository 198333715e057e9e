"""The changes of the state with which the leader takes a restore further. Pure.

Each function may be called again: it returns no changes if its step is done. `stack` is the stored one.
"""

from collections.abc import Iterator

from swarm.basics.clock import timestamp
from swarm.basics.errors import Conflict, SwarmError, kind_named
from swarm.basics.ids import IdSource
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.control_pb2 import PromoteVolumeRequest
from swarm.v1.stacks_pb2 import Release, Stack, StackRestore
from swarm.v1.types_pb2 import Rewind, Service, Volume

from orchestrator.api.restores.plan import differs, needs_promotion
from orchestrator.api.volumes.promotion import promote
from orchestrator.core.controllers.modes.stopped import restore_stop_expires_at, with_stopped
from orchestrator.core.objects.backups import record_restore_from_backup
from orchestrator.core.queries.restores import is_awaited_by_restore, services_stopped_by_restore
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Change, Snapshot, Update, copy_of, merge_changes
from orchestrator.core.volumes.primary_nodes import complete_copies_of
from orchestrator.core.volumes.usage import service_names_by_volume
from orchestrator.features.delivery.releases.history import MAX_ERROR, Commits
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests.rollbacks import roll_back

_FAILED = (stacks.RELEASE_STATE_FAILED, stacks.RELEASE_STATE_ROLLED_BACK)


def node_for(snapshot: Snapshot, entry: StackRestore.Volume) -> str:
    """The planned node, unless the volume is on another one that works. Its lost node may have returned."""
    volume = stored_volume_or_placeholder(snapshot, entry.name)
    return entry.node_id if needs_promotion(snapshot, volume) else volume.home.node_id or entry.node_id


def stop(snapshot: Snapshot, stack: Stack) -> Commits:
    """Stops the affected services, also those without volumes, because they write through the others.

    Those that a user has stopped stay so."""
    changes: list[Change] = []
    for service in affected(snapshot, stack):
        if not service.stopped or restore_stop_expires_at(service) is not None:
            changed = with_stopped(service, True)
            changed.restore_stop.stack = stack.spec.name
            changes.append(Update(changed))
    return [changes]


def have_stopped(snapshot: Snapshot, stack: Stack) -> bool:
    """Whether all tasks of the affected services have stopped. Raises Conflict if a service was started meanwhile."""
    for service in affected(snapshot, stack):
        if not service.stopped:
            raise Conflict(f"another command has started service {service.spec.name}")
        if any(is_awaited_by_restore(snapshot, task) for task in snapshot.tasks.of_service(service.id)):
            return False
    return True


def begin_replacing(snapshot: Snapshot, stack: Stack, now: float, ids: IdSource) -> Commits:
    """Promotes all lost volumes at once, so that their leases expire together. Raises SwarmError."""
    changed = copy_of(stack)
    changed.restore.stage = StackRestore.STAGE_REPLACING
    changes: list[Change] = [Update(changed)] if changed != stack else []
    # A volume cannot be promoted while its tasks need another one that has no primary node.
    for entry in sorted(
        _left(stack), key=lambda each: bool(stored_volume_or_placeholder(snapshot, each.name).home.node_id)
    ):
        volume = stored_volume_or_placeholder(snapshot, entry.name)
        if needs_promotion(snapshot, volume) and volume.home.promoted_node_id != entry.node_id:
            empty = all(copy.node.id != entry.node_id for copy in complete_copies_of(snapshot, volume))
            request = PromoteVolumeRequest(reference=entry.name, node=entry.node_id, empty=empty)
            promoted = promote(snapshot, request, now, ids=ids)
            snapshot, changes = snapshot.with_changes(promoted), [*changes, *promoted]
    return [merge_changes(changes)]


def are_promoted(snapshot: Snapshot, stack: Stack) -> bool:
    """Whether the promotions of the restore's volumes are over.

    Raises Conflict if a volume has lost its node since `begin_replacing`."""
    volumes = [stored_volume_or_placeholder(snapshot, each.name) for each in _left(stack)]
    if any(each.home.promoted_node_id for each in volumes):
        return False
    if lost := next((each for each in volumes if needs_promotion(snapshot, each)), None):
        raise Conflict(f"volume {lost.spec.name} has lost its node")
    return True


def primary_for(snapshot: Snapshot, entry: StackRestore.Volume, node_id: str) -> Volume:
    """The volume if it has a primary node, or else an empty one, as in `VolumeTransfer.proceed`.

    Raises Conflict if the files were fetched to another node than the volume's."""
    if node_for(snapshot, entry) != node_id:
        raise Conflict(f"volume {entry.name} has changed its node")
    volume = stored_volume_or_placeholder(snapshot, entry.name)
    return volume if volume.home.node_id else Volume()


def replaced(snapshot: Snapshot, stack: Stack, name: str, kept_as: str, now: float) -> Commits:
    changed = copy_of(stack)
    entry = next(each for each in changed.restore.volumes if each.name == name)
    entry.is_replaced, entry.kept_as = True, kept_as
    return [
        [Update(changed), *record_restore_from_backup(snapshot, name, Rewind(to=entry.contents_at, at=timestamp(now)))]
    ]


def begin_starting(stack: Stack) -> Commits:
    changed = copy_of(stack)
    changed.restore.stage, changed.restore.last_release = StackRestore.STAGE_STARTING, stack.last_release
    return [[Update(changed)]]


def return_to_release(snapshot: Snapshot, stack: Stack, now: float, ids: IdSource) -> Commits:
    """Rolls the stack back to the release of the restore, if it differs from that. Raises SwarmError."""
    restore, name = stack.restore, stack.spec.name
    target = next((each for each in snapshot.releases.named(name) if each.number == restore.release), None)
    if target is None or any(rollbacks(snapshot, stack)) or not differs(snapshot, target):
        return []
    options = ReleaseOptions(actor=restore.actor, team=restore.team)
    return roll_back(snapshot, name, target.number, now, ids=ids, options=options, crosses_one_way=True).commits


def is_written(snapshot: Snapshot, stack: Stack) -> bool:
    """Whether the services have their specs. Raises the error of a rollback that has failed."""
    releases = list(rollbacks(snapshot, stack))
    if failed := next((each for each in releases if each.state in _FAILED), None):
        raise kind_named(failed.error_kind)(f"the return to release {stack.restore.release} failed: {failed.error}")
    return all(each.state != stacks.RELEASE_STATE_PENDING for each in releases)


def finish(snapshot: Snapshot, stack: Stack) -> Commits:
    """Starts the services, but not those that the release is about to remove. They do not know the restored data."""
    changed, restored = copy_of(stack), {each.name for each in stack.restore.volumes}
    changed.restore.stage = StackRestore.STAGE_DONE
    own = {each.spec.name for each in services_of(snapshot, stack.spec.name)}
    dropped = {
        name for each in rollbacks(snapshot, stack) for name in own - {one.name for one in each.contents.services}
    }
    waiting = (
        each
        for each in snapshot.services
        if each.restore_stop.stack == stack.spec.name or each.restore_stop.volume in restored
    )
    starts = [copy_of(each) if each.spec.name in dropped else with_stopped(each, False) for each in waiting]
    for service in starts:
        service.ClearField("restore_stop")
    return [[Update(changed), *map(Update, starts)]]


def resume(snapshot: Snapshot, stack: Stack) -> Commits:
    """Starts the services again, as long as no volume has changed."""
    if stack.restore.stage != StackRestore.STAGE_FETCHING:
        return []
    return [[Update(with_stopped(each, False)) for each in services_stopped_by_restore(snapshot, stack)]]


def give_up(snapshot: Snapshot, stack: Stack, error: SwarmError) -> Commits:
    changed = copy_of(stack)
    changed.restore.error, changed.restore.error_kind = str(error)[:MAX_ERROR], error.kind
    return [*resume(snapshot, stack), [Update(changed)]]


def _left(stack: Stack) -> list[StackRestore.Volume]:
    return [each for each in stack.restore.volumes if not each.is_replaced]


def affected(snapshot: Snapshot, stack: Stack) -> list[Service]:
    """The services that the restore stops."""
    using = service_names_by_volume(snapshot)
    names = {each.spec.name for each in services_of(snapshot, stack.spec.name)}
    names.update(*(using.get(each.name, ()) for each in stack.restore.volumes))
    return [each for each in snapshot.services if each.spec.name in names and not each.removing]


def rollbacks(snapshot: Snapshot, stack: Stack) -> Iterator[Release]:
    """The stack's rollbacks since all volumes were replaced, the oldest first."""
    for release in snapshot.releases.named(stack.spec.name):
        if release.number > stack.restore.last_release and release.source == stacks.RELEASE_SOURCE_ROLLBACK:
            yield release

"""Gives volumes the copy and backup settings of the pattern, such as `shop_*`, that matches their name.

The search starts from the nodes' reports, so it does not matter which program made a volume. Nodes report neither volumes
with options nor those with `swarm.fresh=true`. The managers store a `Volume` with the pattern's settings, as if a user had
created it, and `Volume.model` remembers the pattern. The volume follows that pattern until a user gives it other copies or
backups. If the pattern is removed, the volume keeps its settings.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress

from swarm.basics.errors import FailedPrecondition, InUse, InvalidArgument, NotFound
from swarm.basics.names import is_superseded_volume
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.storage.anonymous import owner_of_anonymous
from swarm.specs.storage.patterns import matches, precision
from swarm.specs.storage.volumes import DRIVER, asks_to_spread, binds, check_volume_spec
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, NODE_STATE_READY, Volume, VolumeSpec

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of, kinds
from orchestrator.core.volumes.contents import known_contents, nodes_never_given_volume
from orchestrator.core.volumes.single_writers import check_labelled_volume_has_one_writer
from orchestrator.core.volumes.users import RELEASED, VolumeSlotIndex

MAX_CHANGED = 100  # volumes in one round; their changes start the next one


def pattern_for(snapshot: Snapshot, name: str) -> VolumeSpec | None:
    """The most precise pattern that matches the volume's name. Both must belong to the same team, or to none."""
    found = [each.spec for each in snapshot.table(kinds.VOLUME_PATTERN) if matches(each.spec.name, name)]
    if not found or is_superseded_volume(name) or owner_of_anonymous(name) or find_owning_clone(snapshot, name):
        return None
    team = snapshot.teams.owner_of(name)
    own = (each for each in found if snapshot.teams.owner_of(each.name) == team)
    return max(own, key=lambda each: precision(each.name), default=None)


def has_only_pattern_settings(volume: Volume) -> bool:
    """Whether the volume still has the copy and backup settings that the managers gave it, and none from a user."""
    spec, model = volume.spec, volume.model
    return volume.HasField("model") and (spec.copies, spec.backups) == (model.copies, model.backups)


def apply_patterns(snapshot: Snapshot, new_id: Callable[[], str]) -> list[Change]:
    """The changes that give volumes the current settings of their patterns, for at most `MAX_CHANGED` volumes.

    A volume is skipped if the settings would be invalid or unsafe for it."""
    users, changes = VolumeSlotIndex(snapshot), list[Change]()
    for name, pattern in _volumes_lacking_pattern_settings(snapshot):
        stored = snapshot.volumes.by_name(name)
        if not (stored and stored.home.node_id) and not _is_used_on_one_node_only(snapshot, users, name):
            continue
        if pattern.backups.target and _has_files_on_worker_never_given_volume(snapshot, name):
            continue  # its node would get the secret of all backups
        if pattern.copies.HasField("failover") and any(quorum_of(each.service.spec) for each in users.mounts(name)):
            continue  # a member must not return to older data
        volume = _with_pattern_settings(stored or Volume(spec=VolumeSpec(name=name, driver=DRIVER)), pattern)
        with suppress(FailedPrecondition, InUse, InvalidArgument, NotFound):  # a user could not declare that either
            check_volume_spec(volume.spec)
            check_labelled_volume_has_one_writer(snapshot, volume.spec)
            volume.id = volume.id or new_id()
            changes.append(Update(volume) if stored else Create(volume))
        if len(changes) == MAX_CHANGED:
            break
    return changes


def _volumes_lacking_pattern_settings(snapshot: Snapshot) -> Iterator[tuple[str, VolumeSpec]]:
    """The volumes that lack the settings of their pattern, each with that pattern.

    If a volume's pattern was removed, the volume keeps its settings, and a less precise pattern does not replace them."""
    if not len(snapshot.table(kinds.VOLUME_PATTERN)):
        return
    ready = (snapshot.nodes[id_] for id_ in snapshot.nodes.ids_in_state(NODE_STATE_READY))
    names = {used.name for node in ready for used in node.description.used_volumes}
    for name in sorted(names.union(each.spec.name for each in snapshot.volumes if each.model.name)):
        stored, pattern = snapshot.volumes.by_name(name), pattern_for(snapshot, name)
        if pattern is None or (stored and (stored.model == pattern or not has_only_pattern_settings(stored))):
            continue
        if stored is None or precision(pattern.name) >= precision(stored.model.name):
            yield name, pattern


def _is_used_on_one_node_only(snapshot: Snapshot, users: VolumeSlotIndex, name: str) -> bool:
    """Whether one node has the files, and no service has or wants a volume of this name on another."""
    holders = {each.node_id for each in known_contents(snapshot, name) if each.is_own and not each.is_empty}
    if len(holders) != 1 or snapshot.volumes.namesakes(name):
        return False
    for each in users.mounts(name):
        if each.is_global or not binds(each.spec) or (not each.slot and asks_to_spread(each.service.spec)):
            return False
    return {user.node_id for user in users.slots_of_volume(name)} <= {*holders, "", RELEASED}


def _has_files_on_worker_never_given_volume(snapshot: Snapshot, name: str) -> bool:
    """Whether a worker reports files in the volume, although the managers never assigned the volume to it."""
    workers = {id_ for id_ in nodes_never_given_volume(snapshot, name) if snapshot.nodes[id_].role != NODE_ROLE_MANAGER}
    return any(each.node_id in workers and not each.is_empty for each in known_contents(snapshot, name))


def _with_pattern_settings(volume: Volume, pattern: VolumeSpec) -> Volume:
    changed = copy_of(volume)
    spec = changed.spec
    for key in volume.model.labels:
        spec.labels.pop(key, None)
    spec.ClearField("copies")
    spec.ClearField("backups")
    spec.MergeFrom(pattern)
    spec.name = volume.spec.name
    changed.model.CopyFrom(pattern)
    return changed

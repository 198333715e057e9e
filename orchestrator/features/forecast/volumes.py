"""What is left of the volumes on lost nodes."""

from __future__ import annotations

from swarm.basics.names import some_of
from swarm.rules.copy_comparisons import is_overdue, last_compared
from swarm.rules.forecast_outcomes import LOSES_DATA, NEEDS_PERSON, UNKNOWN
from swarm.specs.storage.backups import left_behind
from swarm.specs.templates import in_slot
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Effect

from orchestrator.core.queries.advice import origin_of, reference
from orchestrator.core.store.states import is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.homes import (
    Copy,
    has_slot_volumes,
    is_lost,
    newest_copy,
    report_of,
    users_of,
)
from orchestrator.core.volumes.members import group_of
from orchestrator.core.volumes.remedies import to_set_copies, volume_named
from orchestrator.core.volumes.sets import ahead_of
from orchestrator.core.volumes.slots import local_volumes, primaries_of, primary_of
from orchestrator.features.forecast.playing import Play

MORE_MANAGERS = "add managers, so that a majority is left: " + swarmctl("node promote NODE")


def lost_volumes(play: Play, service: types.Service) -> list[Effect]:
    """The volumes that the service uses on a lost node."""
    before, spec = play.before, service.spec
    sources = list(local_volumes(before, spec.task, with_fresh=False))
    if not sources:
        return []
    lost: dict[str, str] = {}
    for _, tasks in before.tasks.slots(service.id):
        if not service.stopped and not any(map(is_wanted, tasks)):
            continue
        primary = primary_of(before, tasks[-1], spec.task)
        for source in sources:
            name = in_slot(source, spec.name, tasks[-1].slot)
            node_id = volume_named(before, name).home.node_id or (primary.node_id if primary else "")
            if play.is_lost(node_id):
                lost[name] = node_id
    return [_effect(play, name, node_id) for name, node_id in sorted(lost.items())]


def _effect(play: Play, name: str, node_id: str) -> Effect:
    after, volume = play.after, volume_named(play.after, name)
    effect = Effect(type="volume", name=name, outcome=NEEDS_PERSON, advice=_advice(play, volume))
    is_backup_lost = volume.backup.node_id == node_id and left_behind(volume, "another node") is not None
    if volume.home.node_id != node_id and volume.home.contents_at.ToNanoseconds():
        effect.outcome, effect.advice = LOSES_DATA, ""
        effect.reason = f"its copy on {after.nodes.name_of(volume.home.node_id)} takes over"
        effect.data_since.CopyFrom(volume.home.contents_at)
        if ahead := list(ahead_of(after, name, volume.rewind)):
            effect.ahead.extend(ahead)
            effect.reason += f", but later writes remain in {some_of(ahead)}, so their data may not match"
            effect.advice = _to_go_back_together(
                play, volume_named(play.before, name), volume_named(play.before, ahead[0])
            )
        effect.reason += _doubts(play, volume.home.comparison)
    elif volume.home.node_id != node_id and node_id not in after.nodes:
        effect.outcome, effect.reason = LOSES_DATA, "it starts empty"
    elif (copy := newest_copy(after, volume)) is not None:
        effect.reason = f"its copy on {node_name(copy.node)} does not take over by itself"
        effect.data_since.CopyFrom(copy.held.contents_at)
        if _may_have_caught_up(play, volume_named(play.before, name), copy):
            effect.outcome, effect.advice = UNKNOWN, "ask again in a few minutes"
            effect.reason = (
                f"its copy on {node_name(copy.node)} takes over only if it is newer than the latest backup, "
                "which the managers do not know yet"
            )
        effect.reason += _doubts(play, copy.held.comparison)
    elif volume.backup.HasField("contents_at") and not is_backup_lost:
        effect.reason = "only its backup is left"
        effect.data_since.CopyFrom(volume.backup.contents_at)
    else:
        effect.reason = "no copy or backup of it is known to be left"
    return effect


def _doubts(play: Play, comparison: types.CopyComparison) -> str:
    """Continues a sentence about a copy, if it has a known difference or its comparison is overdue."""
    return (
        f"; that copy {last_compared(comparison)}" if comparison.differing or is_overdue(comparison, play.now) else ""
    )


def _to_go_back_together(play: Play, volume: types.Volume, ahead: types.Volume) -> str:
    """The next step after which `ahead` goes back to the same moment as the volume."""
    before, name = play.before, ahead.spec.name
    user = min(users_of(before, ahead), key=lambda each: each.spec.name)
    is_apart = primaries_of(before, user, name) != {volume.home.node_id}
    if group_of(before, user.spec) or (is_apart and has_slot_volumes(user.spec.task)):
        return f"keep data that must match {name} in that service, or in an object store"
    if is_apart:
        node = reference(before, before.nodes[volume.home.node_id])
        return "keep them on one node: " + swarmctl("service move {} {}", user.spec.name, node)
    for each in (volume, ahead):
        if each.spec.copies.before:
            command = swarmctl("volume update --before {} --after {} {}", "", "", each.spec.name)
            return f"copy them in one freeze: {origin_of(before, each.spec.labels).lasting(command)}"
    return _advice(play, ahead)


def _may_have_caught_up(play: Play, volume: types.Volume, copy: Copy) -> bool:
    """A newer backup prevents a failover. But nodes report their copies up to two minutes late."""
    is_copied = (
        not is_lost(play.before, volume) and not report_of(play.before.nodes[volume.home.node_id], volume).problem
    )
    is_behind = copy.held.contents_at.ToNanoseconds() <= volume.backup.contents_at.ToNanoseconds()
    return is_copied and is_behind and play.has_quorum and volume.spec.copies.HasField("failover")


def _advice(play: Play, volume: types.Volume) -> str:
    name, copies = volume.spec.name, volume.spec.copies
    if not copies.count or not copies.HasField("failover"):
        return to_set_copies(play.after, volume, copies.count or 1, failover="30s")
    return "check its copies: " + swarmctl("volume inspect {}", name) if play.has_quorum else MORE_MANAGERS

"""Forecasts which data of the volumes and host directories on lost nodes survives.

A volume's *primary node* has the files that are in use, and a *copy* is a replica on another node. An *effect* says
what would happen to one object.
"""

import math
from collections.abc import Sequence

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.rules.copy_comparisons import is_overdue, last_compared
from swarm.rules.forecast_outcomes import LOSES_DATA, NEEDS_PERSON, UNAFFECTED, UNKNOWN
from swarm.specs.storage.backups import left_behind
from swarm.specs.storage.volumes import DEFAULT_COPY_INTERVAL, REPORT_INTERVAL
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Effect

from orchestrator.core.queries.advice import node_reference, origin_of_settings
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.members import cluster_members_of
from orchestrator.core.volumes.node_data import NodeData, data_lost_with_node
from orchestrator.core.volumes.primary_nodes import (
    CompleteCopy,
    best_reachable_copy,
    complete_copies_of,
    has_templated_mounts,
    is_primary_lost,
    max_recent_copy_age,
    services_using_volume,
    volume_report_of,
)
from orchestrator.core.volumes.sets import volumes_with_later_writes
from orchestrator.core.volumes.slots import nodes_last_using_volume
from orchestrator.features.findings.storage.remedies import command_to_set_copies
from orchestrator.features.forecast.simulation import Simulation

MORE_MANAGERS = "add managers, so that a majority is left: " + swarmctl("node promote NODE")


def data_on_lost_nodes(simulation: Simulation) -> list[NodeData]:
    """The volumes and host directories on the lost nodes."""
    lost = (simulation.before.nodes[node_id] for node_id in sorted(simulation.node_ids) if simulation.is_lost(node_id))
    return [each for node in lost for each in data_lost_with_node(simulation.before, node)]


def data_effects(simulation: Simulation, found: Sequence[NodeData]) -> list[Effect]:
    """Returns one effect for each volume or directory name, even if several lost nodes have that name.

    The files in use then decide, and not the superseded ones."""
    by_name = {each.name: each for each in sorted(found, key=lambda each: not each.is_superseded)}
    return [_data_effect(simulation, by_name[name]) for name in sorted(by_name)]


def _data_effect(simulation: Simulation, data: NodeData) -> Effect:
    effect = Effect(type=data.type, name=data.name, outcome=NEEDS_PERSON)
    volume = stored_volume_or_placeholder(simulation.after, data.name)
    if data.is_directory:
        effect.reason, effect.advice = "only its host has these files", "keep the files in a volume with copies"
    elif data.is_remnant:
        effect.reason = "only this node still has files of this volume"
    elif data.is_superseded and volume.home.node_id and is_primary_lost(simulation.after, volume):
        effect.reason = "the files in use are lost already, and no other node has its earlier files"
    elif data.is_superseded:
        node = simulation.before.nodes.name_of(data.node_id)
        effect.outcome = UNAFFECTED
        effect.reason = f"only its earlier files on {node} would be lost, which are no longer in use"
    elif not data.must_leave and not data.services:
        effect.reason = "no other node has it, and a drain does not move it"
    elif data.is_anonymous and not data.services:
        effect.reason = "no other node has it"
    elif data.is_anonymous and not data.is_elsewhere:
        effect.outcome = LOSES_DATA
        effect.reason = "it is anonymous, so its task would start without it on another node"
        effect.advice = "mount a named volume at its path, so that the task waits for its data"
    else:
        return _volume_effect(simulation, data.name, data.node_id)
    return effect


def _volume_effect(simulation: Simulation, name: str, node_id: str) -> Effect:
    after, volume = simulation.after, stored_volume_or_placeholder(simulation.after, name)
    effect = Effect(
        type="volume", name=name, outcome=NEEDS_PERSON, advice=_advice_to_enable_or_repair_failover(simulation, volume)
    )
    before = stored_volume_or_placeholder(simulation.before, name)
    is_backup_lost = volume.backup.node_id == node_id and left_behind(volume, "another node") is not None
    if volume.home.node_id != node_id and volume.home.contents_at.ToNanoseconds():
        effect.outcome, effect.advice = LOSES_DATA, ""
        effect.reason = f"its copy on {after.nodes.name_of(volume.home.node_id)} would take over"
        _record_writes_missing_from_copy(simulation, effect, before, volume.home.contents_at)
        if ahead := list(volumes_with_later_writes(after, name, volume.rewind)):
            effect.ahead.extend(ahead)
            effect.reason += f", but later writes would remain in {some_of(ahead)}, so their data may not match"
            effect.advice = _advice_to_fail_over_together(
                simulation, before, stored_volume_or_placeholder(simulation.before, ahead[0])
            )
        effect.reason += _checksum_warning(simulation, volume.home.comparison)
        is_recent = simulation.began - seconds_of(effect.data_since) <= max_recent_copy_age(before)
        effect.is_routine = is_recent and not ahead and not volume.home.comparison.differing
    elif (copy := best_reachable_copy(after, volume)) is not None:
        effect.reason = f"its copy on {node_name(copy.node)} would not take over by itself"
        _record_writes_missing_from_copy(simulation, effect, before, copy.held.contents_at)
        if _may_copy_be_newer_than_backup(simulation, before, copy):
            effect.outcome, effect.advice = UNKNOWN, "ask again in a few minutes"
            effect.reason = (
                f"its copy on {node_name(copy.node)} would take over only if it is newer than the latest backup, "
                "which the managers do not know yet"
            )
        effect.reason += _checksum_warning(simulation, copy.held.comparison)
    elif volume.backup.HasField("contents_at") and not is_backup_lost:
        effect.reason = "only its backup would be left"
        _record_lost_writes(simulation, effect, volume.backup.contents_at)
    else:
        effect.reason = "no known copy or backup of it would be left"
    effect.is_routine |= _awaits_first_failover_copy_on_time(simulation, before)
    return effect


def _record_lost_writes(simulation: Simulation, effect: Effect, contents_at: Timestamp) -> None:
    """Records in `effect` that all writes after `contents_at` would be lost."""
    effect.data_since.CopyFrom(contents_at)
    effect.lost_seconds = max(1, math.ceil(simulation.began - seconds_of(contents_at)))


def _record_writes_missing_from_copy(
    simulation: Simulation, effect: Effect, volume: types.Volume, contents_at: Timestamp
) -> None:
    """Records in `effect` how many seconds of writes are missing from a copy that was made at `contents_at`.

    Nodes report the time of a copy only every REPORT_INTERVAL seconds. So a copy that is on time is assumed to lack the
    writes of one copy interval, whatever time its report has."""
    _record_lost_writes(simulation, effect, contents_at)
    report = volume_report_of(simulation.before.nodes.get(volume.home.node_id), volume)
    interval = max(seconds_of(volume.spec.copies.every) or DEFAULT_COPY_INTERVAL, seconds_of(report.shortest_interval))
    if _is_copying_enabled_and_working(simulation, volume) and effect.lost_seconds <= REPORT_INTERVAL + 2 * interval:
        effect.lost_seconds = math.ceil(interval)


def _is_copying_enabled_and_working(simulation: Simulation, volume: types.Volume) -> bool:
    """Whether the volume's primary node makes copies, and reports no failure."""
    if not volume.spec.copies.count or is_primary_lost(simulation.before, volume):
        return False
    return not volume_report_of(simulation.before.nodes[volume.home.node_id], volume).problem


def _awaits_first_failover_copy_on_time(simulation: Simulation, volume: types.Volume) -> bool:
    """Whether the volume will fail over once its first copy is complete, and that copy is not late yet."""
    if (
        not simulation.has_quorum
        or not volume.spec.copies.HasField("failover")
        or complete_copies_of(simulation.before, volume)
    ):
        return False
    is_new = simulation.began - seconds_of(volume.home.since) <= max_recent_copy_age(volume)
    return is_new and bool(volume.copies) and _is_copying_enabled_and_working(simulation, volume)


def _checksum_warning(simulation: Simulation, comparison: types.CopyComparison) -> str:
    """A warning to append to a sentence about a copy.

    Empty unless the copy's checksums differ from the volume's, or the next comparison of the checksums is overdue."""
    return (
        f"; that copy {last_compared(comparison)}"
        if comparison.differing or is_overdue(comparison, simulation.now)
        else ""
    )


def _advice_to_fail_over_together(simulation: Simulation, volume: types.Volume, ahead: types.Volume) -> str:
    """The advice that keeps the data of `volume` and `ahead` consistent with each other after a failover.

    `ahead` is a volume that would otherwise keep later writes."""
    before, name = simulation.before, ahead.spec.name
    user = min(services_using_volume(before, ahead), key=lambda each: each.spec.name)
    is_apart = nodes_last_using_volume(before, user, name) != {volume.home.node_id}
    if cluster_members_of(before, user.spec) or (is_apart and has_templated_mounts(user.spec.task)):
        return (
            f"if data must be consistent with volume {name}, store it in service {user.spec.name} or in an object store"
        )
    if is_apart:
        node = node_reference(before, before.nodes[volume.home.node_id])
        return "keep them on one node: " + swarmctl("service move {} {}", user.spec.name, node)
    for each in (volume, ahead):
        if each.spec.copies.before:
            command = swarmctl("volume update --before {} --after {} {}", "", "", each.spec.name)
            command = origin_of_settings(before, each.spec.labels).lasting(command)
            return f"remove the --before and --after commands, so that both are copied at one instant: {command}"
    return _advice_to_enable_or_repair_failover(simulation, ahead)


def _may_copy_be_newer_than_backup(simulation: Simulation, volume: types.Volume, copy: CompleteCopy) -> bool:
    """Whether the copy may be newer than the backup by now, although its report says otherwise.

    A newer backup prevents a failover. But nodes report their copies up to two minutes late."""
    is_copied = _is_copying_enabled_and_working(simulation, volume)
    is_behind = copy.held.contents_at.ToNanoseconds() <= volume.backup.contents_at.ToNanoseconds()
    return is_copied and is_behind and simulation.has_quorum and volume.spec.copies.HasField("failover")


def _advice_to_enable_or_repair_failover(simulation: Simulation, volume: types.Volume) -> str:
    name, copies = volume.spec.name, volume.spec.copies
    if not copies.count or not copies.HasField("failover"):
        return command_to_set_copies(simulation.after, volume, copies.count or 1, failover="30s")
    return "check its copies: " + swarmctl("volume inspect {}", name) if simulation.has_quorum else MORE_MANAGERS

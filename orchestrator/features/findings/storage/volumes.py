"""Reports volumes that are lost, in conflict or moving, or whose copies are missing or late.

The *primary node* has the files that are in use, and a *copy* is a replica on another node. *Contents* are one set of a
volume's files: those in use, a copy, a backup, or what a move left behind. A volume is *in conflict* if other contents have
writes that it lacks. *Superseded* contents are those that a failover or restore has replaced; their node keeps them.
"""

import math
from collections.abc import Iterable, Iterator, Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import is_superseded_volume, some_of, superseded_volume
from swarm.rules.copy_comparisons import last_compared
from swarm.rules.volume_versions import Relation, compare
from swarm.specs.scheduling.leases import TAKEOVER_DELAY
from swarm.specs.scheduling.schedules import show_time
from swarm.specs.storage.volumes import DEFAULT_COPY_INTERVAL, has_primary
from swarm.specs.syntax.wording import duration, memory
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.stacks_pb2 import Release

from orchestrator.core.queries.advice import format_node_names, node_reference, origin_of_settings
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.faults import STRICT, Faults
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import (
    contents_conflict_on_node,
    contents_on_node,
    known_contents,
    trusted_nodes_reporting_volume,
)
from orchestrator.core.volumes.copies import can_receive_volume, copy_node_awaited_until
from orchestrator.core.volumes.failover import copy_for_failover
from orchestrator.core.volumes.groups import is_superseded_on_node
from orchestrator.core.volumes.leftovers import leftovers_of
from orchestrator.core.volumes.members import quorum_writing_to
from orchestrator.core.volumes.node_data import data_lost_with_node
from orchestrator.core.volumes.primary_nodes import (
    CompleteCopy,
    best_reachable_copy,
    commands_to_allow_node_for_volume,
    complete_copies_of,
    default_copy_to_promote,
    describe_lost_primary,
    is_missing_on_primary,
    is_primary_lost,
    origin_of_unmet_constraints,
    services_using_volume,
    uncopied_sibling_volume,
    volume_report_of,
)
from orchestrator.core.volumes.sets import failover_time, volumes_with_later_writes
from orchestrator.core.volumes.waits import describe_competing_contents
from orchestrator.features.findings.causes import (
    Causes,
    caused_by,
    causes_if_all_parts_explained,
    causes_if_down,
    causes_if_down_or_full,
)
from orchestrator.features.findings.finding import CRITICAL, NOTE, STEP, WARNING, Kind, finding
from orchestrator.features.findings.storage.anonymous import lost_anonymous_volume_findings
from orchestrator.features.findings.storage.comparisons import holds_files_replaced_by_repair
from orchestrator.features.findings.storage.data import commands_to_return_to_snapshots
from orchestrator.features.findings.storage.ignored import ignored_contents_findings
from orchestrator.features.findings.storage.leftovers import leftover_findings
from orchestrator.features.findings.storage.majorities import adjust_finding_to_quorum_state
from orchestrator.features.findings.storage.remedies import (
    command_to_set_copies,
    runs_despite_newer_backup,
    volume_recovery_commands,
)
from orchestrator.features.findings.storage.room import insufficient_disk_space_finding

LATE = 600.0  # seconds, or five periods of the volume, after which a copy should have been made
FIRST_COPY_GRACE_PERIOD = 30.0  # seconds before the first copy from a new primary is expected
MENTIONED_FOR = 86400.0  # seconds for which the promotion of a copy is mentioned
SHORT_WAIT = 120.0  # seconds around the time of a failover in which the user need not do anything
MAX_NAMED = 5  # volumes in one finding
_CONFLICT: Kind = "contents-conflict"
_ADVICE_TO_LIST_NODES = f"{swarmctl('node ls')} shows which nodes are up"


def volume_findings(snapshot: Snapshot, now: float, faults: Faults = STRICT) -> Iterator[Finding]:
    """Reports the problems of volumes. `now` is the wall-clock time."""
    for volume in sorted(snapshot.table(kinds.VOLUME), key=lambda volume: volume.spec.name):
        with faults.guard(STEP, kinds.VOLUME, volume.id):
            yield from _findings_of_volume(snapshot, volume, now)
    yield from leftover_findings(snapshot)
    yield from _superseded_volume_findings(snapshot)
    yield from ignored_contents_findings(snapshot)


def _findings_of_volume(snapshot: Snapshot, volume: types.Volume, now: float) -> Iterator[Finding]:
    if (replaced := lost_anonymous_volume_findings(snapshot, volume)) is not None:
        yield from replaced
        return
    if problem := _unusable_volume_finding(snapshot, volume, now):
        yield problem
    if now - seconds_of(volume.rewind.at) < MENTIONED_FOR:
        yield from _out_of_sync_with_stack_findings(snapshot, volume)
    if problem or not volume.home.node_id:
        return
    if volume.home.next_node_id:
        yield _moving_volume_finding(snapshot, volume)
    if volume.spec.copies.count and (
        found := _late_or_failed_copy_finding(snapshot, volume, now) or _unusable_copies_finding(snapshot, volume)
    ):
        yield found
    if slow := slow_copies_finding(snapshot, volume, volume.spec.copies):
        yield slow
    if lack := insufficient_disk_space_finding(snapshot, volume, volume.spec):
        yield lack
    is_restored = seconds_of(volume.rewind.at) > (since := seconds_of(volume.home.since))
    if volume.home.HasField("contents_at") and now - since < MENTIONED_FOR and not is_restored:
        yield _lost_writes_finding(snapshot, volume)
    yield from files_on_other_nodes_findings(snapshot, volume.spec.name, volume.home.node_id)


def _unusable_volume_finding(snapshot: Snapshot, volume: types.Volume, now: float) -> Finding | None:
    """The finding for a volume that tasks cannot use, or None.

    Either its primary node is lost, or its contents may not be the newest."""
    name, primary = volume.spec.name, snapshot.nodes.get(volume.home.node_id)
    if volume.home.node_id and is_primary_lost(snapshot, volume):
        return _lost_volume_finding(snapshot, volume, now)
    if not (problem := _describe_conflict(snapshot, volume)):
        return None
    advice = f"choose which contents to use; the others are not deleted: {volume_recovery_commands(snapshot, volume)}"
    if runs_despite_newer_backup(snapshot, volume):
        problem += "; its tasks keep running, but no new one can start"
        advice = f"if another swarm uses {volume.spec.backups.target}, turn its backups off. Then {advice}"
    found = finding("volume", name, _CONFLICT, problem, advice, severity=CRITICAL)
    return (
        found
        if primary is not None
        else adjust_finding_to_quorum_state(snapshot, quorum_writing_to(snapshot, volume), found)
    )


def has_conflict(snapshot: Snapshot, volume: types.Volume) -> bool:
    """Whether the volume is reported as in conflict: it is not lost, but a user must choose which files to use."""
    return not (volume.home.node_id and is_primary_lost(snapshot, volume)) and bool(
        _describe_conflict(snapshot, volume)
    )


def _describe_conflict(snapshot: Snapshot, volume: types.Volume) -> str:
    if (primary := snapshot.nodes.get(volume.home.node_id)) is not None:
        return str(contents_conflict_on_node(snapshot, volume.spec.name, primary) or "")
    return describe_competing_contents(snapshot, volume) if has_primary(volume) else ""


def copy_that_takes_over(snapshot: Snapshot, volume: types.Volume) -> CompleteCopy | None:
    """The copy to which a lost volume will fail over by itself, or None."""
    primary = snapshot.nodes.get(volume.home.node_id)
    fails_over = volume.spec.copies.HasField("failover") and (
        primary is None or volume_report_of(primary, volume).leased
    )
    return copy_for_failover(snapshot, volume) if fails_over and is_primary_lost(snapshot, volume) else None


def _expected_failover_time(snapshot: Snapshot, volume: types.Volume) -> float:
    """The wall-clock time at which a copy takes over from a primary node that is down. 0 if the node is not down."""
    primary = snapshot.nodes.get(volume.home.node_id)
    since = 0.0 if primary is None or is_missing_on_primary(snapshot, volume) else seconds_of(primary.status.since)
    return since and since + max(TAKEOVER_DELAY, failover_time(snapshot, volume))


def advice_to_wait_for_failover(snapshot: Snapshot, volumes: Sequence[types.Volume]) -> str:
    """Says where and when the copies of these volumes take over. Empty unless all of them fail over by themselves."""
    copies = [copy for volume in volumes if (copy := copy_that_takes_over(snapshot, volume))]
    if not copies or len(copies) < len(volumes):
        return ""
    at = max(_expected_failover_time(snapshot, volume) for volume in volumes)
    when = f"at {show_time(at, '', seconds=True)}" if at else "in a moment"
    return f"wait: the copy on {node_name(copies[0].node)} takes over by itself {when}"


def advice_while_volumes_fail_over(snapshot: Snapshot, node_id: str, now: float, advice: str) -> str:
    """Puts "wait" before the advice for a node that is down, if all data that services need there fails over soon."""
    node = snapshot.nodes.get(node_id)
    names = (
        [each.name for each in data_lost_with_node(snapshot, node) if each.must_leave and each.services] if node else []
    )
    for volume in (stored_volume_or_placeholder(snapshot, name) for name in names):
        copy = copy_that_takes_over(snapshot, volume)
        if copy is None or not _describe_imminent_failover(copy, _expected_failover_time(snapshot, volume) - now):
            return advice
    return (
        f"wait: the failover of {some_of(names)} needs no action. To bring the node back: {advice}" if names else advice
    )


def _lost_volume_finding(snapshot: Snapshot, volume: types.Volume, now: float) -> Finding:
    primary, copy = snapshot.nodes.get(volume.home.node_id), copy_that_takes_over(snapshot, volume)
    where, gone = describe_lost_primary(snapshot, volume), is_missing_on_primary(snapshot, volume)
    back = "let its host join again" if primary is None else f"bring the {'files' if gone else 'node'} back"
    advice = f"{back}. Or continue elsewhere: {volume_recovery_commands(snapshot, volume)}"
    since = seconds_of(primary.status.since) if primary is not None and not gone else 0.0
    short = ""
    if copy is not None:
        where += f"; the copy on {node_name(copy.node)} will take over"
        advice = f"wait for that, or {advice}"
        if at := _expected_failover_time(snapshot, volume):
            where += f" at {show_time(at, '', seconds=True)}"
            short = _describe_imminent_failover(copy, at - now)
    if best := copy or default_copy_to_promote(snapshot, volume):
        which = "that copy" if copy else f"its copy on {node_name(best.node)}"
        where += f"; {which} dates from {_format_copy_time(best)}, and {last_compared(best.held.comparison)}"
    severity = CRITICAL if copy is None else WARNING
    found = finding("volume", volume.spec.name, "home-lost", where, advice, severity=severity, since=since)
    caused_by(() if gone else causes_if_down(primary), found, short_problem=short, needs_advice=not short)
    return adjust_finding_to_quorum_state(snapshot, quorum_writing_to(snapshot, volume), found)


def _describe_imminent_failover(copy: CompleteCopy, seconds_left: float) -> str:
    """A short text that announces a failover within SHORT_WAIT seconds, for which the user need not do anything.

    Empty if the user may want to act: the failover is far off or overdue, or the copy's files are known to differ."""
    if abs(seconds_left) > SHORT_WAIT or copy.held.comparison.differing:
        return ""
    when = f"in {math.ceil(seconds_left)} s" if seconds_left > 0 else "now"
    return f"fails over to {node_name(copy.node)} {when}, with a copy that dates from {_format_copy_time(copy)}"


def _moving_volume_finding(snapshot: Snapshot, volume: types.Volume) -> Finding:
    source, target = map(snapshot.nodes.name_of, (volume.home.node_id, volume.home.next_node_id))
    problem, node = _last_copy_error(snapshot, volume), snapshot.nodes.get(volume.home.node_id)
    here = format_node_names(snapshot, [volume.home.node_id])
    back, held = swarmctl("volume move {} {}", volume.spec.name, here), volume_report_of(node, volume)
    moves = f"moves from {source} to {target}"
    if held.compared_bytes and held.size_bytes and not held.compared_with and not volume.home.HasField("leaving_since"):
        moves += f"; {min(100, 100 * held.compared_bytes // held.size_bytes)}% of the copy there has been verified"
    if node is not None and node.spec.availability == types.AVAILABILITY_DRAIN:
        back = swarmctl("node update --availability active {}", node_reference(snapshot, node))
    found = finding(
        "volume",
        volume.spec.name,
        "moving",
        f"cannot move from {source} to {target}: {problem}" if problem else moves,
        f"to keep it on {here}: {back}" if problem else "",
        severity=WARNING if problem else NOTE,
    )
    return caused_by(causes_if_down_or_full(snapshot.nodes.get(volume.home.next_node_id)), found)


def _late_or_failed_copy_finding(snapshot: Snapshot, volume: types.Volume, now: float) -> Finding | None:
    """The finding for a volume that has too few recent copies, or whose last copy failed. Otherwise None."""
    max_age = max(LATE, 5 * seconds_of(volume.spec.copies.every))
    wanted, copies = volume.spec.copies.count, complete_copies_of(snapshot, volume)
    recent = [copy for copy in copies if now - seconds_of(copy.held.contents_at) < max_age]
    age, problem = now - seconds_of(volume.home.since), _last_copy_error(snapshot, volume)
    remedy, causes = _advice_after_failed_copy(snapshot, volume, now), _causes_of_late_copies(snapshot, volume, recent)
    if len(recent if age >= max_age else copies) >= wanted or age < FIRST_COPY_GRACE_PERIOD:
        if not problem or volume.home.next_node_id:
            return None
        return caused_by(
            causes, finding("volume", volume.spec.name, "copy-failed", f"was not copied: {problem}", remedy)
        )
    reason = f": {problem}" if problem else "" if len(volume.copies) >= wanted else ": no other node can hold one"
    is_busy = not reason and all(can_receive_volume(snapshot.nodes.get(copy.node_id)) for copy in volume.copies)
    newest = (
        f" (the newest copy is on {node_name(copies[0].node)}, and dates from {_format_copy_time(copies[0])})"
        if copies
        else ""
    )
    found = finding(
        "volume",
        volume.spec.name,
        "copies-late",
        f"has {len(recent)} of {wanted} recent copies{newest}{reason}",
        remedy
        if problem
        else "wait: a copy is being made, which takes long for a large volume"
        if is_busy
        else _ADVICE_TO_LIST_NODES,
        severity=WARNING if problem or age >= LATE else NOTE,
    )
    return caused_by(causes, found)


def _causes_of_late_copies(snapshot: Snapshot, volume: types.Volume, recent: Sequence[CompleteCopy]) -> Causes:
    """The findings that explain late copies: the nodes that should have them are down or full.

    Empty if a healthy node lacks a recent copy too, because these findings then do not explain everything."""
    healthy = {copy.node.id for copy in recent if can_receive_volume(copy.node)}
    others = (snapshot.nodes.get(copy.node_id) for copy in volume.copies if copy.node_id not in healthy)
    return causes_if_all_parts_explained(map(causes_if_down_or_full, others))


def slow_copies_finding(snapshot: Snapshot, volume: types.Volume, copies: types.VolumeCopies) -> Finding | None:
    """The finding for a volume whose primary node cannot make copies as often as `copies` asks. Otherwise None."""
    report, name = volume_report_of(snapshot.nodes.get(volume.home.node_id), volume), volume.spec.name
    possible, wanted = seconds_of(report.shortest_interval), seconds_of(copies.every) or DEFAULT_COPY_INTERVAL
    if not copies.count or report.problem or possible <= wanted:
        return None
    problem = f"gets a copy only every {duration(possible)}, not every {duration(wanted)}, because copying takes long"
    command = swarmctl("volume update --every {} {}", duration(60 * math.ceil(1.25 * possible / 60)), name)
    command = origin_of_settings(snapshot, volume.spec.labels).lasting(command)
    advice = f"give its nodes faster disks, or accept older copies: {command}"
    return finding("volume", name, "copies-slow", problem, advice, severity=WARNING)


def copy_interval_warnings(snapshot: Snapshot, specs: Iterable[types.VolumeSpec]) -> Iterator[str]:
    """Yields a deployment's warning for each volume that cannot be copied as often as its spec asks."""
    for spec in specs:
        if slow := slow_copies_finding(snapshot, stored_volume_or_placeholder(snapshot, spec.name), spec.copies):
            yield f'volume "{spec.name}" {slow.problem}; {slow.advice}'


def _advice_after_failed_copy(snapshot: Snapshot, volume: types.Volume, now: float) -> str:
    for node in filter(None, (snapshot.nodes.get(copy.node_id) for copy in volume.copies)):
        until = copy_node_awaited_until(node)
        is_awaited = node.status.state == types.NODE_STATE_DOWN and node.spec.availability != types.AVAILABILITY_DRAIN
        if is_awaited and now < until:
            return (
                f"its copy waits for {node_name(node)} until {show_time(until, '')}. To make the copy on another node now: "
                + swarmctl("node update --availability drain {}", node_reference(snapshot, node))
            )
    return "remove the cause; the node tries again by itself"


def _unusable_copies_finding(snapshot: Snapshot, volume: types.Volume) -> Finding | None:
    """The finding for a volume whose tasks could not fail over to the node with its best reachable copy. Otherwise None.

    Either that node lacks another volume that the tasks need, or placement constraints exclude it."""
    copy = best_reachable_copy(snapshot, volume)
    if copy is not None and (other := uncopied_sibling_volume(snapshot, volume, copy.node)):
        problem = f"has a copy, but its tasks also need the volume {other}, which has none"
        advice = command_to_set_copies(snapshot, stored_volume_or_placeholder(snapshot, other), 1)
        return finding("volume", volume.spec.name, "copies-unusable", problem, advice, severity=NOTE)
    if copy is None or not (allow := commands_to_allow_node_for_volume(snapshot, volume, copy.node)):
        return None
    problem = f"has its copy on {node_name(copy.node)}, but placement constraints keep its tasks off that node"
    advice = f"to allow them: {origin_of_unmet_constraints(snapshot, volume, copy.node).lasting(allow)}"
    return finding("volume", volume.spec.name, "copies-unusable", problem, advice, severity=NOTE)


def _lost_writes_finding(snapshot: Snapshot, volume: types.Volume) -> Finding:
    """The note for a volume that has continued from a copy or has started empty, and so lacks some writes.

    Another note says which node still has these writes."""
    name, at = volume.spec.name, seconds_of(volume.home.contents_at)
    contents = f"with its contents of {show_time(at, '', seconds=True)}" if at else "with an empty or restored volume"
    comparison, switched = volume.home.comparison, show_time(seconds_of(volume.home.since), "", seconds=True)
    compared = f"; that copy {last_compared(comparison)}" if at and volume.home.HasField("comparison") else ""
    return finding(
        "volume",
        name,
        "copy-in-use",
        f"continued {contents} on {snapshot.nodes.name_of(volume.home.node_id)}"
        + (f"; the writes from then until {switched} were left behind" if at else "")
        + compared,
        "",
        since=seconds_of(volume.home.since),
        severity=NOTE,
    )


def _out_of_sync_with_stack_findings(snapshot: Snapshot, volume: types.Volume) -> Iterator[Finding]:
    """Reports that the volume returned to older contents, while other volumes of its stack kept later writes."""
    if ahead := volumes_with_later_writes(snapshot, volume.spec.name, volume.rewind):
        to = show_time(seconds_of(volume.rewind.to), "", seconds=True)
        shown = some_of([f"{name} (up to {show_time(at, '', seconds=True)})" for name, at in ahead.items()], MAX_NAMED)
        yield finding(
            "volume",
            volume.spec.name,
            "others-ahead",
            f"went back to {to}, but later writes remain in {shown}",
            "check what the application stored between these times: "
            "a database row may refer to a missing file, or a file may have no row",
            since=seconds_of(volume.rewind.at),
            severity=NOTE,
        )


def _advice_to_read_files(snapshot: Snapshot, node: types.Node, volume: str) -> str:
    """Says how to save the node's files of the volume, and how to remove them if other files have replaced them."""
    there = node_reference(snapshot, node)
    save = swarmctl("volume backup --node {} {} > FILE", there, volume)
    if node.status.state == types.NODE_STATE_DOWN:
        return f"to read them when it is back: {save}"
    if not is_superseded_on_node(snapshot, volume, node):
        return f"to read them: {save}"
    remove = swarmctl("volume rm --node {} {}", there, volume)
    return f"to read them: {save}; then, if you no longer need them: {remove}"


def files_on_other_nodes_findings(snapshot: Snapshot, name: str, node_id: str) -> Iterator[Finding]:
    """Reports other nodes that have files in a volume called `name`, while the volume in use is on `node_id`.

    The module `leftovers` reports the files that moves left behind, so they are omitted here. Older files are safe to
    remove once their node has compared them with the volume. So are the files of a replaced member of a cluster such as
    etcd, because it must never use them again."""
    found = known_contents(snapshot, name)
    ours = contents_on_node(found, node_id, own=True)
    shown: list[str] = []
    older: list[str] = []
    unique: list[types.Node] = []
    leftovers = {each.node.id for each in leftovers_of(snapshot, name)}
    for node, used in sorted(_volumes_on_other_nodes(snapshot, name, node_id), key=lambda pair: node_name(pair[0])):
        other = contents_on_node(found, node.id, own=True)
        relation = None if ours is None or other is None else compare(ours.contents, other.contents)
        is_older = relation is Relation.OLDER
        if not used.empty and node.id not in leftovers and not _is_scheduled_for_removal(node, name):
            what = "older" if is_older else "may have writes of its own"
            if is_older and other is not None and not other.contents.compared:
                is_older, what = False, "older, but not compared with the volume"
            if relation is Relation.SUPERSEDED and quorum_writing_to(
                snapshot, stored_volume_or_placeholder(snapshot, name)
            ):
                is_older, what = True, "given up when the member was replaced"
            shown.append(
                f"{node_name(node)} ({what}, {_describe_last_use_or_down_node(node, used)}{_format_size(used, ', {}')})"
            )
            if is_older:
                older.append(node_reference(snapshot, node))
            else:
                unique.append(node)
    if shown:
        has_copies = any(
            contents_on_node(found, node.id, own=False) for node, _ in _volumes_on_other_nodes(snapshot, name, node_id)
        )
        yield finding(
            "volume",
            name,
            "other-contents",
            f"is in use on {snapshot.nodes.name_of(node_id)}; other contents are on {', '.join(shown)}",
            _advice_to_read_files(snapshot, unique[0], name)
            if unique
            else f"if you no longer need them{' (a copy there stays)' if has_copies else ''}: "
            + swarmctl("volume rm --node {} {}", older[0] if len(older) == 1 else "NODE", name),
            severity=NOTE,
        )


def _superseded_volume_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Reports the volumes NAME.before-TIME, which keep superseded contents, and which `volume prune` does not remove.

    Volumes that `volume rm` cannot remove now are omitted."""
    kept: dict[str, list[tuple[types.UsedVolume, types.Node]]] = {}
    for node in snapshot.nodes:
        for used in node.description.used_volumes:
            if _is_removable_superseded_volume(snapshot, node, used):
                kept.setdefault(used.name.rpartition(".")[0], []).append((used, node))
    one_way = sorted((each for each in snapshot.releases if each.one_way), key=lambda each: each.number)
    for name, found in sorted(kept.items()):
        found.sort(key=lambda pair: (pair[0].name, node_name(pair[1])))
        yield _superseded_contents_finding(snapshot, name, found, one_way)


def _is_removable_superseded_volume(snapshot: Snapshot, node: types.Node, used: types.UsedVolume) -> bool:
    if node.status.state != types.NODE_STATE_READY or not is_superseded_volume(used.name):
        return False
    if holds_files_replaced_by_repair(snapshot, used) or _is_scheduled_for_removal(node, used.name):
        return False
    return not any(services_using_volume(snapshot, types.Volume(spec=types.VolumeSpec(name=used.name))))


def _superseded_contents_finding(
    snapshot: Snapshot, name: str, found: Sequence[tuple[types.UsedVolume, types.Node]], one_way: Sequence[Release]
) -> Finding:
    """The note for the superseded contents of one volume.

    `one_way` has the stacks' releases that a plain rollback cannot undo, because they convert data. The oldest comes first."""
    shown = [f"{used.name} on {node_name(node)}{_format_size(used, ' ({})')}" for used, node in found]
    total = sum(used.size_bytes for used, _ in found)
    in_all = f"; {memory(total)} in all" if total and len(found) > 1 else ""
    names = list(dict.fromkeys(used.name for used, _ in found[:MAX_NAMED]))
    way_back = ""
    what, advice = "earlier contents", "if you no longer need them: " + swarmctl("volume rm {}", names)
    for release in one_way:
        if superseded_volume(name, release.snapshots.at.seconds) in names:
            what = f"contents from before the one-way release {release.number}"
            if commands := commands_to_return_to_snapshots(snapshot, release):
                way_back = f"; to return to them, without all later writes: {commands}"
    problem = f"keeps {what}: {some_of(shown, MAX_NAMED)}{in_all}"
    return finding("volume", name, "contents-set-aside", problem, advice + way_back, severity=NOTE)


def _is_scheduled_for_removal(node: types.Node, name: str) -> bool:
    """Whether this is an anonymous volume that no new task has taken over, and that the swarm will remove by itself."""
    return any(each.volume.name == name for each in node.set_aside)


def _format_size(used: types.UsedVolume, form: str) -> str:
    return form.format(memory(used.size_bytes)) if used.size_bytes else ""


def _describe_last_use_or_down_node(node: types.Node, used: types.UsedVolume) -> str:
    if node.status.state == types.NODE_STATE_DOWN:
        return "down"  # it may have reported only when a task began, which can be months ago
    return f"last used {show_time(seconds_of(used.used_at), '')}"


def _volumes_on_other_nodes(
    snapshot: Snapshot, name: str, node_id: str
) -> Iterator[tuple[types.Node, types.UsedVolume]]:
    """The volumes of this name on other nodes."""
    for node in trusted_nodes_reporting_volume(snapshot, name):
        if node.id != node_id:
            yield from ((node, used) for used in node.description.used_volumes if used.name == name)


def _last_copy_error(snapshot: Snapshot, volume: types.Volume) -> str:
    """The error with which the primary node's last attempt to copy the volume failed. Empty if it reports none."""
    node = snapshot.nodes.get(volume.home.node_id)
    held = node.description.volumes if node is not None else ()
    return next((each.problem for each in held if each.name == volume.spec.name), "")


def _format_copy_time(copy: CompleteCopy) -> str:
    return show_time(seconds_of(copy.held.contents_at), "")

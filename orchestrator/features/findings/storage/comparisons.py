"""Reports files that differ between a volume and its copies, unreadable files, and overdue comparisons.

A *copy* is a replica of a volume on another node. Nodes regularly compare its checksums with those on the *primary node*,
whose files are in use. A repair overwrites the copy's version of a file, although the damage may be on the primary node. So
the copy's node keeps the overwritten version in a separate volume. The difference is reported as a problem until the
operator removes that volume.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.rules.copy_comparisons import differing_files, is_overdue, kept_volumes, shown_path, where_kept
from swarm.specs.scheduling.schedules import show_time
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_DOWN, CopyComparison, Node, UsedVolume, Volume

from orchestrator.core.queries.advice import node_reference
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.faults import STRICT, Faults
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import untrusted_node_ids
from orchestrator.core.volumes.primary_nodes import CompleteCopy, complete_copies_of, is_primary_lost, volume_report_of
from orchestrator.features.findings.finding import NOTE, STEP, WARNING, finding

MENTIONED_FOR = 86400.0  # seconds for which a repaired difference is mentioned
REPAIR_ADVICE = "the swarm repairs the copy by itself; check the disks of these nodes and of the primary node"


class _NodeComparisonResult(NamedTuple):
    node: Node
    comparison: CopyComparison
    differs: bool  # the node still has the copy, and its repair is pending
    kept: Sequence[str]  # the volumes on that node with the old versions of repaired files


def copy_checksum_findings(snapshot: Snapshot, now: float, faults: Faults = STRICT) -> Iterator[Finding]:
    """Reports what the checksum comparisons of volumes with their copies have found. `now` is the wall-clock time."""
    for volume in sorted(snapshot.table(kinds.VOLUME), key=lambda volume: volume.spec.name):
        with faults.guard(STEP, kinds.VOLUME, volume.id):
            if not volume.home.node_id:
                continue
            yield from _differing_file_findings(snapshot, volume, now)
            if not is_primary_lost(snapshot, volume):
                copies = [
                    each
                    for each in complete_copies_of(snapshot, volume)
                    if each.held.generation == volume.home.generation
                ]
                yield from _unreadable_file_findings(snapshot, volume, copies)
                yield from _overdue_comparison_findings(snapshot, volume, copies, now)


def holds_files_replaced_by_repair(snapshot: Snapshot, used: UsedVolume) -> bool:
    """Whether this volume only holds the old versions of files that a repair has overwritten in a copy.

    This module reports such volumes, so the other checks omit them."""
    volume = snapshot.table(kinds.VOLUME).by_name(used.name.rpartition(".")[0])
    return used.differing_files and volume is not None and bool(volume.home.node_id)


def _checksum_results(snapshot: Snapshot, volume: Volume) -> Iterator[_NodeComparisonResult]:
    """Yields the comparison result of each copy, including a former copy whose node has since become the primary node."""
    name, holders = volume.spec.name, {copy.node.id for copy in complete_copies_of(snapshot, volume)}
    ignored = untrusted_node_ids(snapshot, name)
    nodes = {
        each.id: each
        for each in (*snapshot.nodes.with_volume_or_copy(name), *snapshot.nodes.with_differing_files(name))
    }
    for node in sorted(nodes.values(), key=node_name):
        comparison = (
            volume.home.comparison if node.id == volume.home.node_id else volume_report_of(node, volume).comparison
        )
        if node.id not in ignored:
            yield _NodeComparisonResult(
                node, comparison, node.id in holders and comparison.differing > 0, kept_volumes(name, node)
            )


def _differing_file_findings(snapshot: Snapshot, volume: Volume, now: float) -> Iterator[Finding]:
    name, results = volume.spec.name, list(_checksum_results(snapshot, volume))
    unsolved = [each for each in results if each.differs or each.kept]
    shown = unsolved or [each for each in results if now - seconds_of(each.comparison.found_at) < MENTIONED_FOR]
    if not shown:
        return
    is_repaired = not unsolved and not any(each.comparison.differing for each in shown)  # a failover ends a repair
    problem = "; it also ".join(map(_describe_difference, shown))
    if is_repaired:
        problem += "; that is repaired"
    if keeper := next((each for each in shown if each.kept), None):
        advice = _advice_to_compare_overwritten_files(snapshot, name, keeper)
    else:
        advice = REPAIR_ADVICE if unsolved else ""
    since = min((seconds_of(each.comparison.found_at) for each in unsolved), default=0.0)
    yield finding("volume", name, "copy-differs", problem, advice, severity=WARNING if unsolved else NOTE, since=since)


def _describe_difference(result: _NodeComparisonResult) -> str:
    comparison = result.comparison
    files = f" in {differing_files(comparison)}" if comparison.differing or comparison.found else ""
    verb = "differs" if result.differs else "differed"
    return f"{verb} from its copy on {node_name(result.node)}{files}{where_kept(comparison, result.kept)}"


def _advice_to_compare_overwritten_files(snapshot: Snapshot, name: str, result: _NodeComparisonResult) -> str:
    node, kept = node_reference(snapshot, result.node), result.kept[0]
    when = f"when {node} is back: " if result.node.status.state == NODE_STATE_DOWN else ""
    return (
        f"{when}the damage may be in the volume itself, so save both versions, "
        "and compare each file in kept.tar with the one in volume.tar: "
        f"`{swarmctl('volume backup --node {} {} > kept.tar', node, kept)}`, "
        f"`{swarmctl('volume backup {} > volume.tar', name)}`. "
        f"If the volume's version is the damaged one, put the file back with `{swarmctl('cp FILE SERVICE:PATH')}`. "
        f"Then: {swarmctl('volume rm --node {} {}', node, kept)}"
    )


def _unreadable_file_findings(snapshot: Snapshot, volume: Volume, copies: Sequence[CompleteCopy]) -> Iterator[Finding]:
    if copy := next((each for each in copies if each.held.comparison.unreadable), None):
        name, primary = volume.spec.name, node_reference(snapshot, snapshot.nodes[volume.home.node_id])
        read = swarmctl("volume backup --at latest --node {} {} > FILE", node_reference(snapshot, copy.node), name)
        problem = f"has a file that {primary} cannot read: {shown_path(copy.held.comparison.unreadable)}"
        advice = f"check the disk of {primary}. A copy still has the file: {read}"
        yield finding("volume", name, "file-unreadable", problem, advice)


def _overdue_comparison_findings(
    snapshot: Snapshot, volume: Volume, copies: Sequence[CompleteCopy], now: float
) -> Iterator[Finding]:
    primary = snapshot.nodes[volume.home.node_id]
    if volume.home.conflict or volume_report_of(primary, volume).problem:
        return  # other findings say why
    late = [copy for copy in copies if copy.is_reachable and is_overdue(copy.held.comparison, now)]
    if late:
        yield finding(
            "volume",
            volume.spec.name,
            "comparison-overdue",
            "was not compared with " + ", or with ".join(map(_describe_last_comparison, late)),
            f"look for the cause in the log of swarmd on {node_reference(snapshot, primary)}; slow disks delay a comparison",
        )


def _describe_last_comparison(copy: CompleteCopy) -> str:
    finished, began = seconds_of(copy.held.comparison.finished_at), seconds_of(copy.held.comparison.began_at)
    if finished:
        return f"its copy on {node_name(copy.node)} since {show_time(finished, '')}"
    return f"all of its copy on {node_name(copy.node)}, although the comparison began at {show_time(began, '')}"

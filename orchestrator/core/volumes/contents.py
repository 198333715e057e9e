"""Lists all known contents of a volume, and says whether tasks may use those of a node.

*Contents* are one set of a volume's files: a node's own volume, a copy on another node, or a backup. Nothing uses,
copies or backs up contents while newer or diverged ones are known (`versions`). That is a *conflict*. The managers
learn of contents from the nodes' reports, also those of nodes that are down, and from the latest backup.

A conflict stops running tasks, because each further write would have to be merged by hand. The managers never switch to
the newer contents: a node only reports them, and the operator may have restored the old state on purpose. If only a
backup is newer, running tasks continue and new ones wait, because another swarm may have written that backup.

A node's report may be false. So if a node to which the managers assigned the volume has data, they ignore the reports
of unassigned nodes (`untrusted_node_ids`). Otherwise they trust all reports: a standalone container may have filled the
volume, and a task must not start with an empty volume then.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from swarm.basics.clock import seconds_of
from swarm.basics.errors import FailedPrecondition
from swarm.rules import volume_versions as versions
from swarm.rules.volume_versions import ContentsSource, Relation
from swarm.specs.scheduling.schedules import show_time
from swarm.specs.storage.volumes import copy_holders
from swarm.v1.types_pb2 import NODE_STATE_DOWN, NODE_STATE_READY, Contents, HeldVolume, Node, Term, UsedVolume, Volume

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import NodeTable, node_name
from orchestrator.core.volumes.writers import mounted_volume_names_of_slot


@dataclass(frozen=True)
class VolumeContents:
    """One version of a volume's files: a node's own volume, a copy, or the latest backup, which has no node."""

    contents: Contents
    node: Node | None = None
    used: UsedVolume | None = None  # of a node's own volume

    @property
    def node_id(self) -> str:
        return "" if self.node is None else self.node.id

    @property
    def is_own(self) -> bool:
        """Whether these files are a volume that the node can mount, and not a copy or a backup."""
        return self.node is not None and not self.contents.HasField("contents_at")

    @property
    def is_empty(self) -> bool:
        return self.used is not None and self.used.empty

    @property
    def is_unused_by_tasks(self) -> bool:
        """Whether only users or standalone containers have used this volume, and no task."""
        return self.used is not None and self.used.by_hand

    @property
    def is_reachable(self) -> bool:
        return self.node is None or self.node.status.state == NODE_STATE_READY

    def __str__(self) -> str:
        """Says whether this is a volume, a copy or a backup, with its node and its date."""
        at = show_time(seconds_of(self.contents.contents_at), "")
        if self.node is None:
            return f"the backup of {at}"
        if not self.is_own:
            return f"the copy of {at} on {node_name(self.node)}"
        if self.node.status.state == NODE_STATE_DOWN:  # its last report may be months older than its last write
            return (
                f"the volume on {node_name(self.node)}, down since {show_time(seconds_of(self.node.status.since), '')}"
            )
        since = f", last used {show_time(seconds_of(self.used.used_at), '')}" if self.used is not None else ""
        return f"the volume on {node_name(self.node)}{since}"


def known_contents(snapshot: Snapshot, name: str, *, also: str = "") -> list[VolumeContents]:
    """All known versions of a volume's files: the nodes' volumes and copies, sorted by node, and then the latest backup.

    The reports of `untrusted_node_ids` are left out. `also` is the id of a node to include anyway, because the caller asks
    about that node."""
    return list(_contents_except_on_nodes(snapshot, name, without=untrusted_node_ids(snapshot, name) - {also}))


def _contents_except_on_nodes(snapshot: Snapshot, name: str, *, without: set[str]) -> Iterator[VolumeContents]:
    for node in sorted(snapshot.nodes.with_volume_or_copy(name), key=lambda node: node.id):
        if node.id not in without:
            yield from cached_contents_reported_by(snapshot, node, name)
    volume = snapshot.table(kinds.VOLUME).by_name(name)
    if volume is not None and volume.spec.backups.target and volume.backup.HasField("contents_at"):
        backup = volume.backup
        if backup.stored_in in ("", volume.spec.backups.target):
            yield VolumeContents(
                backup.newest if backup.HasField("newest") else Contents(contents_at=backup.contents_at)
            )


def trusted_nodes_reporting_volume(snapshot: Snapshot, name: str) -> list[Node]:
    """The nodes that report a volume of this name, except for `untrusted_node_ids`."""
    ignored = untrusted_node_ids(snapshot, name)
    return [node for node in snapshot.nodes.with_volume(name) if node.id not in ignored]


def nodes_never_given_volume(snapshot: Snapshot, name: str) -> set[str]:
    """The ids of the nodes that report the volume, although the managers never assigned it or a copy to them."""
    ids = set(snapshot.nodes.ids_with_unassigned_volume(name))
    volume = snapshot.table(kinds.VOLUME).by_name(name) if ids else None
    return ids if volume is None else ids - copy_holders(volume)  # their records follow with their next reports


def untrusted_node_ids(snapshot: Snapshot, name: str) -> set[str]:
    """The ids of the nodes whose reports of the volume the managers do not trust.

    These are the nodes to which the managers never assigned the volume, provided that an assigned node has files in the
    volume or a task that mounts it. Otherwise all nodes are trusted."""
    ids = nodes_never_given_volume(snapshot, name)
    given = _contents_except_on_nodes(snapshot, name, without=ids) if ids else ()
    return (
        ids if any(not each.is_empty or _has_task_mounting(snapshot, each.node_id, name) for each in given) else set()
    )


def _has_task_mounting(snapshot: Snapshot, node_id: str, name: str) -> bool:
    """Whether a task on the node mounts the volume. It may have stopped."""
    return any(
        name in mounted_volume_names_of_slot(revision.spec.task, task.service_name, task.slot)
        for task in snapshot.tasks.on_node(node_id)
        if (revision := snapshot.revisions.get(task.revision_id)) is not None
    )


@dataclass
class _VolumeReports:
    """What a node's description says about one volume."""

    used: list[UsedVolume] = field(default_factory=list)
    held: list[HeldVolume] = field(default_factory=list)
    contents: list[Contents] = field(default_factory=list)


_REPORTS: WeakKeyDictionary[NodeTable, dict[str, dict[str, _VolumeReports]]] = (
    WeakKeyDictionary()
)  # by node id and name


def contents_reported_by(node: Node, name: str) -> Iterator[VolumeContents]:
    """The node's own volume of this name, and its copy of that volume, as far as it reports them.

    If the node's report was cut to its size limit, they may lack their version histories."""
    description = node.description
    reports = _VolumeReports(
        [each for each in description.used_volumes if each.name == name],
        [each for each in description.volumes if each.name == name],
        [each for each in description.contents if each.name == name],
    )
    return _contents_in_reports(reports, node, name)


def cached_contents_reported_by(snapshot: Snapshot, node: Node, name: str) -> Iterator[VolumeContents]:
    """Like `contents_reported_by`, but it indexes the node's reports once. A drain asks about all volumes of a node."""
    if snapshot.nodes.get(node.id) is not node:
        return contents_reported_by(node, name)
    known = _REPORTS.setdefault(snapshot.nodes, {})
    if node.id not in known:
        by_name = defaultdict[str, _VolumeReports](_VolumeReports)
        for used in node.description.used_volumes:
            by_name[used.name].used.append(used)
        for held in node.description.volumes:
            by_name[held.name].held.append(held)
        for contents in node.description.contents:
            by_name[contents.name].contents.append(contents)
        known[node.id] = by_name
    return _contents_in_reports(known[node.id].get(name) or _VolumeReports(), node, name)


def _contents_in_reports(reports: _VolumeReports, node: Node, name: str) -> Iterator[VolumeContents]:
    used = next(iter(reports.used), None)
    by_kind = {} if used is None else {False: Contents(name=name)}  # by whether it is a copy
    for held in reports.held:
        at = held.contents_at if held.HasField("contents_at") else None
        by_kind[at is not None] = Contents(
            name=name, volume_id=held.volume_id, generation=held.generation, contents_at=at
        )
    by_kind |= {each.HasField("contents_at"): each for each in reports.contents}
    return (VolumeContents(each, node, None if is_copy else used) for is_copy, each in sorted(by_kind.items()))


def contents_on_node(found: Sequence[VolumeContents], node_id: str, *, own: bool) -> VolumeContents | None:
    """The node's own volume among `found` if `own` is true, and otherwise its copy. None if it has none."""
    return next((each for each in found if each.node_id == node_id and each.is_own == own), None)


def conflicting_contents(ours: Contents, found: Sequence[VolumeContents]) -> list[VolumeContents]:
    """The volumes, copies and backups in `found` that are newer than `ours`, or have diverged from it."""
    return [
        each
        for each in found
        if each.contents is not ours and not each.is_empty and versions.conflicts_with(ours, each.contents)
    ]


def is_up_to_date(candidate: VolumeContents, found: Sequence[VolumeContents]) -> bool:
    """Whether these files are up to date: none in `found` are newer or have diverged, and no other node has taken over."""
    return not conflicting_contents(candidate.contents, found) and not versions.is_left_behind(candidate.contents)


def sort_newest_first(found: Sequence[VolumeContents]) -> list[VolumeContents]:
    """Sorts versions of a volume's files, the newest first.

    The version that contains or supersedes the most others comes first. Ties go to the longer history, then the later
    date."""

    def newness(one: VolumeContents) -> tuple[int, int, float]:
        relations = [versions.compare(one.contents, other.contents) for other in found if other is not one]
        at = one.contents.contents_at if one.used is None else one.used.used_at
        position = max((branch.position for branch in one.contents.version.branches), default=0)
        return relations.count(Relation.OLDER) + relations.count(Relation.SUPERSEDED), position, seconds_of(at)

    return sorted(found, key=newness, reverse=True)


def own_and_successor_terms_of(found: Sequence[VolumeContents]) -> list[Term]:
    """The `Term` of each volume, copy or backup in `found`, and the `Term` of its successor, which replaced it.

    A term identifies one decision, such as a failover, about which files tasks use. The caller marks these terms
    as superseded when it chooses other files."""
    return [term for each in found for term in (each.contents.version.term, each.contents.successor.term)]


# ---------------------------------------------------------------------------------------------------------- conflicts


@dataclass(frozen=True)
class ContentsConflict:
    """A reason why tasks must not use a node's volume: newer or diverged contents exist elsewhere."""

    node_name: str
    ours: Contents
    chosen: VolumeContents | None  # None: the node would start with an empty volume
    rivals: Sequence[VolumeContents]

    @property
    def may_be_late_report(self) -> bool:
        """Whether the newer files may just be copies of this volume, which look newer because its own node reports late."""
        return not versions.is_left_behind(self.ours) and all(map(self._may_be_copy_of_ours, self.rivals))

    @property
    def stops_tasks(self) -> bool:
        """Whether running tasks must stop.

        False if the only newer contents are a backup, or copies that may look newer because this node reports late. Such a
        conflict only keeps new tasks from starting."""
        on_nodes = (each for each in self.rivals if each.node is not None)
        return versions.is_left_behind(self.ours) or not all(map(self._may_be_copy_of_ours, on_nodes))

    def _may_be_copy_of_ours(self, other: VolumeContents) -> bool:
        branches = {each.id for each in other.contents.version.branches}
        is_same_term = other.contents.version.term == self.ours.version.term
        ours = self.ours.version.branches
        return not other.is_own and is_same_term and (not ours or ours[-1].id in branches)

    def __str__(self) -> str:
        """Describes the conflict. The text follows the volume's name in a sentence."""
        if not self.rivals:
            successor = self.ours.successor
            since = show_time(seconds_of(successor.since), "")
            taken = f"{successor.node_name} became its primary node at {since} and may have newer data"
            return f"on {self.node_name} is outdated: {taken}, so bring {successor.node_name} back if you can"
        others = " and ".join(f"{each} ({versions.compare(self.ours, each.contents).value})" for each in self.rivals)
        return f"on {self.node_name} lacks writes of {others}"


def may_have_conflicting_contents(snapshot: Snapshot, name: str, also: str = "") -> bool:
    """Whether any contents of the volume have a version history, without which there can be no conflict.

    This is a quick check for volumes that thousands of nodes have."""
    volume, related = snapshot.table(kinds.VOLUME).by_name(name), snapshot.nodes.with_possibly_conflicting_files(name)
    ignored = untrusted_node_ids(snapshot, name) - {also} if related else set()
    return any(node.id not in ignored for node in related) or (volume is not None and volume.backup.HasField("newest"))


def contents_conflict_on_node(snapshot: Snapshot, name: str, node: Node) -> ContentsConflict | None:
    """Why tasks must not use the volume on this node. None if they may."""
    if not may_have_conflicting_contents(snapshot, name, node.id):
        return None
    found, volume = known_contents(snapshot, name, also=node.id), snapshot.volumes.on_node(name, node.id)
    is_primary = volume is not None and volume.home.node_id == node.id
    chosen = (
        _contents_used_by_primary(volume, found)
        if volume is not None and is_primary
        else contents_on_node(found, node.id, own=True)
    )
    ours = Contents()
    if chosen is not None:
        ours.CopyFrom(chosen.contents)
    if volume is not None and is_primary:
        if chosen is None or versions.has_version(ours):
            epoch = snapshot.cluster.epoch if snapshot.cluster is not None else 0
            ours.version.CopyFrom(versions.on_primary(ours.version, volume, epoch))
        ours.volume_id, ours.generation = volume.id, max(ours.generation, volume.home.generation)
        ours.ClearField("contents_at")
    better = conflicting_contents(ours, [each for each in found if each is not chosen])
    return ContentsConflict(node_name(node), ours, chosen, better) if better or versions.is_left_behind(ours) else None


def _contents_used_by_primary(volume: Volume, found: Sequence[VolumeContents]) -> VolumeContents | None:
    """The volume or copy that the primary node uses, or is about to use. None if it starts with an empty volume."""
    own, copy = (contents_on_node(found, volume.home.node_id, own=is_own) for is_own in (True, False))
    with suppress(FailedPrecondition):  # the agent says that its copy is gone
        source = versions.choose(volume, own.contents if own else None, copy.contents if copy else None)
        return (
            own
            if source is ContentsSource.OWN or volume.home.filled
            else copy
            if source is ContentsSource.COPY
            else None
        )
    return None


def node_yet_to_report_volumes(snapshot: Snapshot) -> Node | None:
    """A ready node that has not reported its volumes since the swarm was recovered or restored, or None."""
    epoch = snapshot.cluster.restored_epoch if snapshot.cluster is not None else 0
    ready = [snapshot.nodes[id_] for id_ in snapshot.nodes.ids_in_state(NODE_STATE_READY)] if epoch else []
    return min((node for node in ready if node.status.epoch != epoch), key=node_name, default=None)


def needs_backup_repository_scan(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether the managers have yet to look for the volume's backups in its repository.

    They look once for a new volume, and again for every volume after the swarm was recovered or restored."""
    cluster = snapshot.cluster
    if cluster is None or not volume.spec.backups.target or volume.backup.checked_epoch == cluster.epoch:
        return False
    return bool(cluster.restored_epoch) or not volume.home.generation

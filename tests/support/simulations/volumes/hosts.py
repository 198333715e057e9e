"""A host's disk and what its agent does with it. Files are sets of writes; the decisions are the agent's own functions."""

import copy
import random
from dataclasses import dataclass, field
from pathlib import Path

from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition
from swarm.rules import volume_versions
from swarm.rules.feature_levels import SUPPORTED
from swarm.rules.reports import fit_description, is_cut
from swarm.rules.volume_versions import ContentsSource
from swarm.v1.types_pb2 import HeldVolume, NodeDescription, Successor, UsedVolume, Volume

from agent.volumes.copies import VolumeMetadata, copy_target_ids
from agent.volumes.history import VersionHistory
from agent.volumes.leases import needs_lease
from agent.volumes.replication.generations import is_replaced_by, metadata_when_put_into_use, must_save_copy
from agent.volumes.replication.reporting import mark_left_behind_and_sort_volumes

Files = frozenset[int]


@dataclass
class Disk:
    volumes: dict[str, Files] = field(default_factory=dict)
    notes: dict[str, VolumeMetadata] = field(default_factory=dict)
    copies: dict[str, tuple[VolumeMetadata, Files]] = field(default_factory=dict)
    used_at: dict[str, float] = field(default_factory=dict)
    directories: dict[str, Files] = field(default_factory=dict)  # by path


class Notes(VersionHistory):
    """The agent's notes, in memory."""

    def __init__(self, disk: Disk, rng: random.Random) -> None:
        super().__init__(Path(), lambda: rng.getrandbits(63) + 1)
        self._disk = disk

    def read(self, name):
        return copy.deepcopy(self._disk.notes.get(name))

    def forget(self, name):
        self._disk.notes.pop(name, None)

    def _write(self, name, about):
        self._disk.notes[name] = copy.deepcopy(about)


class Host:
    def __init__(self, name: str, rng: random.Random) -> None:
        self.name, self.rng = name, rng
        self.disk, self.image = Disk(), Disk()
        self.expected: set[str] = set()  # these notes are on another disk
        self.measured: set[str] = set()  # the volumes whose sizes it reports
        self.restart()

    def restart(self) -> None:
        self.history, self.is_shutting_down = Notes(self.disk, self.rng), False
        self.compared_with: dict[str, str] = {}  # by volume: the target of its move, once that has an equal copy
        for name in self.disk.volumes:
            self.history.ensure_version(name)

    def take_image(self) -> Disk:
        self.image = copy.deepcopy(self.disk)
        return self.image

    def boot_from(self, disk: Disk) -> None:
        self.disk = copy.deepcopy(disk)
        self.restart()

    def remove(self, name: str) -> None:
        self.disk.volumes.pop(name, None)
        self.history.forget(name)
        self.expected.discard(name)

    # ------------------------------------------------------------------------------------------------------ as a primary node

    def is_primary(self, volume: Volume) -> bool:
        note = self.disk.notes.get(volume.spec.name, VolumeMetadata())
        is_current = note.volume_id == volume.id and note.generation >= volume.home.generation
        return is_current and volume.spec.name in self.disk.volumes

    def activate(self, volume: Volume, epoch: int, now: float) -> None:
        """Raises FailedPrecondition."""
        name, disk = volume.spec.name, self.disk
        own, kept = disk.notes.get(name), disk.copies.get(name)
        was_put_back = (own is None or not own.volume_id) and disk.volumes.get(name)
        if volume.home.filled and not (self.is_primary(volume) or was_put_back):
            raise FailedPrecondition("the volume is missing")
        source = ContentsSource.OWN if volume.home.filled else volume_versions.choose(volume, own, kept and kept[0])
        taken = own if source is ContentsSource.OWN and own is not None and name in disk.volumes else VolumeMetadata()
        if source is not ContentsSource.OWN:
            self.remove(name)
            disk.copies.pop(name, None)
        if source is ContentsSource.COPY:
            taken, disk.volumes[name], disk.used_at[name] = kept[0], kept[1], now
        disk.notes[name] = metadata_when_put_into_use(taken, volume, epoch, is_copy=source is ContentsSource.COPY)
        if name in disk.volumes and not disk.notes[name].version.branches:
            self.history.advance_before_writes(name)

    def provide(self, name: str, now: float) -> None:
        """Raises FailedPrecondition."""
        if name not in self.disk.volumes and name in self.expected:
            raise FailedPrecondition("the volume is missing")
        self.disk.volumes.setdefault(name, frozenset())
        self.disk.used_at[name] = now
        self.expected.add(name)
        self.history.advance_before_writes(name)

    def label(self, volume: Volume, *, in_use: bool) -> VolumeMetadata:
        label = self.history.prepare_version_for_copy(volume.spec.name, in_use=in_use)
        label.generation = volume.home.generation
        return label

    # ----------------------------------------------------------------------------------------------- as another node

    def receive(self, volume: Volume, label: VolumeMetadata, files: Files) -> Files:
        """Returns the writes that were overwritten. Raises Conflict."""
        about, old = self.disk.copies.get(volume.spec.name, (None, frozenset()))
        is_kept = about is not None and must_save_copy(about, label, volume)
        self.disk.copies[volume.spec.name] = label, files
        return frozenset() if is_kept else old - files

    def hear_of_primary(self, volume: Volume, epoch: int) -> None:
        note, current = (
            self.disk.notes.get(volume.spec.name),
            metadata_when_put_into_use(VolumeMetadata(), volume, epoch),
        )
        if note is not None and is_replaced_by(note, current):
            since = volume.home.since
            note.successor.CopyFrom(Successor(node_name=volume.home.node_id, term=current.version.term, since=since))

    def describe(self, description: NodeDescription, node_id: str, declared: list[Volume], used: set[str]) -> None:
        for reports in ("volumes", "used_volumes", "missing_volumes", "contents"):
            description.ClearField(reports)
        disk, by_name = self.disk, {volume.spec.name: volume for volume in declared}
        description.hostname, description.shutting_down = self.name, self.is_shutting_down
        description.feature_level = SUPPORTED
        description.missing_volumes.extend(sorted(self.expected - disk.volumes.keys()))
        held = {}
        for name, (about, _) in sorted(disk.copies.items()):
            held[name] = HeldVolume(name=name, volume_id=about.volume_id, generation=about.generation)
            held[name].contents_at.CopyFrom(about.contents_at)
            if about.HasField("left_at"):
                held[name].settled.CopyFrom(about.left_at)
            description.contents.append(volume_versions.summary(name, about))
        for name, files in sorted(disk.volumes.items()):
            is_empty, at = not files and name not in used, timestamp(disk.used_at[name])
            size = len(files) if name in self.measured else 0
            description.used_volumes.append(UsedVolume(name=name, used_at=at, empty=is_empty, size_bytes=size))
            note, volume = disk.notes.get(name), by_name.get(name, Volume())
            if note is not None:
                description.contents.append(self.history.version_report(name, note, in_use=name in used))
            is_copied_here = node_id in copy_target_ids(volume)
            had_primary = note is not None and note.volume_id
            if had_primary and (name not in held or (held[name].generation <= note.generation and not is_copied_here)):
                held[name] = HeldVolume(name=name, volume_id=note.volume_id, generation=note.generation)
                held[name].leased = volume.home.node_id == node_id and needs_lease(volume)
                held[name].compared_with = self.compared_with.get(name, "")
        description.volumes.extend(held.values())
        mark_left_behind_and_sort_volumes(description, declared)
        if is_cut(description):
            description.ClearField("problems")
        description.CopyFrom(fit_description(description))

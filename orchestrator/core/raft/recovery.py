"""Recovers a stopped manager's log, and saves and restores snapshots as files.

* `force_new_cluster` makes one member the only manager, after the others are permanently lost. All entries in its log
  are then committed, even writes that had not reached a majority of the managers.
* `export`, `inspect` and `restore` handle snapshot files: for backups, and to create a new cluster of one manager.

A saved snapshot is not encrypted, since other hosts must be able to read it: keep it safe. After a recovery or a
restore, the caller must raise `Cluster.epoch`, so that agents and lost managers learn that later writes may be gone.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from swarm.host.paths import exists, is_dir, is_file
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Member, StateMachine
from orchestrator.core.raft import membership
from orchestrator.core.raft.commands import REGULAR
from orchestrator.core.raft.disk import LocalDirectory
from orchestrator.core.raft.journal import Journal
from orchestrator.core.raft.sealing import load_or_create_sealer
from orchestrator.core.raft.snapshots import SnapshotDamaged, SnapshotFile, SnapshotStore


@dataclass(frozen=True)
class RecoveryResult:
    """The result of `force_new_cluster`: where the log ended, the manager that stays, and the managers that are dropped."""

    last_index: int
    term: int
    kept: Member
    lost: tuple[Member, ...]


@dataclass(frozen=True)
class SnapshotSummary:
    """What a snapshot file holds: its last entry, the members at that entry, and the size of the state."""

    index: int
    term: int
    members: tuple[Member, ...]
    state_bytes: int


def force_new_cluster(
    state_directory: Path, member: Member, *, dry_run: bool, data_key: Path | bytes | None = None
) -> RecoveryResult:
    """Makes `member` the only manager. Its process must be stopped.

    Raises FailedPrecondition if there is no log or `member` does not belong to it, and InternalError if files are
    damaged.
    """
    if not is_dir(state_directory) or not any(state_directory.glob("*.journal")):
        raise FailedPrecondition(f"{state_directory} holds no log; recover on a host that was a manager")
    directory = LocalDirectory(state_directory)
    sealer = load_or_create_sealer(data_key)
    journal = Journal(directory, pb.RaftConfiguration(), sealer=sealer)
    try:
        snapshot = SnapshotStore(directory, sealer).newest()
        if snapshot is not None:
            # As at a normal start: a snapshot that was installed just before the crash may be newer than the log.
            journal.align_with_snapshot(snapshot.index, snapshot.term, snapshot.configuration, keep=snapshot.index)
        current = _newest_configuration(journal, snapshot)
        if membership.member(current, member.node_id) is None:
            raise FailedPrecondition(
                f"node {member.node_id} is not a manager in the stored Raft log; recover on a host that was a manager"
            )
        lost = [m for m in current.members if m.node_id != member.node_id]
        found = RecoveryResult(
            last_index=journal[-1][1],
            term=max(journal.getCurrentTerm(), journal[-1][2]),  # the snapshot may have a later term
            kept=member,
            lost=tuple(Member(m.node_id, m.address) for m in lost),
        )
        if not dry_run:
            alone = membership.initial_configuration([member])
            alone.lost.extend([*current.lost, *(m.node_id for m in lost)])
            # Use a new term: lost members may still write entries in the old one, and these must not be mistaken for
            # ours.
            journal.setCurrentTerm(found.term + 1, member.node_id)
            journal.reserve(alone.ByteSize())
            journal.add(membership.encode(alone), found.last_index + 1, found.term + 1)
            journal.sync()
        return found
    finally:
        journal._destroy()


def replay(state_directory: Path, machine: StateMachine, *, data_key: Path | bytes | None) -> None:
    """Loads a stopped manager's newest snapshot into `machine`, and applies all later entries, even uncommitted ones.

    Raises InternalError if the files are damaged.
    """
    directory, sealer = LocalDirectory(state_directory), load_or_create_sealer(data_key)
    snapshots, journal = SnapshotStore(directory, sealer), Journal(directory, pb.RaftConfiguration(), sealer=sealer)
    try:
        if (snapshot := snapshots.newest()) is not None:
            machine.restore(snapshot.index, snapshots.chunks(snapshot))
        for command, index, _ in journal[:]:
            if (snapshot is None or index > snapshot.index) and command[0] == REGULAR:
                machine.apply(index, command[1:])
    finally:
        journal._destroy()


def _newest_configuration(journal: Journal, snapshot: SnapshotFile | None) -> pb.RaftConfiguration:
    configuration = snapshot.configuration if snapshot is not None else journal.base_configuration
    for command, index, _ in journal[:]:
        if snapshot is None or index > snapshot.index:
            configuration = membership.decode(command) or configuration
    return configuration


def export(
    path: Path, index: int, term: int, configuration: pb.RaftConfiguration, produce: Callable[[], Iterable[bytes]]
) -> SnapshotSummary:
    """Writes the state that `produce` yields to the unencrypted snapshot file `path`, and syncs the file.

    Raises AlreadyExists if `path` exists, and DiskFull if its disk has no room.
    """
    if exists(path):
        raise AlreadyExists(f"{path} exists; choose another name")
    store, written = SnapshotStore(LocalDirectory(path.parent)), 0

    def count_chunks() -> Iterator[bytes]:
        nonlocal written
        for chunk in produce():
            written += len(chunk)
            yield chunk

    store.write_as(path.name, index, term, configuration, count_chunks())
    return SnapshotSummary(index, term, _members_of(configuration), written)


def inspect(path: Path) -> SnapshotSummary:
    """Reads and checks a whole snapshot file. Raises InvalidArgument if it is missing or not a valid snapshot."""
    if not is_file(path):
        raise InvalidArgument(f"there is no file {path}")
    store = SnapshotStore(LocalDirectory(path.parent))
    try:
        snapshot = store.read_header(path.name)
        size = sum(len(chunk) for chunk in store.chunks(snapshot))
    except SnapshotDamaged as error:  # not this manager's fault: the user chose the file
        raise InvalidArgument(
            f"{path} is not the snapshot of a swarm, or it is damaged ({error.what}); use a file that "
            "`swarmctl swarm snapshot save` wrote"
        ) from error
    return SnapshotSummary(snapshot.index, snapshot.term, _members_of(snapshot.configuration), size)


def read_saved_state(path: Path) -> Iterator[bytes]:
    """Yields the state in a snapshot file, in chunks. May raise SnapshotDamaged midway, so call `inspect` first."""
    store = SnapshotStore(LocalDirectory(path.parent))
    return iter(store.chunks(store.read_header(path.name)))


def restore(
    path: Path, state_directory: Path, member: Member, *, data_key: Path | bytes | None = None
) -> SnapshotSummary:
    """Creates a cluster of one manager from a snapshot file. Raises FailedPrecondition if the directory is not empty."""
    summary = inspect(path)
    directory = LocalDirectory(state_directory)
    if directory.names():
        raise FailedPrecondition(
            f"{state_directory} is not empty; a snapshot can only be restored into an empty directory"
        )
    source = SnapshotStore(LocalDirectory(path.parent))
    alone = membership.initial_configuration([member])
    sealer = load_or_create_sealer(data_key)
    target = SnapshotStore(directory, sealer)
    target.write(summary.index, summary.term, alone, source.chunks(source.read_header(path.name)))
    journal = Journal(directory, alone, sealer=sealer)
    try:
        journal.reset(summary.index, summary.term, alone)
        journal.setCurrentTerm(summary.term + 1, member.node_id)
        journal.sync()
    finally:
        journal._destroy()
    return summary


def _members_of(configuration: pb.RaftConfiguration) -> tuple[Member, ...]:
    return tuple(Member(m.node_id, m.address) for m in configuration.members)

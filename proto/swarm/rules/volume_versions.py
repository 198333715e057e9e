"""Versions of a volume's contents, and how any two compare. Pure. docs/guides/volumes.md explains the model to users.

A version has two parts.

* Its **branches** say which writes the contents have. A node raises the position of the last branch before containers write,
  and around each copy or backup. It starts a new branch with a random id if it did not raise the last one itself, in this
  process. So a promoted copy, or a disk that returns from an image, never repeats a position.
* Its **term** names the last decision that made the contents the volume, such as a move or a promotion. A decision supersedes
  the contents that it discards. They may have writes that exist nowhere else, but nothing waits for them.

Releases before feature level 5 stored only the generation of the volume's primary node. It serves as the version of their
contents.
"""

import base64
import enum
import hashlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Protocol

from google.protobuf.message import DecodeError
from google.protobuf.timestamp_pb2 import Timestamp

from swarm.basics.errors import FailedPrecondition
from swarm.v1.control_pb2 import Backup
from swarm.v1.types_pb2 import Contents, ContentsVersion, Successor, Term, Volume

MAX_BRANCHES = 200  # the metadata of a volume fits one block, so a full disk can still store it
MAX_REPORTED_BRANCHES = 12  # a node's description has a limited size
MAX_SUPERSEDED = 8
OPEN = 1 << 62  # the position that a node reports while containers write: it is past that of any copy
NAMESAKE = "namesake-"  # begins the id of a `Volume` that stands for only one of several volumes with its name
_TAG = "contents="  # of a backup


class Versioned(Protocol):
    """`Contents`, or the note that a node keeps beside them."""

    volume_id: str
    generation: int

    @property
    def contents_at(self) -> Timestamp: ...

    @property
    def version(self) -> ContentsVersion: ...

    @property
    def successor(self) -> Successor: ...


class Relation(enum.Enum):
    """What other contents are, seen from ours."""

    OLDER = "older"  # or the same: ours have all their writes
    SUPERSEDED = "superseded"  # they may have further writes, but a decision discarded them
    NEWER = "newer"
    DIVERGED = "diverged"  # each has writes that the other lacks
    UNRELATED = "unrelated"  # they only share the name, as the volumes of two replicas do


class ContentsSource(enum.Enum):
    """Which contents become the volume on its primary node."""

    OWN = enum.auto()  # the node's existing volume, or a new one
    COPY = enum.auto()
    EMPTY = enum.auto()


# ---------------------------------------------------------------------------------------------------------- comparing


def has_version(contents: Versioned) -> bool:
    return contents.version.HasField("term")


def compare(ours: Versioned, other: Versioned) -> Relation:
    """What `other` is, seen from `ours`."""
    if not (has_version(ours) and has_version(other)):
        return _compare_generations(ours, other)
    mine, theirs = ours.version, other.version
    if contains(mine, theirs):
        return Relation.OLDER
    if supersedes(mine, theirs.term) or _has_forgotten(mine, theirs):
        return Relation.SUPERSEDED
    if (contains(theirs, mine) and mine.branches) or supersedes(theirs, mine.term):
        return Relation.NEWER
    shares_a_branch = {each.id for each in mine.branches} & {each.id for each in theirs.branches}
    return Relation.DIVERGED if shares_a_branch or _held_the_name(other) else Relation.UNRELATED


def _held_the_name(contents: Versioned) -> bool:
    """Whether the contents were once the only valid ones of their name. Then they never merely share it."""
    return bool(contents.volume_id) and not contents.volume_id.startswith(NAMESAKE)


def conflicts_with(ours: Versioned, other: Versioned) -> bool:
    """Whether `other` conflicts with `ours`, which then must neither be used nor overwrite `other`."""
    return compare(ours, other) in (Relation.NEWER, Relation.DIVERGED)


def is_left_behind(contents: Versioned) -> bool:
    """Whether the volume continued elsewhere, and no later decision has chosen these contents again."""
    return contents.successor.HasField("term") and not supersedes(contents.version, contents.successor.term)


def contains(version: ContentsVersion, other: ContentsVersion) -> bool:
    """Whether contents of `version` have all writes of `other`."""
    if not other.branches:
        return True
    tip = other.branches[-1]
    return any(branch.id == tip.id and branch.position >= tip.position for branch in version.branches)


def supersedes(version: ContentsVersion, term: Term) -> bool:
    """Whether a decision for contents of `version` has superseded those of `term`."""
    is_earlier = term.series == version.term.series and term.number < version.term.number
    return is_earlier or any(term.series == each.series and term.number <= each.number for each in version.superseded)


def _has_forgotten(version: ContentsVersion, other: ContentsVersion) -> bool:
    """Whether `other` ends in the part of the history that `version` no longer lists."""
    return bool(version.branches) and (
        version.branches[0].id == other.branches[0].id and other.branches[-1].position <= version.forgotten
    )


def _compare_generations(ours: Versioned, other: Versioned) -> Relation:
    if not other.volume_id or ours.volume_id != other.volume_id:
        return Relation.DIVERGED if _held_the_name(other) and other.version.branches else Relation.UNRELATED
    if ours.generation != other.generation:
        return Relation.SUPERSEDED if other.generation < ours.generation else Relation.NEWER
    # One node wrote all contents of a generation. So its clock orders the copies, and its own volume is ahead of them.
    mine, theirs = (each.contents_at.ToNanoseconds() for each in (ours, other))
    if not theirs:
        return Relation.NEWER if mine else Relation.DIVERGED
    return Relation.NEWER if 0 < mine < theirs else Relation.OLDER


# ------------------------------------------------------------------------------------------------------------ writing


def advanced(version: ContentsVersion, new_branch: int = 0) -> ContentsVersion:
    """The next position. With `new_branch`, a random id, it is on a new branch; the first one needs that."""
    changed = _copy(version)
    if new_branch:
        changed.branches.add(id=new_branch, position=max((each.position for each in version.branches), default=0))
    changed.branches[-1].position += 1
    return _shortened(changed, MAX_BRANCHES)


def _shortened(version: ContentsVersion, branches: int) -> ContentsVersion:
    """Drops the oldest branches. The first one stays, because it shows which contents are related."""
    changed = _copy(version)
    while len(changed.branches) > branches:
        changed.forgotten = max(changed.forgotten, changed.branches.pop(1).position)
    return changed


def merged(version: ContentsVersion, restored: ContentsVersion) -> ContentsVersion:
    """The history of a volume into which the operator restores a backup. Advance it on a new branch."""
    positions: dict[int, int] = {}
    for branch in (*restored.branches, *version.branches):
        positions[branch.id] = max(branch.position, positions.get(branch.id, 0))
    changed = superseding(version, (*restored.superseded, restored.term))
    changed.forgotten = max(version.forgotten, restored.forgotten)
    del changed.branches[:]
    changed.branches.extend(ContentsVersion.Branch(id=id_, position=at) for id_, at in positions.items())
    return changed


def superseding(version: ContentsVersion, terms: Iterable[Term]) -> ContentsVersion:
    """The version after a decision has superseded the contents of `terms`. It never supersedes its own term."""
    own, changed = version.term, _copy(version)
    del changed.superseded[:]
    changed.superseded.extend(latest(each for each in (*version.superseded, *terms) if each.series != own.series))
    return changed


def latest(terms: Iterable[Term]) -> list[Term]:
    """The highest term of each series. Only the series that come last are kept."""
    numbers: dict[int, int] = {}
    for term in terms:
        if term.number > numbers.get(term.series, 0):
            numbers.pop(term.series, None)
            numbers[term.series] = term.number
    return [Term(series=series, number=number) for series, number in numbers.items()][-MAX_SUPERSEDED:]


def in_term(version: ContentsVersion, term: Term, given_up: Iterable[Term] = ()) -> ContentsVersion:
    """The version under a new decision. What its old term had superseded stays so."""
    changed = _copy(version)
    changed.term.CopyFrom(term)
    earlier = Term(series=version.term.series, number=max(version.term.number - 1, 0))
    return superseding(changed, (earlier, *given_up))


def term_of(volume: Volume, epoch: int) -> Term:
    """The term of a volume's primary node. A snapshot restore turns the generation back, so each epoch has a series of its
    own."""
    series = int.from_bytes(hashlib.sha256(f"{volume.id} {epoch}".encode()).digest()[:8])
    return Term(series=series, number=volume.home.generation)


def on_primary(version: ContentsVersion, volume: Volume, epoch: int) -> ContentsVersion:
    """The version that contents have once the volume's primary node has adopted them."""
    return in_term(version, term_of(volume, epoch), volume.home.supersedes)


def choose(volume: Volume, own: Versioned | None, copy: Versioned | None) -> ContentsSource:
    """Which contents the primary node adopts. `own`: its existing volume. `copy`: the node's complete copy.

    Raises FailedPrecondition if the managers count on a copy that is gone."""
    primary = volume.home
    if primary.keeps_own or (own is not None and own.volume_id == volume.id and own.generation >= primary.generation):
        return ContentsSource.OWN
    if primary.HasField("contents_at") and not primary.contents_at.ToNanoseconds():
        return ContentsSource.EMPTY
    # After a snapshot restore the volume may have a new id. The managers have then compared the copy's version.
    if copy is not None and (copy.volume_id == volume.id or (has_version(copy) and primary.HasField("contents_at"))):
        return ContentsSource.COPY
    if primary.HasField("contents_at"):
        raise FailedPrecondition(f"this node no longer has its copy of the volume {volume.spec.name}")
    return ContentsSource.OWN


def summary(name: str, contents: Versioned) -> Contents:
    """The contents as nodes report them, and as backups record them."""
    return Contents(
        name=name,
        volume_id=contents.volume_id,
        generation=contents.generation,
        contents_at=contents.contents_at if contents.contents_at.ToNanoseconds() else None,
        version=_shortened(contents.version, MAX_REPORTED_BRANCHES) if has_version(contents) else None,
        successor=contents.successor if contents.successor.HasField("term") else None,
    )


def as_tag(contents: Versioned) -> str:
    """The tag with which a backup records its version."""
    return _TAG + base64.urlsafe_b64encode(summary("", contents).SerializeToString()).decode()


def of_latest(backups: Sequence[Backup]) -> Contents | None:
    """The contents of the last of these backups. None if it records no version."""
    if not backups:
        return None
    backup = backups[-1]
    for tag in backup.tags:
        with suppress(ValueError, DecodeError):  # any restic user can add tags
            if tag.startswith(_TAG):
                found = Contents.FromString(base64.urlsafe_b64decode(tag.removeprefix(_TAG)))
                found.contents_at.CopyFrom(backup.contents_at)
                return found
    return None


def _copy(version: ContentsVersion) -> ContentsVersion:
    copy = ContentsVersion()
    copy.CopyFrom(version)
    return copy

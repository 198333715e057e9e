"""Versions of contents against a model in which contents are sets of writes."""

import random
from itertools import count, permutations

import pytest
from swarm.basics.clock import timestamp
from swarm.rules import volume_versions
from swarm.rules.volume_versions import ContentsSource, Relation
from swarm.v1.control_pb2 import Backup
from swarm.v1.types_pb2 import Contents, ContentsVersion, Term, Volume

FIRST = ContentsVersion(term=Term(series=1, number=1))


def of(version: ContentsVersion) -> Contents:
    return Contents(volume_id="v", version=version)


@pytest.mark.parametrize("seed", range(20))
def test_the_relation_of_two_versions_is_that_of_their_writes(seed: int) -> None:
    rng, numbers = random.Random(seed), count(1)
    disks = [
        (volume_versions.advanced(FIRST, next(numbers)), frozenset({0}), True)
    ]  # version, writes, whether it may continue
    for _ in range(volume_versions.MAX_REPORTED_BRANCHES - 1):
        index = rng.randrange(len(disks))
        version, writes, is_live = disks[index]
        disks.append((version, writes, False))  # a copy, or an image of the disk
        disks[index] = (
            volume_versions.advanced(version, 0 if is_live else next(numbers)),
            writes | {next(numbers)},
            True,
        )
    for (ours, our_writes, _), (other, other_writes, _) in permutations(disks, 2):
        newer = Relation.NEWER if other_writes > our_writes else Relation.DIVERGED
        assert volume_versions.compare(of(ours), of(other)) is (Relation.OLDER if other_writes <= our_writes else newer)


def history(branches: int) -> list[ContentsVersion]:
    versions = [volume_versions.advanced(FIRST, 1)]
    for branch in range(2, branches + 1):
        versions.append(volume_versions.advanced(versions[-1], branch))
    return versions


def test_the_report_of_a_long_history_stays_small_and_still_knows_its_past() -> None:
    *earlier, last = (volume_versions.summary("data", of(version)) for version in history(300))
    assert last.version.ByteSize() < 250
    for old in earlier:
        assert not volume_versions.conflicts_with(last, old) and volume_versions.conflicts_with(old, last)


def test_a_node_knows_that_it_has_the_writes_from_before_many_moves_and_restarts() -> None:
    *earlier, last = history(volume_versions.MAX_BRANCHES)
    assert all(volume_versions.contains(last, old) for old in earlier)
    assert history(1000)[-1].ByteSize() < 3000


def test_a_decision_supersedes_only_what_it_knew() -> None:
    copy = volume_versions.advanced(FIRST, 1)
    lost = volume_versions.advanced(copy)
    promoted = volume_versions.advanced(volume_versions.in_term(copy, Term(series=1, number=2)), 2)
    assert volume_versions.compare(of(promoted), of(lost)) is Relation.SUPERSEDED
    assert volume_versions.compare(of(lost), of(promoted)) is Relation.NEWER
    after_a_restore = volume_versions.advanced(volume_versions.in_term(lost, Term(series=2, number=1)), 3)
    assert volume_versions.compare(of(promoted), of(after_a_restore)) is Relation.DIVERGED
    assert volume_versions.compare(of(after_a_restore), of(promoted)) is Relation.DIVERGED


def test_the_volumes_of_two_replicas_are_unrelated() -> None:
    one, two = (volume_versions.advanced(ContentsVersion(term=Term(series=id_, number=1)), id_) for id_ in (1, 2))
    assert volume_versions.compare(Contents(version=one), Contents(version=two)) is Relation.UNRELATED


@pytest.mark.parametrize(
    ("ours", "other", "relation"),
    [
        ((2, 0), (1, 0), Relation.SUPERSEDED),
        ((1, 0), (2, 5), Relation.NEWER),
        ((1, 0), (1, 5), Relation.OLDER),
        ((1, 5), (1, 0), Relation.NEWER),
        ((1, 5), (1, 6), Relation.NEWER),
        ((1, 0), (1, 0), Relation.DIVERGED),
    ],
)
def test_contents_of_older_releases_compare_by_generation(ours, other, relation) -> None:
    """Each is a generation, and the time of a copy or 0."""
    made = (Contents(volume_id="v", generation=each, contents_at=timestamp(at)) for each, at in (ours, other))
    assert volume_versions.compare(*made) is relation


def test_a_backup_records_its_version_among_other_tags() -> None:
    made = of(volume_versions.advanced(FIRST, 7))
    tags = ["weekly", "contents=!", "contents=AAAA", volume_versions.as_tag(made)]
    assert volume_versions.of_latest([Backup(tags=tags[2:], contents_at=timestamp(5))]).version == made.version
    assert "," not in tags[-1]
    assert volume_versions.of_latest([Backup(tags=tags[-1:]), Backup(tags=tags[:1])]) is None


@pytest.mark.parametrize(
    ("own", "keeps_own", "source"),
    [
        pytest.param({"volume_id": "v", "generation": 1}, False, ContentsSource.COPY, id="outdated"),
        pytest.param({"volume_id": "v", "generation": 1}, True, ContentsSource.OWN, id="chosen by the operator"),
        pytest.param({"volume_id": "v", "generation": 2}, False, ContentsSource.OWN, id="adopted already"),
        pytest.param({"volume_id": "removed", "generation": 7}, False, ContentsSource.COPY, id="of an earlier volume"),
    ],
)
def test_whether_a_new_primary_takes_its_own_volume_or_its_copy(
    own: dict, keeps_own: bool, source: ContentsSource
) -> None:
    volume = Volume(id="v", home={"generation": 2, "keeps_own": keeps_own})
    assert volume_versions.choose(volume, Contents(**own), Contents(volume_id="v", generation=1)) is source

"""Which backups the retention spares while a repository is read back."""

from copy import deepcopy

from swarm.specs.storage.backups import read_back_of
from swarm.v1.types_pb2 import BackupStatus, ReadBack

from orchestrator.core.volumes.backups.read_back import PARTS, progress_after_result, store_verification_progress
from orchestrator.core.volumes.backups.schedule import backups_exempt_from_retention
from orchestrator.core.volumes.backups.spared import record_backup_for_verification, record_part_result_for_candidate

DAY = 24 * 3600


class Repository:
    """Times are in days. A part is due every day at noon."""

    def __init__(self) -> None:
        self.status = BackupStatus(stored_in="/b")

    def back_up(self, day: float, interval: float = DAY) -> None:
        self.status.contents_at.FromSeconds(int(day * DAY))
        record_backup_for_verification(self.status, interval, day * DAY)

    def progress(self) -> ReadBack:
        return deepcopy(read_back_of(self.status, "/b"))

    def read(self, day: int, damage=ReadBack.DAMAGE_NONE, before: ReadBack | None = None) -> None:
        after = progress_after_result(self.progress(), damage, DAY, (day + 0.5) * DAY)
        record_part_result_for_candidate(after, before or self.progress())
        store_verification_progress(self.status, after)

    def run(self, first: int, last: int) -> Repository:
        for day in range(first, last + 1):
            self.back_up(day)
            self.read(day)
        return self

    def spared(self) -> list[float]:
        return [each.at.seconds / DAY for each in backups_exempt_from_retention(self.status, "/b")]


def test_the_first_backup_stays_until_a_pass_is_complete() -> None:
    assert Repository().run(1, PARTS - 1).spared() == [1]


def test_a_verified_backup_stays_until_the_next_one_is_verified() -> None:
    repository = Repository().run(1, 2 * PARTS - 1)
    assert repository.spared() == [1, 31]
    assert repository.run(2 * PARTS, 2 * PARTS + 1).spared() == [31, 61]


def test_the_newest_backup_before_a_pass_is_the_candidate() -> None:
    repository = Repository().run(1, PARTS)
    for day in (30.75, 31, 31.25, 31.5):  # the last one ends while the first part is read
        repository.back_up(day)
    assert repository.spared() == [1, 31.25]


def test_a_part_that_began_before_the_candidate_does_not_count() -> None:
    repository = Repository().run(1, PARTS)
    before = repository.progress()
    repository.back_up(31.5)
    repository.read(31, before=before)
    for day in range(32, 61):
        repository.read(day)
    assert repository.spared() == [1, 31.5]
    repository.read(61)
    assert repository.spared() == [31.5]


def test_damage_verifies_nothing_and_a_new_pass_follows_the_repair() -> None:
    repository = Repository().run(1, 59)
    repository.read(60, ReadBack.DAMAGE_CORRUPT)
    assert repository.run(61, 89).spared() == [1, 61]
    assert repository.run(90, 90).spared() == [61]


def test_without_a_read_back_the_retention_alone_decides() -> None:
    repository = Repository().run(1, 45)
    repository.back_up(46, interval=0)
    assert repository.spared() == []

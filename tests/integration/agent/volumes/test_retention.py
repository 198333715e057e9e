"""A deletion in a volume is not final at once: the node with the copy keeps some earlier ones."""

import random
import shutil
from pathlib import Path

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import NotFound

from agent.host.layout import Directories
from agent.volumes.replication.earlier_copies import open_copy_at_or_before
from agent.volumes.retention import KEPT_FOR, MAX_BEFORE_SHRINKING, EarlierCopy, copies_to_keep
from agent.volumes.store import VolumeStore
from tests.support.volumes.copying import NOW, Copying, copying

__all__ = ["copying"]


@pytest.mark.parametrize("seed", range(20))
def test_a_copy_from_before_any_moment_of_the_last_hour_is_kept(seed: int) -> None:
    draw, now = random.Random(seed), 0.0
    every, copies = draw.choice([2, 60, 1000, 5000]), set[EarlierCopy]()
    for number in range(5000):
        before, now = now, now + draw.uniform(0.5, 1.5) * every
        size = draw.randrange(1, 100) if draw.random() < seed / 100 else 0
        copies = copies_to_keep([*copies, EarlierCopy(number, before, size, now)], now)
        assert min(copies).contents_at <= max(0, now - KEPT_FOR)
        assert min(copies).contents_at >= now - 3 * (KEPT_FOR + 1.5 * every)
        assert len(copies) <= 2 + MAX_BEFORE_SHRINKING


def notes(copying: Copying) -> list[tuple[float, str]]:
    return [
        (about.contents_at.seconds - NOW, (path / "note").read_text())
        for about, path in copying.copies.earlier_copies("data")
    ]


@pytest.mark.slow
async def test_the_last_writes_before_a_deletion_stay_for_an_hour(copying: Copying) -> None:
    table = copying.write("table", "rows")
    for at, day in enumerate(("monday", "tuesday", "wednesday")):
        copying.write("note", day)
        await copying.send(at=NOW + at)
    assert notes(copying) == [(0, "monday")]
    assert (copying.copied / "table").samefile(copying.copies.earlier_copies("data")[0][1] / "table")

    table.unlink()
    copying.write("note", "deleted")
    for at in (10, 12, KEPT_FOR):
        await copying.send(at=NOW + at)
        assert notes(copying) == [(2, "wednesday"), (0, "monday")]
    await copying.send(at=NOW + 3 * KEPT_FOR)
    assert notes(copying) == [(KEPT_FOR, "deleted")]


async def test_earlier_copies_are_void_once_the_complete_one_became_a_volume(copying: Copying) -> None:
    copying.write("note", "monday")
    for _ in range(2):
        await copying.send()
    shutil.move(copying.copied, copying.source.with_name("promoted"))
    assert not notes(copying)
    await copying.send()
    assert not notes(copying)


@pytest.mark.slow
async def test_a_user_reads_the_newest_copy_up_to_a_time(copying: Copying, tmp_path: Path) -> None:
    store = VolumeStore(Directories(tmp_path / "state", tmp_path / "run"))
    store.copies = copying.copies
    for at, day in ((0, "monday"), (10, "tuesday")):
        copying.write("note", day)
        await copying.send(at=NOW + at)
    with pytest.raises(NotFound, match="no longer has a copy of the volume data from 1970"):
        await open_copy_at_or_before(store, "data", timestamp(NOW - 1)).__aenter__()
    async with open_copy_at_or_before(store, "data", timestamp(NOW + 9)) as files:
        await copying.copies.remove("data")
        assert (files / "note").read_text() == "monday"

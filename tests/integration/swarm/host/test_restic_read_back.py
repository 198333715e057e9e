"""Reading repositories back with the restic of Debian 12 and 13: damage is found, and nothing else is called damage."""

import os
import shutil
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.host import restic as restic_module
from swarm.host.process import Completed, run
from swarm.v1.types_pb2 import ReadBack

from tests.support.repositories import flip_a_bit, packs_by_size, part_of
from tests.support.volumes.restic import DAY, FaultyS3, content, faulty, restic, target, version

__all__ = ["content", "faulty", "target", "version"]
pytestmark = pytest.mark.slow

PARTS = 30


@pytest.fixture
async def repository(target: Path, content: Path) -> Path:
    """It has one backup, in a pack of data and a smaller pack of directories."""
    (content / "file").write_bytes(os.urandom(100_000))
    await restic(target).prepare()
    await restic(target).back_up(content, DAY)
    return target / "volumes/data"


@pytest.fixture(params=["volume", "state"])
def cache(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path | None:
    return tmp_path_factory.mktemp("cache") if request.param == "volume" else None


def part_without_packs(repository: Path) -> int:
    return min(set(range(PARTS)) - {part_of(each, PARTS) for each in packs_by_size(repository)})


async def test_a_wrong_bit_is_found_in_its_part_and_without_a_lock(
    target: Path, repository: Path, cache: Path | None
) -> None:
    pack, locked_at = packs_by_size(repository)[-1], (repository / "locks").stat().st_mtime_ns
    assert await restic(target).read_back(part_of(pack, PARTS), PARTS, cache) == ReadBack.DAMAGE_NONE
    flip_a_bit(pack)
    assert await restic(target).read_back(part_without_packs(repository), PARTS, cache) == ReadBack.DAMAGE_NONE
    assert await restic(target).read_back(part_of(pack, PARTS), PARTS, cache) == ReadBack.DAMAGE_CORRUPT
    assert (repository / "locks").stat().st_mtime_ns == locked_at


@pytest.mark.parametrize(
    ("fault", "damage"),
    [
        ("wrong directories", ReadBack.DAMAGE_CORRUPT),
        ("wrong index", ReadBack.DAMAGE_CORRUPT),
        ("wrong snapshot", ReadBack.DAMAGE_CORRUPT),
        ("short pack", ReadBack.DAMAGE_CORRUPT),
        ("no pack", ReadBack.DAMAGE_MISSING),
        ("no index", ReadBack.DAMAGE_MISSING),
    ],
)
async def test_damage_of_the_structure_is_found_in_any_part(
    target: Path, repository: Path, fault: str, damage: int, cache: Path | None
) -> None:
    part, (directories, data) = part_without_packs(repository), packs_by_size(repository)
    (index,), (snapshot,) = repository.glob("index/*"), repository.glob("snapshots/*")
    {
        "wrong directories": lambda: flip_a_bit(directories),
        "wrong index": lambda: flip_a_bit(index),
        "wrong snapshot": lambda: flip_a_bit(snapshot),
        "short pack": lambda: os.truncate(data, 1000),
        "no pack": data.unlink,
        "no index": index.unlink,
    }[fault]()
    assert await restic(target).read_back(part, PARTS, cache) == damage


async def test_a_prune_during_the_check_is_no_damage(
    target: Path,
    repository: Path,
    content: Path,
    tmp_path: Path,
    *,
    cache: Path | None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first check sees the index from before the prune, and the packs from after it."""
    (content / "file").write_bytes(os.urandom(200_000))
    await restic(target).back_up(content, 2 * DAY)
    part, old_pack = part_without_packs(repository), packs_by_size(repository)[-2]
    shutil.copytree(repository / "index", tmp_path / "earlier")
    await restic(target).remove_old(cache)
    (repository / "index").rename(tmp_path / "later")
    (tmp_path / "earlier").rename(repository / "index")
    complaints = []

    async def run_and_finish_the_prune(words: list[str], **options: Any) -> Completed:
        done = await run(words, **options)
        if "check" in words and not complaints:
            complaints.append(done.stderr.decode())
            shutil.rmtree(repository / "index")
            (tmp_path / "later").rename(repository / "index")
        return done

    monkeypatch.setattr(restic_module, "run", run_and_finish_the_prune)
    assert await restic(target).read_back(part, PARTS, cache) == ReadBack.DAMAGE_NONE
    assert f"pack {old_pack.name}: does not exist" in complaints[0]


async def test_an_unreachable_repository_is_not_damaged(target: Path, faulty: FaultyS3) -> None:
    faulty.status = 403
    for place in (target, target / "not mounted", faulty.target):
        with pytest.raises(FailedPrecondition, match=r"unable to open config file|there is no directory"):
            await restic(place).read_back(0, PARTS)

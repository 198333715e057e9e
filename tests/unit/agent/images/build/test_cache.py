"""The entries of the build cache on disk, across crashes and restarts of the host."""

import itertools
from pathlib import Path

import pytest

from agent.images.build.cache import BuildCache, CacheEntry
from agent.images.build.retention import CACHE_MOUNT, STEP, to_remove
from agent.images.interface import CacheRecord

_clock = itertools.count(1000)


async def opened(directory: Path, boot: str = "first", max_bytes: int = 0) -> BuildCache:
    cache = BuildCache(directory / "cache", max_bytes=max_bytes, now=lambda: next(_clock), boot_id=lambda: boot)
    await cache.open()
    return cache


async def add(cache: BuildCache, key: str, type_: str = STEP, size: int = 1) -> CacheEntry:
    async with cache.new(type_, key, key) as entry:
        (entry.files / "file").write_bytes(bytes(size))
    cache.release([entry])
    return entry


async def keys(cache: BuildCache) -> list[str]:
    return sorted(record.description for record in await cache.records())


async def test_an_entry_exists_only_when_its_step_has_succeeded(tmp_path: Path) -> None:
    cache = await opened(tmp_path)
    with pytest.raises(ZeroDivisionError):
        async with cache.new(STEP, "key", ""):
            assert cache.take("key") is None and (await opened(tmp_path)).take("key") is None
            raise ZeroDivisionError
    assert cache.take("key") is None and list((tmp_path / "cache").iterdir()) == []


async def test_the_newest_result_of_a_step_counts(tmp_path: Path) -> None:
    cache = await opened(tmp_path)
    newest = [await add(cache, "key") for _ in range(5)][-1]
    for one in (cache, await opened(tmp_path)):
        taken = one.take("key")
        assert taken is not None and taken.id == newest.id


async def test_only_synced_entries_survive_a_restart_of_the_host(tmp_path: Path) -> None:
    cache = await opened(tmp_path)
    for key, type_ in (("synced", STEP), ("mount", CACHE_MOUNT), ("changed mount", CACHE_MOUNT)):
        await add(cache, key, type_)
    await cache.tidy()
    await add(cache, "late")
    cache.take("changed mount")
    assert await keys(await opened(tmp_path)) == ["changed mount", "late", "mount", "synced"]
    rebooted = await opened(tmp_path, "second")
    assert await keys(rebooted) == ["mount", "synced"] and not rebooted.is_tidy
    await rebooted.tidy()
    assert len(list((tmp_path / "cache").iterdir())) == 2 and rebooted.is_tidy


@pytest.mark.parametrize("text", ["", "{", "[]", "{}", "\0\0"])
async def test_damaged_files_are_not_trusted(tmp_path: Path, text: str) -> None:
    cache = await opened(tmp_path)
    entries = {name: await add(cache, name) for name in ("entry.json", "synced", "layer")}
    await cache.tidy()
    for name, entry in entries.items():
        (entry.directory / name).write_text(text)
    rebooted = await opened(tmp_path, "second")
    taken = rebooted.take("layer")
    assert await keys(rebooted) == ["layer"] and taken is not None and taken.layer == ""


async def test_the_least_recently_used_entries_go_beyond_the_size_limit(tmp_path: Path) -> None:
    cache = await opened(tmp_path)
    entries = {key: await add(cache, key, size=100_000) for key in ("running", "used again", "old", "new")}
    cache.take("used again")
    cache.release([entries["used again"]])
    cache = await opened(tmp_path, max_bytes=350_000)
    cache.take("running")
    await cache.tidy()
    assert await keys(cache) == ["new", "running", "used again"]
    assert not entries["old"].directory.exists()


def test_many_small_records_are_limited_by_their_number() -> None:
    records = [CacheRecord(str(number), STEP, "", 1, 0, used_at=-number) for number in range(5)]
    assert [record.id for record in to_remove(records, keep_bytes=100, keep_records=3)] == ["4", "3"]

"""Which caches of sources the leader keeps."""

import asyncio
import os
from pathlib import Path

import pytest
from swarm.rpc.cancellation import cancelled
from swarm.v1.sources_pb2 import Source

from orchestrator.sources import caches
from orchestrator.sources.caches import SourceCaches
from orchestrator.store import Create, Store
from tests.support.waiting import idle


@pytest.fixture
def kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SourceCaches:
    store = Store()
    snapshot = store.snapshot().with_changes([Create(Source(id=name, spec={"name": name})) for name in "abc"])
    monkeypatch.setattr(store, "snapshot", lambda: snapshot)
    return SourceCaches(store, tmp_path)


def fill(kept: SourceCaches, sources: str) -> None:
    for seconds, name in enumerate(sources):
        with kept.lent(name) as cache:
            os.write(cache, name.encode())
            os.utime(cache, (seconds, seconds))


def contents(kept: SourceCaches, source: str) -> str:
    with kept.lent(source) as cache:
        return os.pread(cache, 9, 0).decode()


@pytest.mark.parametrize("limit", ["MAX_BYTES", "MAX_CACHES"])
def test_existing_sources_with_the_newest_commits_keep_their_own_caches(kept, monkeypatch, limit: str) -> None:
    monkeypatch.setattr(caches, limit, 2)
    fill(kept, "abcd")
    assert [contents(kept, name) for name in "abcd"] == ["", "b", "c", ""]


async def test_nothing_stays_of_an_interrupted_poll_or_a_lost_leadership(kept: SourceCaches, tmp_path: Path) -> None:
    leading = asyncio.create_task(kept.run())
    await idle()
    fill(kept, "ab")
    with pytest.raises(asyncio.CancelledError), kept.lent("a"):
        raise asyncio.CancelledError
    assert [contents(kept, name) for name in "ab"] == ["", "b"]
    await cancelled(leading)
    assert not contents(kept, "b") and not any(tmp_path.iterdir())


def test_archives_take_the_room_of_caches_and_only_queued_ones_are_emptied(kept, monkeypatch) -> None:
    monkeypatch.setattr(caches, "MAX_BYTES", 4)
    fill(kept, "ab")
    with kept.archive() as running, kept.archive() as first, kept.archive() as second:
        os.write(running, b"12")
        os.write(first, b"1")
        with kept.queued(first):
            os.write(second, b"12")
            with kept.queued(second):
                assert [os.fstat(each).st_size for each in (running, first, second)] == [2, 1, 0]
    assert [contents(kept, name) for name in "ab"] == ["", "b"]

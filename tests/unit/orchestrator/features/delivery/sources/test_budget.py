"""Which workspaces of sources the leader keeps."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.sources_pb2 import Source

from orchestrator.core.store import Create, Store
from orchestrator.features.delivery.sources import budget
from orchestrator.features.delivery.sources.budget import WorkspaceCache
from orchestrator.features.delivery.sources.workspace import SourceWorkspace
from tests.support.waiting import idle

UNIT = 64 << 10  # bytes; a multiple of any disk's block


@pytest.fixture
def kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> WorkspaceCache:
    store = Store()
    snapshot = store.snapshot().with_changes([Create(Source(id=name, spec={"name": name})) for name in "abcxyz"])
    monkeypatch.setattr(store, "snapshot", lambda: snapshot)
    return WorkspaceCache(store, tmp_path)


@pytest.fixture(autouse=True)
async def leading(kept: WorkspaceCache) -> AsyncIterator[asyncio.Task[None]]:
    task = asyncio.create_task(kept.run())
    await idle()
    yield task
    await cancel_and_wait(task)


def write(workspace: SourceWorkspace, text: str) -> None:
    os.write(workspace.image, text.encode() * UNIT)


def fill(kept: WorkspaceCache, sources: str) -> None:
    for seconds, name in enumerate(sources):
        with kept.borrow_workspace(name) as workspace:
            write(workspace, name)
            os.utime(workspace.image, (seconds, seconds))


def contents(kept: WorkspaceCache, source: str) -> str:
    with kept.borrow_workspace(source) as workspace:
        return os.pread(workspace.image, 1, 0).decode()


@pytest.mark.parametrize(("limit", "value"), [("MAX_BYTES", 2 * UNIT), ("MAX_IDLE", 2)])
async def test_existing_sources_with_the_newest_commits_keep_their_workspaces(kept, monkeypatch, limit, value) -> None:
    monkeypatch.setattr(budget, limit, value)
    fill(kept, "abcd")
    assert [contents(kept, name) for name in "abcd"] == ["", "b", "c", ""]


async def test_nothing_stays_after_a_lost_leadership(kept: WorkspaceCache, leading, tmp_path: Path) -> None:
    fill(kept, "ab")
    with kept.borrow_workspace("a"):
        await cancel_and_wait(leading)
    assert [contents(kept, name) for name in "ab"] == ["", ""] and not any(tmp_path.iterdir())


async def test_lent_workspaces_take_the_room_of_idle_ones_and_only_queued_ones_are_emptied(kept, monkeypatch) -> None:
    monkeypatch.setattr(budget, "MAX_BYTES", 4 * UNIT)
    fill(kept, "ab")
    with (
        kept.borrow_workspace("x") as running,
        kept.borrow_workspace("y") as first,
        kept.borrow_workspace("z") as second,
    ):
        write(running, "12")
        write(first, "1")
        with kept.mark_as_queued(first):
            write(second, "12")
            with kept.mark_as_queued(second):
                assert [each.bytes_on_disk // UNIT for each in (running, first, second)] == [2, 1, 0]
                assert [contents(kept, name) for name in "ab"] == ["", "b"]

"""Which changes count as those of a container. The container is a shell with mounts of its own."""

import asyncio
import os
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from swarm.host.mount_table import parse_mounts
from swarm.specs.storage.writers import is_data_file

from agent.containers import writes
from agent.containers.writes import WatchedMount, WriteWatch, file_time
from agent.host import fanotify
from agent.host.fanotify import MountWatcher
from agent.host.file_systems import storage_in, storage_of
from tests.support.waiting import until


class Box:
    """Has the directory `source` of the host at `target`."""

    def __init__(self, directory: Path) -> None:
        self.source, self.target, self.stamp = directory / "source", directory / "target", directory / "stamp"
        for path in (self.source / "deep", self.target):
            path.mkdir(parents=True)
        (self.source / "deep/old").write_text("old")
        os.utime(self.source / "deep/old", (1, 1))
        self.shell = subprocess.Popen(["unshare", "--mount", "sh"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.run(f"mount --rbind {self.source} {self.target} && cd {self.target}")
        self.changed: list[WatchedMount] = []
        self.without_data: list[WatchedMount] = []
        self.kernel = MountWatcher()
        self.watch = WriteWatch(self.kernel, self.stamp, self.note)

    def note(self, place: WatchedMount, is_data: bool) -> bool:
        (self.changed if is_data else self.without_data).append(place)
        return is_data

    def run(self, script: str) -> None:
        self.shell.stdin.write(f"{script}; echo $?\n".encode())
        self.shell.stdin.flush()
        assert self.shell.stdout.readline() == b"0\n"

    async def add(self, since: float | None = None, *, is_filled: bool = False) -> None:
        await self.watch.add(WatchedMount(str(self.target), storage_of(self.source), is_filled), self.shell.pid, since)


@pytest.fixture
async def box(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Box]:
    def judge(path: str, **role: bool) -> bool:  # all files in /tmp are temporary
        return is_data_file(path.removeprefix(str(tmp_path)), **role)

    monkeypatch.setattr(writes, "is_data_file", judge)
    box = Box(tmp_path)
    await next_tick()
    yield box
    box.watch.close()
    box.shell.communicate()


async def next_tick() -> None:
    """Files that are changed from now on have a later time than all others."""
    now = file_time()
    await until(lambda: file_time() > now + 0.02)


@pytest.mark.root
@pytest.mark.parametrize("script", ["echo a >new", "exec 3>>deep/old; echo a >&3", "touch empty", ": >deep/old"])
async def test_a_write_is_reported_at_once_without_a_search(
    box: Box, script: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(writes, "_newer_files", None)
    await box.add()
    box.run(script)
    await until(lambda: box.changed)
    box.run("echo more >new")
    await box.watch.settle()
    assert len(box.changed) == 1


@pytest.mark.root
async def test_the_end_has_a_write_whose_event_was_not_read_yet(box: Box) -> None:
    await box.add()
    box.run("echo a >new")
    await box.watch.settle()
    assert box.changed


@pytest.mark.root
@pytest.mark.parametrize("is_searched", [False, True])
async def test_logs_and_pid_files_are_no_data(box: Box, is_searched: bool) -> None:
    since = file_time()
    if not is_searched:
        await box.add()
    box.run("mkdir logs; echo a >logs/today; echo 1 >deep/server.pid")
    if is_searched:
        await box.add(since)
    await box.watch.settle()
    assert box.without_data and not box.changed


@pytest.mark.root
async def test_the_path_of_a_file_counts_also_after_the_exit(box: Box) -> None:
    await box.add()
    box.run("mkdir logs; echo a >logs/today")
    box.shell.stdin.write(b"exit\n")
    box.shell.stdin.flush()
    box.shell.wait()
    await box.watch.settle()
    assert box.without_data and not box.changed


@pytest.mark.root
@pytest.mark.parametrize("script", ["echo a >new", "mv tmp/a upload", "mv tmp done", "ln tmp/a mail; rm tmp/a"])
async def test_data_counts_after_a_temporary_file(box: Box, script: str) -> None:
    await box.add()
    box.run("mkdir tmp; echo a >tmp/a")
    await until(lambda: box.without_data)
    box.run(script)
    await box.watch.settle()
    assert box.changed


@pytest.mark.root
async def test_reads_and_the_writes_of_the_host_do_not_count(box: Box) -> None:
    await box.add()
    (box.source / "of the host").write_text("text")
    box.run("cat deep/old 'of the host' >/dev/null; : <>deep/old; mkfifo pipe; : <>pipe")
    await box.watch.settle()
    assert not box.changed


@pytest.mark.root
async def test_an_empty_file_is_no_data_in_a_volume(box: Box) -> None:
    await box.add(is_filled=True)
    box.run("touch empty")
    await box.watch.settle()
    assert not box.changed


@pytest.mark.root
async def test_a_reader_that_opens_files_for_writing_soon_causes_no_events(
    box: Box, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fanotify, "MAX_IDLE_CLOSES", 1)
    await box.add()
    box.run(": <>deep/old")
    box.kernel.flush()
    box.run(": <>deep/old")
    assert not box.kernel._read()
    box.run("echo a >new")
    await until(lambda: box.changed)


@pytest.mark.root
async def test_each_watch_of_a_mount_gets_its_writes_also_after_another_has_ended(box: Box) -> None:
    seen: list[bool] = []
    second = WriteWatch(box.kernel, None, lambda _, is_data: bool(seen.append(is_data)))
    await box.add()
    await second.add(WatchedMount(str(box.target), storage_of(box.source)), box.shell.pid)
    box.run("echo a >new")
    box.kernel.flush()
    assert box.changed and seen
    seen.clear()
    box.run("echo a >more")
    second.close()
    assert seen and len(box.changed) == 1


@pytest.mark.root
async def test_a_watch_gets_no_writes_of_a_later_mount_with_the_same_id(
    box: Box, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fanotify, "_mount_id", lambda _: 1)
    await box.add()
    later = Box(tmp_path / "later")
    later.watch = WriteWatch(box.kernel, None, later.note)
    await later.add()
    later.run("echo a >new")
    await later.watch.settle()
    later.shell.communicate()
    assert later.changed and not box.changed


@pytest.mark.root
@pytest.mark.parametrize("is_written", [False, True])
async def test_the_next_process_searches_only_the_time_that_nothing_watched(box: Box, is_written: bool) -> None:
    await box.add()
    (box.source / "of the host").write_text("text")
    await next_tick()
    box.watch.close()
    box.run("echo a >deep/old" if is_written else "true")
    box.watch = WriteWatch(MountWatcher(), box.stamp, box.note)
    await box.add(box.watch.seen_until())
    await box.watch.settle()
    assert bool(box.changed) == is_written


@pytest.mark.root
async def test_a_search_that_does_not_finish_counts_as_a_change(box: Box, monkeypatch: pytest.MonkeyPatch) -> None:
    async def endless(*_: object) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(writes, "_newer_files", endless)
    monkeypatch.setattr(writes, "LAST_SEARCH_TIMEOUT", 0.01)
    await box.add(file_time())
    await box.watch.settle()
    assert box.changed


@pytest.mark.root
async def test_without_fanotify_it_searches(box: Box, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(WriteWatch, "_mark", AsyncMock(side_effect=PermissionError))
    await box.add()
    box.run("echo a >new")
    await box.watch.settle()
    assert box.changed


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[None]:
    (point := tmp_path / "source/disk").mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", point], check=True)
    yield
    subprocess.run(["umount", point], check=True)


@pytest.mark.root
async def test_a_disk_below_the_directory_is_watched_too(disk: None, box: Box) -> None:
    await box.add()
    box.run("echo a >disk/new")
    await until(lambda: box.changed)


@pytest.mark.parametrize(
    ("kind", "is_local", "is_shared"),
    [
        ("xfs", True, False),
        ("nfs4", False, True),
        ("gfs2", False, True),
        ("fuse.x", False, False),
        ("new", False, False),
    ],
)
def test_only_known_file_systems_are_local(kind: str, is_local: bool, is_shared: bool) -> None:
    table = (
        f"1 0 8:1 / / rw - ext4 a rw\n2 1 0:2 / /my\\040disk rw - autofs b rw\n3 2 0:3 / /my\\040disk rw - {kind} c rw"
    )
    found = storage_in(parse_mounts(table.encode()), Path("/my disk/pg"))
    assert (bool(found.local), found.is_shared) == (is_local, is_shared)
    assert storage_in(parse_mounts(table.encode()), Path("/")).local == (Path("/"), Path("/my disk"))[: 1 + is_local]

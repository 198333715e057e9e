"""The logs of removed tasks on a node's disk."""

import asyncio
import errno
import os
import shutil
from pathlib import Path

import pytest
from swarm.basics.clock import timestamp
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.node_pb2 import ArchivedLog

from agent.logs import compressed
from agent.logs.archive import LogArchive
from agent.logs.retention import Retention
from agent.node.options import parse
from tests.support.agents.log_files import collect, record
from tests.support.clock import ManualClock
from tests.support.waiting import until

LINE = len(record(1, "a"))


async def archived(tmp_path: Path, retention: Retention, *, age: float = 0) -> LogArchive:
    """An archive that was given a rotated log with the lines a, b and c."""
    log, clock = tmp_path / "container" / "log", ManualClock()
    log.parent.mkdir()
    log.with_name("log.1.gz").write_bytes(compressed.member(record(1, "a").encode(), LINE))
    log.with_name("log.2").write_text(record(2, "b"))
    log.write_text(record(3, "c"))
    os.link(log, log.with_name("log.3"))
    archive = LogArchive(tmp_path / "archive", retention, clock)
    await archive.add(log, ArchivedLog(task_id="t1", exited_at=timestamp(clock.wall() - age)))
    shutil.rmtree(log.parent)
    return archive


async def lines(archive: LogArchive) -> list[list[str]]:
    return [await collect(archive.path_of(log)) for log in await archive.all()]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], [["a", "b", "c"]]),
        (["--log-archive-size", str(2 * LINE)], [["b", "c"]]),
        (["--log-archive-size", "0"], []),
        (["--log-archive-age", "0s"], []),
    ],
)
async def test_the_newest_files_that_fit_are_kept(tmp_path: Path, options: list[str], expected: object) -> None:
    retention = parse(["--state-dir", str(tmp_path), *options]).log_retention
    assert await lines(await archived(tmp_path, retention)) == expected


@pytest.mark.parametrize("age", ["soon", "-1h", ""])
def test_a_malformed_age_is_refused(age: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        parse([f"--log-archive-age={age}"])
    assert "argument --log-archive-age" in capsys.readouterr().err


async def test_a_log_on_another_disk_is_copied(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def link(source: Path, target: Path, real=os.link) -> None:
        if source.parent != target.parent:
            raise OSError(errno.EXDEV, "Invalid cross-device link")
        real(source, target)

    monkeypatch.setattr(os, "link", link)
    assert await lines(await archived(tmp_path, Retention())) == [["a", "b", "c"]]


async def test_a_failure_is_only_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "archive").touch()
    await archived(tmp_path, Retention())
    assert "task t1: its log cannot be archived" in caplog.text


async def test_old_logs_and_leftovers_of_crashes_are_deleted(tmp_path: Path) -> None:
    archive = await archived(tmp_path, Retention(age=10), age=11)
    for name in ("unfinished", "damaged"):
        (tmp_path / "archive" / name).mkdir()
    (tmp_path / "archive" / "damaged" / "description").write_bytes(b"\xff")
    assert len(await archive.all()) == 1
    running = asyncio.create_task(archive.run())
    await until(lambda: not any((tmp_path / "archive").iterdir()))
    await cancel_and_wait(running)

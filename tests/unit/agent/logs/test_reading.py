"""Containers' logs: records are joined, cut to a time, counted from the end, and followed over a new file."""

import asyncio
import errno
from pathlib import Path
from unittest.mock import Mock

import pytest
from asyncinotify import Inotify, Mask
from swarm.rules.long_lines import PIECE_BYTES

from agent.host import inotify
from agent.logs import reading
from agent.logs.reading import Joiner, LogLine
from tests.support.agents.log_files import collect, read, record
from tests.support.effort import at_most_lines
from tests.support.waiting import idle

SECOND = 1_000_000_000
BASE = 1_767_225_600 * SECOND  # 2026-01-01T00:00:00Z


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (b"2026-01-01T00:00:00.000000001+00:00", BASE + 1),
        (b"2026-01-01T01:00:00.5+01:00", BASE + SECOND // 2),
        (b"2026-01-01T00:00:07Z", BASE + 7 * SECOND),
        (b"2025-12-31T19:00:00.123456789-05:00", BASE + 123_456_789),
    ],
)
def test_times_are_read_with_every_zone_and_precision(text: bytes, expected: int) -> None:
    assert reading.parse_time(text) == expected


def test_pieces_of_a_line_are_joined_for_each_stream_by_itself() -> None:
    joiner = Joiner()
    lines = [
        joiner.feed(text.encode().removesuffix(b"\n"))
        for text in (
            record(1, "one ", tag="P"),
            record(1, "other", stream="stderr"),
            record(2, "line"),
        )
    ]
    assert lines == [
        None,
        LogLine(BASE + 1 * SECOND + SECOND // 2, "stderr", b"other"),
        LogLine(BASE + 2 * SECOND + SECOND // 2, "stdout", b"one line"),
    ]


def test_an_endless_line_is_given_out_in_pieces() -> None:
    joiner = Joiner()
    text = record(1, "x" * 8192, tag="P").encode().strip()
    found = [line for _ in range(2 * PIECE_BYTES // 8192) if (line := joiner.feed(text)) is not None]
    assert [len(line.line) for line in found] == [PIECE_BYTES, PIECE_BYTES]
    assert [line.line for line in joiner.unfinished()] == [b""], "readers learn that no further piece comes"


async def test_the_tail_counts_a_long_line_once(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_text(record(1, "old") + record(2, "x" * 8192, tag="P") * 70 + record(2, "end") + record(3, "new"))
    assert "".join(await collect(path, tail=2)) == "x" * 8192 * 70 + "endnew"


@pytest.mark.parametrize("broken", [b"", b"stdout F x", b"yesterday stdout F x", b"2026-01-01T00:00:00Z nowhere F x"])
def test_what_is_no_record_is_left_out(broken: bytes) -> None:
    assert Joiner().feed(broken) is None


async def test_a_log_that_is_not_there_is_empty(tmp_path: Path) -> None:
    assert await collect(tmp_path / "log") == []
    assert await collect(tmp_path / "none" / "log", follow=True) == []


@pytest.mark.parametrize("count", [0, 1, 2, 5, 900, 5000])
async def test_the_tail_has_exactly_so_many_lines_also_over_chunks(tmp_path: Path, count: int) -> None:
    path = tmp_path / "log"
    text = [record(1, f"{number} " + "y" * 300, tag="P") + record(1, f"end {number}") for number in range(1000)]
    path.write_text("".join(text))
    assert path.stat().st_size > 4 * reading.CHUNK
    found = await collect(path, tail=count)
    assert [line.rsplit(" ", 1)[1] for line in found] == [str(n) for n in range(max(0, 1000 - count), 1000)]
    assert all(line.startswith(line.rsplit(" ", 1)[1] + " yy") for line in found), (
        "pieces of the first line are missing"
    )


@pytest.mark.parametrize(("tail", "lines"), [(None, ["one", "two"]), (1, ["two"])])
async def test_the_last_line_needs_no_line_feed_once_the_container_ended(
    tmp_path: Path, tail: int | None, lines: list[str]
) -> None:
    path = tmp_path / "log"
    path.write_text(record(1, "one") + record(2, "two", tag="P"))
    exited = asyncio.Event()
    assert await collect(path, exited=exited) == ["one"]
    exited.set()
    assert await collect(path, exited=exited, tail=tail) == lines


async def test_since_and_until_bound_the_time(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_text("".join(record(second, str(second)) for second in range(5)))
    half = SECOND // 2
    assert await collect(path, since_ns=BASE + SECOND + half, until_ns=BASE + 3 * SECOND + half) == ["1", "2", "3"]


async def test_the_tail_counts_what_the_time_leaves(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_text("".join(record(second, str(second)) for second in range(9)))
    half = SECOND // 2
    assert await collect(path, tail=2, until_ns=BASE + 4 * SECOND) == ["2", "3"]
    assert await collect(path, tail=2, until_ns=BASE + 4 * SECOND + half) == ["3", "4"], "the bound is included"
    assert await collect(path, tail=2, since_ns=BASE + 4 * SECOND, until_ns=BASE + 5 * SECOND) == ["4"]
    assert await collect(path, tail=20, since_ns=BASE + 2 * SECOND, until_ns=BASE + 5 * SECOND) == ["2", "3", "4"]
    assert await collect(path, tail=0, until_ns=BASE + 4 * SECOND) == []
    assert await collect(path, tail=2, until_ns=BASE) == []
    assert await collect(path, tail=2, until_ns=BASE + 60 * SECOND) == ["7", "8"]
    assert await collect(path, tail=2, until_ns=BASE + 4 * SECOND, follow=True) == ["2", "3"], "what follows is later"


async def test_the_tail_before_a_time_that_lies_many_chunks_back(tmp_path: Path) -> None:
    path = tmp_path / "log"
    early = [record(1, "x" * 300, tag="P") + record(1, f" early {number}") for number in range(500)]
    path.write_text("".join(early) + "".join(record(2, "late " + "y" * 300) for _ in range(3000)))
    found = await collect(path, tail=3, until_ns=BASE + 2 * SECOND)
    assert found == ["x" * 300 + f" early {number}" for number in (497, 498, 499)]


async def test_the_tail_until_a_time_continues_in_a_new_file(tmp_path: Path) -> None:
    """As the monitor does it at its limit: what was before is gone, what comes is counted as written after the tail."""
    path, exited = tmp_path / "log", asyncio.Event()
    path.write_text(record(1, "one") + record(2, "two"))
    lines = read(path, tail=1, until_ns=BASE + 4 * SECOND, follow=True, exited=exited)
    assert (await anext(lines)).line == b"two"
    new = tmp_path / "log.tmp"
    new.write_text(record(3, "three") + record(4, "four"))
    new.rename(path)
    assert [line.line async for line in lines] == [b"three"], "four is later, and ends it"
    assert await collect(path, tail=5, until_ns=BASE + 4 * SECOND) == ["three"]


async def test_following_continues_in_a_new_file_and_ends_with_the_container(tmp_path: Path) -> None:
    path, exited = tmp_path / "log", asyncio.Event()
    path.write_text(record(1, "old") + record(1, "first"))
    lines = read(path, tail=1, follow=True, exited=exited)
    assert (await anext(lines)).line == b"first"

    with path.open("a") as stream:
        stream.write(record(2, "second") + "2026-01-01T00:00:03.0+00:00 stdout F th")
    assert (await anext(lines)).line == b"second"
    with path.open("a") as stream:
        stream.write("ird\n")
    assert (await anext(lines)).line == b"third"

    # as the monitor does at its limit
    new = tmp_path / "log.tmp"
    new.write_text(record(4, "fourth"))
    new.rename(path)
    assert (await anext(lines)).line == b"fourth"

    with path.open("a") as stream:
        stream.write(record(5, "last words"))
    exited.set()
    assert [line.line async for line in lines] == [b"last words"]


async def test_following_waits_for_a_log_that_comes_later_and_ends_with_its_directory(tmp_path: Path) -> None:
    directory = tmp_path / "container"
    directory.mkdir()
    lines = read(directory / "log", follow=True)
    waiting = asyncio.ensure_future(anext(lines))
    await idle()
    (directory / "log").write_text(record(1, "hello"))
    assert (await waiting).line == b"hello"
    (directory / "log").unlink()
    directory.rmdir()
    assert [line async for line in lines] == []


async def test_followers_share_one_inotify_instance(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    opened: list[Inotify] = []

    def counted() -> Inotify:
        opened.append(Inotify())
        return opened[-1]

    monkeypatch.setattr(inotify, "Inotify", counted)
    logs = [tmp_path / name / "log" for name in "abc"]
    for log in logs:
        log.parent.mkdir()
    exited = asyncio.Event()
    leaving, *followers = (reading.read(log, follow=True, exited=exited) for log in (logs[0], *logs, *logs))
    async with asyncio.timeout(20):
        for text, readers in (("one", (leaving, *followers)), ("two", followers)):
            batches = asyncio.gather(*map(anext, readers))
            await idle()
            for log in logs:
                with log.open("a") as file:
                    file.write(record(1, text))
            assert [line.line for batch in await batches for line in batch] == [text.encode()] * len(readers)
            await leaving.aclose()
        exited.set()
        assert [batch for follower in followers async for batch in follower] == []
    (instance,) = opened
    await idle()
    with pytest.raises(ValueError, match="closed"):
        instance.add_watch(tmp_path, Mask.MODIFY)


async def test_without_inotify_a_follower_polls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inotify, "Inotify", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))
    monkeypatch.setattr(inotify, "POLL_PERIOD", 0.01)
    (tmp_path / "log").write_text(record(1, "one"))
    lines = read(tmp_path / "log", follow=True)
    assert (await anext(lines)).line == b"one"
    waiting = asyncio.ensure_future(anext(lines))
    await idle()
    (tmp_path / "log").write_text(record(1, "one") + record(2, "two"))
    assert (await waiting).line == b"two"
    await lines.aclose()


async def test_lines_before_since_are_not_parsed(tmp_path: Path) -> None:
    (path := tmp_path / "log").write_text((record(1, "ear", tag="P") + record(1, "ly")) * 5000)
    with at_most_lines(30_000):
        assert await collect(path, since_ns=BASE + 2 * SECOND) == []


async def test_since_keeps_the_early_pieces_of_a_line_and_lines_before_the_clock_went_back(tmp_path: Path) -> None:
    early = record(1, "early") * 2000
    (path := tmp_path / "log").write_text(
        record(1, "in ", tag="P") + record(1, "other", stream="stderr") * 2000 + record(3, "pieces")
    )
    assert await collect(path, since_ns=BASE + 2 * SECOND) == ["in pieces"]
    path.write_text(record(1, "early") + record(3, "late") + early)
    assert await collect(path, since_ns=BASE + 2 * SECOND) == ["late"]

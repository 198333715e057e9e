"""A wrong byte in a copy is found and repaired, and no move removes the last good data."""

import asyncio
import errno
import os
from itertools import count
from pathlib import Path

import grpc
import pytest
from swarm.basics.errors import InvalidArgument, PermissionDenied, Unavailable, from_rpc
from swarm.rpc.channels import open_channel
from swarm.v1.copies_pb2 import ChecksumRequest, UpdateComparisonRequest
from swarm.v1.copies_pb2_grpc import NodeCopiesStub
from swarm.v1.types_pb2 import VolumeHome

from agent.volumes.blocks import files
from agent.volumes.replication import capture, rounds
from agent.volumes.replication.comparison import pieces, receiver, schedule, sender
from agent.volumes.replication.comparison.pieces import PIECE_BYTES
from tests.support.managers.certificates import WORKER
from tests.support.volumes.compared_pair import Pair, files_of, rot, write_counter
from tests.support.volumes.copying import AUTHORITY
from tests.support.waiting import until

pytestmark = pytest.mark.slow
KEPT = "are kept, because 'note' has the same mtime but other contents in the volume data"
TABLE = os.urandom(5 * PIECE_BYTES)


@pytest.fixture
def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Pair:
    """Its files count as settled at once, as those that have rested for a second do."""
    monkeypatch.setattr(schedule, "REST", 0)
    monkeypatch.setitem(rounds.copy_round.__kwdefaults__, "limits", capture.Limits(clock_tick=0.0))
    made = Pair(tmp_path / "n1", tmp_path / "n2")
    made.write("base/table", TABLE)
    made.write("note", b"note")
    return made


async def test_a_new_copy_is_compared_at_once_and_then_each_week(pair: Pair) -> None:
    async with pair.running():
        first = await pair.finished_since()
        await pair.round()
        assert pair.result == first and not (first.found or first.differing)
        assert (await pair.compared()).finished_at.seconds > first.finished_at.seconds


async def test_a_flipped_bit_is_repaired_and_the_copys_version_is_kept(pair: Pair) -> None:
    async with pair.running():
        await pair.finished_since()
        rot(pair.copy / "base/table", 3 * PIECE_BYTES + 5)
        damaged = (pair.copy / "base/table").read_bytes()
        await pair.round()
        assert (pair.copy / "base/table").read_bytes() == damaged, "rounds alone do not notice it"

        result = await pair.compared()
        assert files_of(pair.copy) == files_of(pair.source)
        (aside,) = pair.n2.set_aside()
        assert files_of(aside) == {"base/table": damaged}
        assert (result.found, result.differing, result.example) == (1, 0, "base/table")
        assert [each.name for each in pair.n2.store.named_data_volumes() if each.differing_files] == [aside.name]


async def test_a_difference_is_reported_until_it_is_repaired(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair.running():
        await pair.finished_since()
        rot(pair.copy / "note")
        with monkeypatch.context() as patch:
            patch.setattr(receiver, "_shift_mtimes", lambda *_: None)
            pair.volume.home.next_node_id = "n2"
            pair.changed()
            await until(lambda: "'note' still differs" in pair.n1.held().problem, timeout=60)
            assert pair.result.differing == 1 and not pair.n1.held().compared_with
        for _ in range(2):
            await pair.round()
        await until(lambda: pair.n1.held().compared_with == "n2", timeout=60)
        assert not pair.result.differing and len(pair.n2.set_aside()) == 1


async def test_files_that_change_are_no_differences(pair: Pair) -> None:
    write, names = write_counter(pair.source / "base/table", PIECE_BYTES), count()

    def work() -> None:
        write()
        pair.write(f"next/upload-{next(names)}", b"new")
        (pair.source / "next").rename(pair.source / f"release-{next(names)}")
        pair.write("note", b"" if (pair.source / "note").read_bytes() else b"note")

    async with pair.running():
        await pair.finished_since()
        pair.writes = work
        await pair.round()
        assert not (await pair.compared()).found
        assert not pair.n2.set_aside()


def test_a_busy_piece_is_judged_by_what_the_freeze_has_read() -> None:
    before, after = pieces.PieceChecksum(b"a", 1, b"v1"), pieces.PieceChecksum(b"c", 1, b"v2")
    assert sender.judge_piece(b"x", before, after) is sender.ComparisonVerdict.BUSY
    assert sender.judge_piece(b"x", before, before) is sender.ComparisonVerdict.WRONG
    assert sender.judge_piece(b"b", before, after, (b"b", b"b")) is sender.ComparisonVerdict.RIGHT
    assert sender.judge_piece(b"a", before, after, (b"b", b"b")) is sender.ComparisonVerdict.WRONG, (
        "the round has missed a write"
    )
    assert sender.judge_piece(b"x", before, after, (b"b", b"c")) is sender.ComparisonVerdict.RIGHT, (
        "a writer was not frozen"
    )
    assert sender.judge_piece(b"x", before, pieces.PieceChecksum()) is sender.ComparisonVerdict.RIGHT, (
        "the file is gone"
    )


@pytest.mark.parametrize("side", ["n1", "n2"])
async def test_a_comparison_begins_early_after_a_restart(pair: Pair, side: str) -> None:
    async with pair.running():
        await pair.finished_since()
        rot(pair.copy / "note")
        began = pair.clock.wall()
        await pair.agents[side].restart()
        assert (await pair.finished_since(began)).found == 1
        assert files_of(pair.copy) == files_of(pair.source)


async def test_catching_up_waits_for_a_round_even_if_the_agent_has_only_just_started(pair: Pair) -> None:
    async with pair.running():
        await pair.n1.stop()
        pair.write("note", b"written while the agent was down")
        await pair.n1.start()
        await pair.n1.primaries.catch_up("data")
        assert files_of(pair.copy) == files_of(pair.source)


async def test_a_comparison_continues_where_a_restart_has_interrupted_it(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pieces, "BATCH", 2)
    monkeypatch.setattr(sender, "SAVE_INTERVAL", 0)
    asked, checksums = [], receiver.ChecksumResponder.checksums

    async def hanging_once(self, request):
        asked.append(request.pieces[0].offset // PIECE_BYTES)
        if len(asked) == 3:
            await asyncio.Event().wait()
        return await checksums(self, request)

    monkeypatch.setattr(receiver.ChecksumResponder, "checksums", hanging_once)
    async with pair.running():
        await until(lambda: len(asked) == 3)
        await pair.n1.restart()
        await until(lambda: asked.count(0) == 2, timeout=60)
        assert asked[:6] == [0, 2, 4, 3, 5, 0], "then another one begins, for what the crash may have damaged"


async def test_a_comparison_continues_after_a_failed_call(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    failures, checksums = [Unavailable("the connection broke")], receiver.ChecksumResponder.checksums

    async def failing_once(self, request):
        if failures:
            raise failures.pop()
        return await checksums(self, request)

    monkeypatch.setattr(schedule, "RETRY_DELAY", 0.1)
    monkeypatch.setattr(receiver.ChecksumResponder, "checksums", failing_once)
    async with pair.running():
        await until(lambda: pair.result.HasField("finished_at"), timeout=30)
        assert not failures


async def test_what_is_set_aside_has_a_limit(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receiver, "MAX_KEPT_BYTES", 1000)
    async with pair.running():
        await pair.finished_since()
        for name in ("base/table", "note"):
            rot(pair.copy / name)
        result = await pair.compared()
        assert (result.found, result.not_set_aside) == (2, 1)
        assert [files_of(each) for each in pair.n2.set_aside()] == [{"note": b"oote"}]
        assert files_of(pair.copy) == files_of(pair.source)


async def test_a_file_that_the_primary_cannot_read_stays_in_the_copy(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair.running():
        await pair.finished_since()
        failing, real = (pair.source / "note").stat().st_ino, files.read_ranges

        def read(file, ranges):
            if os.fstat(file).st_ino == failing:
                raise OSError(errno.EIO, "Input/output error")
            return real(file, ranges)

        monkeypatch.setattr(files, "read_ranges", read)
        result = await pair.compared()
        assert (result.unreadable, result.found, (pair.copy / "note").read_bytes()) == ("note", 0, b"note")


async def test_only_the_primary_node_may_ask_and_only_about_the_copy(pair: Pair) -> None:
    async def refusal(node_id: str, method: str, request) -> type:
        request.volume, request.generation = "data", 1
        async with open_channel(f"127.0.0.1:{pair.n2.port}", AUTHORITY.node(node_id, WORKER), "n2") as channel:
            with pytest.raises(grpc.aio.AioRpcError) as raised:
                await getattr(NodeCopiesStub(channel), method)(request, timeout=10)
        return type(from_rpc(raised.value))

    async with pair.running():
        assert await refusal("n3", "Checksum", ChecksumRequest(pieces=[{"path": b"note"}])) is PermissionDenied
        assert await refusal("n3", "UpdateComparison", UpdateComparisonRequest()) is PermissionDenied
        for piece in ({"path": b"../about"}, {"path": b"/note"}, {"path": b"note", "offset": 1}):
            assert await refusal("n1", "Checksum", ChecksumRequest(pieces=[piece])) is InvalidArgument
        for field in ("set_aside", "send_again"):
            request = UpdateComparisonRequest(**{field: [b"../about"]})
            assert await refusal("n1", "UpdateComparison", request) is InvalidArgument


# ---------------------------------------------------------------------------------------------------------------- moves


async def test_a_move_repairs_the_copy_first_although_a_file_is_busy(pair: Pair) -> None:
    async with pair.running():
        await pair.finished_since()
        rot(pair.copy / "note")
        pair.writes = write_counter(pair.source / "base/table", 0)
        pair.writes()
        await pair.move("n2")
        assert files_of(pair.n2.store.path("data")) == files_of(pair.source)
        assert [files_of(each) for each in pair.n2.set_aside()] == [{"note": b"oote"}]
        assert [each.compared for each in pair.n1.store.version_reports()] == [True]


async def test_old_contents_count_as_compared_if_the_managers_end_the_move_before_its_last_round_returns(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, copy_round = pair.volume.home, rounds.copy_round

    async def overtaken(start, *arguments, **options) -> rounds.RoundResult:
        made = await copy_round(start, *arguments, **options)
        if start.HasField("left_at"):
            home.CopyFrom(VolumeHome(node_id="n2", generation=2))
            pair.changed()
            await until(lambda: not pair.n1.primaries._comparisons._copies)
        return made

    monkeypatch.setattr(rounds, "copy_round", overtaken)
    async with pair.running():
        del pair.volume.copies[:]
        home.next_node_id = "n2"
        pair.changed()
        await until(lambda: pair.n1.held().compared_with == "n2", timeout=60)
        home.leaving_since.GetCurrentTime()
        pair.changed()
        await until(lambda: any(each.compared for each in pair.n1.store.version_reports()))
        assert home.node_id == "n2"


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_what_an_emergency_left_behind_is_compared_with_the_next_copy(
    pair: Pair, is_damaged: bool, caplog: pytest.LogCaptureFixture
) -> None:
    def is_compared() -> bool:
        return any(each.compared for each in pair.n1.store.version_reports())

    async with pair.running():
        await pair.finished_since()
        if is_damaged:
            rot(pair.copy / "note")
        await pair.move("n2", compares=False)
        assert not is_compared()
        (pair.n2.store.path("data") / "base/table").write_bytes(b"the successor has changed it")
        pair.volume.copies.add(node_id="n1")
        pair.changed()
        await until(lambda: is_compared() or KEPT in caplog.text, timeout=60)
        assert is_compared() != is_damaged


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_a_return_removes_the_old_contents_only_if_the_volume_has_their_files(
    pair: Pair, is_damaged: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async with pair.running():
        await pair.move("n2")
        (pair.n2.store.path("data") / "base/table").write_bytes(b"the successor has changed it")
        if is_damaged:
            rot(pair.n2.store.path("data") / "note")
        await pair.move("n1")
        if is_damaged:
            await until(lambda: KEPT in caplog.text)
            assert [files_of(each)["note"] for each in pair.n1.set_aside()] == [b"note"]
        else:
            await until(lambda: not pair.n1.set_aside())

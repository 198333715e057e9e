"""The rounds of the volumes whose primary node is this one."""

import asyncio
from contextlib import nullcontext
from copy import deepcopy
from pathlib import Path
from unittest.mock import AsyncMock, Mock, patch

import pytest
from swarm.basics.clock import SystemClock
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, Unavailable
from swarm.basics.names import superseded_volume
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rules.volume_versions import OPEN, contains
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import Backup, BackupRepository

from agent.host.layout import Directories
from agent.services import volumes as service
from agent.volumes.history import VersionHistory
from agent.volumes.replication import backups, capture, room, rounds
from agent.volumes.replication.freezing import Freezer
from agent.volumes.replication.generations import put_chosen_files_into_use
from agent.volumes.replication.pacing import ScanRateLimiter
from agent.volumes.replication.primary import CHECK_INTERVAL, PrimaryVolumes
from agent.volumes.replication.sending import RoundSender
from agent.volumes.store import SwarmHooks, VolumeStore
from tests.support.agents.fakes import FakeRuntime
from tests.support.volumes.generations import COPIED_AT, Node, volume
from tests.support.waiting import until


async def primary_of(data: types.Volume, tmp_path: Path) -> PrimaryVolumes:
    store = VolumeStore(Directories(tmp_path / "state", tmp_path / "run"))
    await store.create(types.VolumeSpec(name="data"))
    mirror = Mock(every=lambda kind: [deepcopy(data)], peers={"n1": dispatcher.NodePeer(address="127.0.0.1")})
    mirror.find.return_value = None
    primaries = PrimaryVolumes(
        store,
        Freezer(FakeRuntime(), tmp_path / "frozen"),
        SystemClock(),
        "n2",
        mirror=lambda: mirror,
        connect=Mock(),
        report=Mock(),
        is_leased=lambda volume_id: False,
    )
    store.swarm = SwarmHooks(
        "n2",
        declared={"data": data}.get,
        changed=primaries.changed,
        stop_copying=primaries.stop_copying,
        catch_up=primaries.catch_up,
    )
    return primaries


async def test_a_volume_is_not_copied_any_more_once_its_removal_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    began, ended = asyncio.Event(), asyncio.Event()

    async def long_round(*arguments, **options) -> None:
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    monkeypatch.setattr(rounds, "copy_round", long_round)
    primaries = await primary_of(volume(1, keeps_own=True), tmp_path)
    running = asyncio.create_task(primaries.run())
    try:
        await asyncio.wait_for(began.wait(), 10)
        await primaries.store.remove("data")
        assert ended.is_set() and not running.done()
    finally:
        await cancel_and_wait(running)


@pytest.mark.parametrize("is_primary", [True, False])
async def test_both_ends_of_a_first_copy_are_measured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_primary: bool
) -> None:
    monkeypatch.setattr(rounds, "copy_round", lambda *_, **__: asyncio.Event().wait())
    monkeypatch.setattr(room, "INTERVAL", 0.01)
    monkeypatch.setattr(room, "tree_sizes", lambda paths, **_: asyncio.sleep(0, [0, 2 << 30]))
    data = volume(1, keeps_own=True)
    if not is_primary:
        data.home.node_id, data.copies[0].node_id = "n1", "n2"
    primaries = await primary_of(data, tmp_path)

    def reported() -> list[tuple[str, int]]:
        primaries.describe(description := types.NodeDescription())
        return [(each.name, each.size_bytes) for each in description.volume_room]

    monkeypatch.setattr("agent.volumes.replication.capture.has_reflinks", lambda *_: True)
    running = asyncio.create_task(primaries.run())
    try:
        await until(lambda: reported() == [("data", (2 << 30) * is_primary)])
    finally:
        await cancel_and_wait(running)


async def test_a_description_that_shows_a_passing_state_is_sent_again(tmp_path: Path) -> None:
    primaries = await primary_of(types.Volume(), tmp_path)
    store = primaries.store
    running = asyncio.create_task(primaries.run())
    try:
        store.history.advance_before_writes("data")
        await until(lambda: primaries.report.called)
        with patch.object(store, "all_users", return_value={"data": ["t1"]}):
            primaries.describe(description := types.NodeDescription())
        assert description.contents[0].version.branches[-1].position == OPEN
        primaries.report.reset_mock()
        primaries.changed()
        await until(lambda: primaries.report.called)
    finally:
        await cancel_and_wait(running)


def test_a_volume_in_use_is_reported_ahead_of_its_copies_while_a_round_begins(tmp_path: Path) -> None:
    """Otherwise the managers take the next copy for a conflict, and no copy takes over if this node dies."""
    history = VersionHistory(tmp_path)
    history.advance_before_writes("data")
    read = history.read("data")
    label = history.prepare_version_for_copy("data", in_use=True)
    assert contains(history.version_report("data", read, in_use=True).version, label.version)


async def test_a_freeze_counts_even_if_it_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail_while_frozen(start, source, targets, quiesce, *arguments, **options) -> None:
        async with quiesce():
            raise DeadlineExceeded("too slow")

    monkeypatch.setattr(rounds, "copy_round", fail_while_frozen)
    primaries = await primary_of(volume(1, keeps_own=True), tmp_path)
    failed = asyncio.Event()
    primaries.report = lambda: any(each.problem for each in primaries.volume_reports()) and failed.set()
    running = asyncio.create_task(primaries.run())
    try:
        await asyncio.wait_for(failed.wait(), 10)
        assert primaries.volume_reports()[0].HasField("froze")
    finally:
        await cancel_and_wait(running)


@pytest.mark.parametrize(
    ("fails_over", "problems", "expected"), [(True, {}, 2), (False, {}, 1), (True, {"n1": Unavailable("down")}, 1)]
)
async def test_a_backup_is_not_ahead_of_a_copy_that_may_take_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fails_over: bool, problems: dict[str, Unavailable], expected: int
) -> None:
    began, captured, events = asyncio.Event(), asyncio.Event(), []

    async def copy_round(*arguments, **options) -> Mock:
        began.set()
        if fails_over:
            await captured.wait()  # so the first round is older than the backup, but ends after its capture
        events.append("copy")
        return Mock(problems=problems, froze=0.0, ahead=(), comparisons={})

    repository = AsyncMock(
        **{"backups.return_value": [], "back_up.side_effect": lambda *_: events.append("backup") or Backup()}
    )
    monkeypatch.setattr(rounds, "copy_round", copy_round)
    monkeypatch.setattr(backups, "Restic", lambda _: repository)
    monkeypatch.setattr(backups, "snapshots", lambda *_: nullcontext(captured.set() or {"data": tmp_path}))
    data = volume(1, keeps_own=True)
    if fails_over:
        data.spec.copies.failover.FromSeconds(30)
    primaries = await primary_of(data, tmp_path)
    volumes = service.NodeVolumesService(primaries.store, primaries.freezer, primaries.clock, Mock())
    running = asyncio.create_task(primaries.run())
    try:
        await asyncio.wait_for(began.wait(), 10)
        await asyncio.wait_for(volumes.BackUp(BackupRepository(volume="data"), None), 10)
        assert events == ["copy"] * expected + ["backup"]
    finally:
        await cancel_and_wait(running)


async def test_a_missing_volume_does_not_stop_the_backups_of_its_set(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    repository = AsyncMock(**{"backups.return_value": [], "back_up.return_value": Backup(id="b1")})
    monkeypatch.setattr(backups, "Restic", lambda _: repository)
    monkeypatch.setattr(capture, "capture_together", AsyncMock())
    node = await primary_of(volume(1), tmp_path)
    gone, data = await backups.VolumeBackups(node.store, node.freezer, node.clock).make(
        [BackupRepository(volume=name) for name in ("gone", "data")], node.freezer.frozen, types.BackupSet()
    )
    assert (gone.error, data.error, data.backup.id) == ("there is no volume gone on this node", "", "b1")


@pytest.mark.parametrize("damage", [types.ReadBack.DAMAGE_NONE, types.ReadBack.DAMAGE_CORRUPT])
async def test_old_backups_are_removed_with_a_cache_unless_damage_was_found_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, damage: int
) -> None:
    caches = []
    repository = AsyncMock(**{"backups.return_value": [], "back_up.return_value": Backup(id="b1")})
    repository.remove_old.side_effect = lambda cache: caches.append((cache, list(cache.iterdir())))
    monkeypatch.setattr(backups, "Restic", lambda _: repository)
    monkeypatch.setattr(capture, "capture_together", AsyncMock())
    data = volume(1)
    data.backup.read_backs.add(target="/backups", damage=damage)
    node = await primary_of(data, tmp_path)
    request = BackupRepository(volume="data", plan={"target": "/backups"})
    await backups.VolumeBackups(node.store, node.freezer, node.clock).make(
        [request], node.freezer.frozen, types.BackupSet()
    )
    assert [(cache.exists(), files) for cache, files in caches] == ([] if damage else [(False, [])])


@pytest.mark.parametrize(("fails", "behind"), [((False, False), []), ((True, False), []), ((False, True), ["data"])])
async def test_a_shutdown_makes_one_more_copy_whatever_came_of_the_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fails: tuple[bool, bool], behind: list[str]
) -> None:
    began = asyncio.Event()
    results = [
        Mock(problems={"n1": Unavailable("down")} if each else {}, froze=60.0, ahead=(), comparisons={})
        for each in fails
    ]

    async def copy_round(*arguments, **options) -> Mock:
        began.set()
        return results.pop(0)

    monkeypatch.setattr(rounds, "copy_round", copy_round)
    primaries = await primary_of(volume(1, keeps_own=True), tmp_path)
    running = asyncio.create_task(primaries.run())
    try:
        await asyncio.wait_for(began.wait(), 10)
        assert await primaries.make_last_copies(30) == behind and not results
    finally:
        await cancel_and_wait(running)


async def test_a_shutdown_needs_no_copy_after_the_last_round_of_a_move(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data, began, may_end = volume(1, keeps_own=True), asyncio.Event(), asyncio.Event()

    async def copy_round(start, *arguments, **options) -> Mock:
        if start.HasField("left_at"):
            began.set()
            await may_end.wait()
        data.home.leaving_since.FromSeconds(1)
        return Mock(problems={}, froze=0.0, ahead=(), comparisons={})

    monkeypatch.setattr(rounds, "copy_round", copy_round)
    primaries = await primary_of(data, tmp_path)
    running = asyncio.create_task(primaries.run())
    try:
        await asyncio.wait_for(began.wait(), 10)
        may_end.set()
        assert await primaries.make_last_copies(10) == []
    finally:
        await cancel_and_wait(running)


@pytest.mark.virtual_time
async def test_a_failed_activation_is_repeated_only_after_a_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    data = volume(2, contents_at=COPIED_AT)
    del data.copies[:]
    primaries = await primary_of(data, tmp_path)
    primaries.store.size = AsyncMock(return_value=0)
    primaries.store.history.ensure_version("data")
    Node(tmp_path).receive("copy")
    monkeypatch.setattr("os.fsync", Mock(side_effect=[OSError("the disk is broken")] * 2 + [None] * 100))
    running = asyncio.create_task(primaries.run())
    try:
        await asyncio.sleep(CHECK_INTERVAL / 2)
        assert caplog.text.count("the volume data cannot be copied yet") == 1
        await until(primaries.volumes_in_use_here)
    finally:
        await cancel_and_wait(running)


@pytest.mark.virtual_time
async def test_a_move_that_was_given_up_sends_no_more(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data = volume(1, keeps_own=True, next_node_id="n1")
    del data.copies[:]
    monkeypatch.setattr(rounds, "copy_round", copy_round := Mock(side_effect=lambda *_, **__: asyncio.Future()))
    primaries = await primary_of(data, tmp_path)
    primaries.store.size, primaries.mirror().find.return_value = AsyncMock(return_value=100), data
    running = asyncio.create_task(primaries.run())
    try:
        pace = (await until(lambda: copy_round.call_args)).args[2]["n1"].pace
        await pace(10)
        data.home.next_node_id = ""
        with pytest.raises(FailedPrecondition, match="the move was cancelled"):
            await pace(10)
        assert primaries.volume_reports()[0].moved_bytes == 10
    finally:
        await cancel_and_wait(running)


@pytest.mark.virtual_time
async def test_all_replaced_contents_are_reported_with_their_size(tmp_path: Path) -> None:
    primaries = await primary_of(types.Volume(), tmp_path)
    primaries.store.size = AsyncMock(return_value=100)
    running = asyncio.create_task(primaries.run())
    try:
        for count in (1, 2):
            await primaries.store.create(types.VolumeSpec(name=superseded_volume("data", count)))
            await asyncio.sleep(CHECK_INTERVAL)
            assert sum(each.size_bytes for each in primaries.used) == 100 * count
    finally:
        await cancel_and_wait(running)


@pytest.mark.parametrize(
    ("answering", "copies", "waits"),
    [
        pytest.param([], ["n2"], True, id="the only copy"),
        pytest.param([], ["n2", "n3"], True, id="a gap in the link of the primary node"),
        pytest.param(["n2", "n3"], ["n2", "n3"], True, id="only slow"),
        pytest.param(["n3"], ["n2", "n3"], False, id="another copy waits"),
        pytest.param([], [], False, id="no longer needed"),
    ],
)
async def test_only_a_pass_that_delays_nothing_waits_for_a_silent_node(
    answering: list[str], copies: list[str], waits: bool
) -> None:
    data = types.Volume(id="v", home={"node_id": "n1"}, copies=[{"node_id": each} for each in copies])
    mirror = Mock(find=lambda *_: data, peers={id_: dispatcher.NodePeer(node_id=id_) for id_ in ("n2", "n3")})
    answers = AsyncMock(side_effect=lambda peer: peer.node_id in answering)
    sender = RoundSender(Mock(), Mock(), Mock(), lambda: mirror, Mock(), Mock(), answers, Mock(), Mock())
    assert (await sender._reason_to_abort(data, mirror.peers["n2"], ()) == "") == waits


@pytest.mark.parametrize(("size", "users", "is_unused"), [(100, [], True), (100, ["t1"], False), (2 << 20, [], False)])
async def test_only_a_small_idle_volume_moves_in_single_passes_and_no_container_gets_it_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int, users: list[str], is_unused: bool
) -> None:
    options: asyncio.Future[dict] = asyncio.Future()

    async def long_round(*arguments, **given) -> None:
        options.set_result(given)
        await asyncio.Event().wait()

    monkeypatch.setattr(rounds, "copy_round", long_round)
    data = volume(1, keeps_own=True, next_node_id="n1")
    del data.copies[:]
    primaries = await primary_of(data, tmp_path)
    store = primaries.store
    (store.path("data") / "rows").write_bytes(bytes(size))
    for user in users:
        store.record_use(user, "data", writes=True)
    running = asyncio.create_task(primaries.run())
    try:
        assert (await asyncio.wait_for(options, 10)).get("is_unused", False) == is_unused
        assert store._lock("data").locked() == is_unused
    finally:
        await cancel_and_wait(running)


async def test_the_volumes_of_a_node_are_known_without_reading_their_files(tmp_path: Path) -> None:
    data = volume(1, keeps_own=True)
    primaries = await primary_of(data, tmp_path)
    store = primaries.store
    assert not primaries.volumes_in_use_here() and not store.users("data")
    await put_chosen_files_into_use(store, data, "n2", primaries.clock)
    store.record_use("t1", "data", writes=True)
    assert primaries.volumes_in_use_here() == [data] and store.users("data") == ["t1"]
    with (
        patch.object(Path, "open", side_effect=AssertionError),
        patch.object(Path, "read_bytes", side_effect=AssertionError),
    ):
        assert primaries.volumes_in_use_here() == [data] and store.users("data") == ["t1"]
    store.record_uses_ended("t1")
    await store.remove("data")
    assert not primaries.volumes_in_use_here() and not store.users("data")


@pytest.mark.virtual_time
async def test_many_changes_of_many_volumes_share_their_passes() -> None:
    pace, now = ScanRateLimiter(rate=100), asyncio.get_running_loop().time
    began = now()
    for _ in range(10):
        await pace.pause(50)
    assert now() == began
    for _ in range(106):
        await pace.pause(50)
    assert now() - began == pytest.approx(50)

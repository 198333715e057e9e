"""What a node does with the files of a database's new version. The files are real, and the containers are not."""

from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import IO
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import ResourceExhausted
from swarm.basics.names import superseded_volume
from swarm.v1 import types_pb2 as types

from agent.session.mirror import Mirror
from agent.tasks import data
from agent.volumes import file_lists, upgrades
from agent.volumes.listing import SettledFiles
from tests.support.agents.fakes import make_revision, make_task, mirror_of
from tests.support.agents.readiness import CHECKED, Program
from tests.support.agents.tasks import RUNNING, SNAPSHOT, Agents, agents, contents, rows
from tests.support.waiting import until

__all__ = ["agents", "rows"]


pytestmark = pytest.mark.slow


def world(desired: types.TaskState.ValueType = RUNNING, **upgrade: bool) -> Mirror:
    task = make_task(desired=desired, attached=True)
    task.upgrade.CopyFrom(types.DataUpgrade(snapshot_at={"seconds": 1000}, takes_snapshot=True, restores=True))
    task.upgrade.MergeFrom(types.DataUpgrade(**upgrade))
    task.expected.ports.append(3306)
    mount = types.Mount(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    return mirror_of(make_revision(types.ContainerSpec(image="web", mounts=[mount])), task)


async def started(agents: Agents, **upgrade: bool) -> None:
    agents.current.apply(world(**upgrade))
    await until(lambda: agents.current.workers["t1"].status.container.pid, timeout=60)


async def outcome(agents: Agents, exit_code: int = 1) -> int:
    agents.host.runtime.end("t1", exit_code)
    await until(lambda: agents.host.sink.last("t1").state > RUNNING, timeout=60)
    return agents.host.sink.last("t1").data


async def test_the_snapshot_has_the_last_write_of_the_old_version_and_returns(agents: Agents, rows: Path) -> None:
    (await agents.start()).apply(world(types.TASK_STATE_READY))
    await until(lambda: agents.current.workers["t1"].status.state == types.TASK_STATE_READY, timeout=60)
    rows.write_text("last")
    await started(agents)
    rows.write_text("converted")
    assert await outcome(agents) == types.DATA_OUTCOME_RESTORED
    assert contents(rows) == ["last", "last", "converted"]
    (await agents.start()).apply(world())
    assert agents.current.workers["t1"].status.data == types.DATA_OUTCOME_RESTORED


async def test_the_copies_get_the_snapshot_before_the_old_version_may_start(agents: Agents, rows: Path) -> None:
    volumes, copied = agents.host.volumes, []

    async def catch_up(name: str) -> None:
        copied.append((name, rows.read_text(), agents.host.sink.last("t1").data))

    await agents.start()
    await started(agents)
    volumes.swarm = replace(volumes.swarm, catch_up=catch_up)
    rows.write_text("converted")
    assert await outcome(agents) == types.DATA_OUTCOME_RESTORED
    assert copied == [("data", "old", types.DATA_OUTCOME_UNSPECIFIED)]


async def test_a_port_that_was_open_for_a_moment_prevents_no_restore(agents: Agents, rows: Path) -> None:
    agents.host.listeners = lambda: [types.Listener(address="0.0.0.0", port=3306)]
    await agents.start()
    await started(agents)
    await agents.host.sink.until("t1", RUNNING)
    rows.write_text("converted")
    assert await outcome(agents) == types.DATA_OUTCOME_RESTORED


async def test_the_work_of_a_task_that_succeeds_stays(agents: Agents, rows: Path) -> None:
    await agents.start()
    await started(agents)
    rows.write_text("done")
    assert await outcome(agents, 0) == types.DATA_OUTCOME_CHANGED and rows.read_text() == "done"


async def test_a_lock_file_is_no_change_and_a_new_agent_still_takes_the_snapshot(agents: Agents, rows: Path) -> None:
    (await agents.start()).apply(world(types.TASK_STATE_READY))
    await until(lambda: agents.current.workers["t1"].status.state == types.TASK_STATE_READY, timeout=60)
    await agents.start()
    await started(agents)
    rows.with_name("lock").touch()
    rows.with_name("lock").unlink()
    assert await outcome(agents) == types.DATA_OUTCOME_UNCHANGED and contents(rows) == ["old", "old"]


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_after_a_power_cut_a_task_without_its_snapshot_has_not_run(
    agents: Agents, rows: Path, has_snapshot: bool
) -> None:
    (await agents.start()).apply(world(types.TASK_STATE_READY))
    await until(lambda: agents.current.workers["t1"].status.state == types.TASK_STATE_READY, timeout=60)
    await agents.kill()
    if has_snapshot:
        await agents.host.volumes.create(types.VolumeSpec(name=SNAPSHOT))
    (await agents.start()).apply(world(types.TASK_STATE_SHUTDOWN))
    stopped = await agents.host.sink.until("t1", types.TASK_STATE_SHUTDOWN)
    assert stopped.data == (types.DATA_OUTCOME_CHANGED if has_snapshot else types.DATA_OUTCOME_UNSPECIFIED)


@pytest.mark.parametrize("doubt", ["connection", "user", "other container", "new agent", "ready", "edited snapshot"])
async def test_the_files_stay_in_any_doubt(
    agents: Agents, rows: Path, doubt: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    volumes, tasks = agents.host.volumes, await agents.start()
    if doubt == "ready":
        agents.host.listeners = lambda: [types.Listener(address="0.0.0.0", port=3306)]
    await started(agents)
    rows.write_text("confirmed")
    match doubt:
        case "connection":
            monkeypatch.setattr(data, "has_sent_data", AsyncMock(return_value=True))
        case "user":
            await tasks.workers["t1"].files()
        case "other container":
            await volumes.provide("t2", types.VolumeSpec(name="data"), None)
            await volumes.release("t2")
        case "new agent":
            (await agents.start()).apply(world())
        case "ready":
            await agents.host.sink.until("t1", RUNNING)
            agents.host.clock.advance(data.MAX_AGE_FOR_COMPARISON + 1)
        case "edited snapshot":
            (volumes.path(SNAPSHOT) / "more").touch()
    assert await outcome(agents) == types.DATA_OUTCOME_CHANGED and contents(rows) == ["confirmed", "old"]


@pytest.mark.parametrize("step", ["keep_as_volume", "replace"])
async def test_an_interrupted_restore_loses_no_files(agents: Agents, rows: Path, step: str) -> None:
    await agents.start()
    await started(agents)
    rows.write_text("converted")
    original = getattr(agents.host.volumes, step)

    def interrupted(*arguments: object) -> None:
        original(*arguments)
        raise OSError("the power is gone")

    setattr(agents.host.volumes, step, interrupted)
    assert await outcome(agents) == types.DATA_OUTCOME_CHANGED
    assert contents(rows)[1] == "old" and "converted" in contents(rows)


async def test_without_room_the_old_task_never_stops(
    agents: Agents, rows: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise ResourceExhausted("full")

    monkeypatch.setattr(upgrades, "make_room", full)
    (await agents.start()).apply(world(types.TASK_STATE_READY))
    status = await agents.host.sink.until("t1", types.TASK_STATE_REJECTED)
    assert "no room for a snapshot of data" in status.error and not status.data
    assert "READY" not in agents.host.sink.states("t1")


@pytest.mark.parametrize(("file", "has_only_added"), [("photo", True), ("rows", False), ("rows-wal", False)])
async def test_an_undeclared_service_starts_without_room_and_its_node_tells_additions_from_changes(
    agents: Agents, rows: Path, monkeypatch: pytest.MonkeyPatch, file: str, has_only_added: bool
) -> None:
    monkeypatch.setattr(upgrades, "make_room", Mock(side_effect=ResourceExhausted("the disk is full")))
    agents.host.listeners = lambda: [types.Listener(address="0.0.0.0", port=3306)]
    await agents.start()
    await started(agents, is_undeclared=True)
    rows.with_name(file).write_text("new")
    assert await outcome(agents) == types.DATA_OUTCOME_CHANGED
    status = agents.host.sink.last("t1")
    assert status.has_only_added == has_only_added
    assert status.snapshot_problem == "no snapshot of data was taken: the disk is full"


async def test_a_volume_is_listed_once_before_the_start_and_once_after_the_exit(
    agents: Agents, rows: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_lists, "write_list", write_list := AsyncMock(wraps=file_lists.write_list))
    await agents.start()
    await started(agents, is_undeclared=True)
    assert await outcome(agents) == types.DATA_OUTCOME_UNCHANGED and agents.host.sink.last("t1").has_only_added
    assert [call.args[0] for call in write_list.call_args_list].count(rows.parent) == 2


async def test_a_fingerprint_is_the_one_that_earlier_releases_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def write_list(_source: Path, _settled: SettledFiles, listed: IO[bytes]) -> None:
        listed.write(b"1:5.0 d \0" + b"2:6.0 d deep\0" + b"3:7.0 7.0 deep/my rows\0")
        listed.flush()

    monkeypatch.setattr(file_lists, "write_list", write_list)
    stored = "f12c858610238453bdebc5d4a5fcbb1f728ad53b8ddf5e6e6d0784ea58146d79"
    assert await upgrades.fingerprint(tmp_path) == stored
    assert (await upgrades.fingerprint_and_data_files(tmp_path, "/data"))[0] == stored


@pytest.mark.parametrize("ending", ["change", "time", "new agent", "stop"])
async def test_a_running_task_has_only_added_files_until_its_node_cannot_vouch_for_that(
    agents: Agents, rows: Path, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    monkeypatch.setattr(data, "MIN_PAUSE", 0.01)
    agents.host.listeners = lambda: [types.Listener(address="0.0.0.0", port=3306)]
    await agents.start()
    await started(agents, is_undeclared=True)
    assert (await agents.host.sink.until("t1", RUNNING)).has_only_added
    match ending:
        case "change":
            rows.write_text("converted")
        case "time":
            monkeypatch.setattr(data, "ADDITIONS_WATCH", 0)
        case "new agent":
            (await agents.start()).apply(world(is_undeclared=True))
        case "stop":
            agents.current.apply(world(types.TASK_STATE_SHUTDOWN, is_undeclared=True))
    await until(lambda: not agents.host.sink.last("t1").has_only_added, timeout=60)


async def test_two_snapshots_stay_and_those_that_a_user_wrote_to(agents: Agents, rows: Path) -> None:
    for number in range(4):
        rows.write_text(str(number))
        name = superseded_volume("data", number)
        await upgrades.take_database_snapshots(agents.host.volumes, {"data": name}, nullcontext, agents.host.clock)
        if not number:
            (agents.host.volumes.path(name) / "rows").write_text("used")
    assert contents(rows) == ["3", "used", "2", "3"]


@pytest.mark.parametrize("has_timeout", [False, True])
@pytest.mark.parametrize("is_new_version", [False, True])
async def test_only_a_timeout_of_the_user_stops_a_database(
    tmp_path: Path, has_timeout: bool, is_new_version: bool
) -> None:
    settings = {"start_timeout": duration(60)} if has_timeout else {}
    async with Program(tmp_path, "0.0.0.0:3306", expected={"ports": [3306], "has_deadline": True}, **settings) as db:
        db.task.expected.has_no_timeout = not is_new_version  # the previous release sets only `upgrade`
        if is_new_version:
            db.task.upgrade.listens = True
        db.began += 300
        await db.start_agent()
        status = await db.status(lambda status: status.state >= RUNNING)
        assert (status.state == RUNNING) != has_timeout


@pytest.mark.parametrize(("least_timeout", "state"), [(0, types.TASK_STATE_FAILED), (120, RUNNING)])
async def test_an_undeclared_service_has_a_timeout_of_at_least_twice_its_last_start(
    tmp_path: Path, least_timeout: int, state: int
) -> None:
    expected = {"ports": [9000], "has_deadline": True, "least_timeout": least_timeout}
    async with Program(tmp_path, "0.0.0.0:9000", expected=expected) as program:
        program.task.upgrade.is_undeclared = True
        program.began += 45
        await program.start_agent()
        status = await program.status(lambda status: status.state >= RUNNING)
        assert status.state == state and (state != RUNNING or 70 <= status.start_seconds <= 73)


async def test_a_new_version_that_stays_unready_is_reported_and_keeps_running(tmp_path: Path) -> None:
    async with Program(tmp_path, expected={"has_deadline": True}, **CHECKED) as db:
        db.task.upgrade.listens, db.code = True, 1
        await db.start_agent()
        assert (await db.status(lambda status: status.error)).state == types.TASK_STATE_STARTING
        db.code = 0
        await db.status(lambda status: status.state == RUNNING)


async def test_a_single_file_has_a_fingerprint(tmp_path: Path) -> None:
    """A container may bind only the file of its database."""
    (file := tmp_path / "shop.sqlite").write_text("old")
    before = await upgrades.fingerprint(file)
    assert await upgrades.fingerprint(file) == before
    (tmp_path / "new").write_text("new")
    (tmp_path / "new").rename(file)
    assert await upgrades.fingerprint(file) != before

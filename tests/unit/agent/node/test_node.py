"""The node's own files, options, children, and when a manager may leave."""

import asyncio
import errno
import json
import os
import random
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.version import VERSION

from agent.containers.settings import HealthCheck
from agent.host import processes
from agent.node import children, description, manager_process
from agent.node.leaving import refusal
from agent.node.manager_process import ManagerProcess
from agent.node.membership import advertised_address, moved
from agent.node.options import Options, parse
from agent.node.record import NodeFile, NodeRecord
from agent.tasks.events import Report
from agent.tasks.records import TaskRecord, TaskRecords, next_status
from tests.support.agents.manager_program import LOCKED_MANAGER
from tests.support.waiting import until

RECORD = NodeRecord("n1", "c1", "10.0.0.1", managers=("10.0.0.1:2378",))


# ------------------------------------------------------------------------------------------------------------ options


def test_options_have_the_documented_defaults() -> None:
    options = parse([])
    assert (options.docker_socket, options.docker_address) == (Path("/var/run/docker.sock"), "")
    assert parse(["--docker-socket", "off"]).docker_socket is None
    assert str(options.state), str(options.run) == ("/var/lib/swarm", "/run/swarm")
    assert options.metrics == "127.0.0.1:9324"
    assert options.hostname


def test_a_metrics_token_opens_the_metrics_to_other_hosts() -> None:
    assert parse(["--metrics-token", "/token", "--ipv6-ports", "on"]).metrics == "[::]:9324"
    options = parse(["--metrics-token", "/token", "--ipv6-ports", "off"])
    assert (options.metrics, options.manager_metrics) == ("0.0.0.0:9324", "0.0.0.0:9323")
    assert parse(["--metrics-token", "/token", "--metrics", "off"]).metrics == ""


def test_options_of_a_lab_host() -> None:
    options = parse(
        ["--state-dir", "/s", "--run-dir", "/r", "--hostname", "m1", "--metrics", "off", "--labels", "zone=a,disk=ssd"]
    )
    assert (options.node_socket, options.metrics, options.hostname) == (Path("/r/swarmd.sock"), "", "m1")
    assert options.labels == {"zone": "a", "disk": "ssd"}


@pytest.mark.parametrize(
    "words", [["--metrics", "9324"], ["--metrics", "0.0.0.0:9324"], ["--labels", "zone"], ["--log-level", "loud"]]
)
def test_options_that_make_no_sense_end_with_usage(words: list[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        parse(words)
    assert ended.value.code == 2


# ------------------------------------------------------------------------------------------------------------- files


def test_the_node_file_gives_back_what_was_written(tmp_path: Path) -> None:
    file = NodeFile(tmp_path)
    assert file.load() is None
    file.write(RECORD)
    assert file.load() == RECORD
    file.path.unlink()
    assert file.load() is None


def test_the_node_files_of_older_releases_are_read(tmp_path: Path) -> None:
    value = {"schema": 1, "node_id": "n", "cluster_id": "c", "address": "10.0.0.1", "managers": ["a:1", "b:1"]}
    (tmp_path / "node.json").write_text(json.dumps(value))
    read = NodeFile(tmp_path).load()
    assert read is not None
    assert (read.managers, read.manager_ids) == (("a:1", "b:1"), ())
    for ids in ({"manager_ids": ["a", "b"]}, {"managers": {"a:1": "a", "b:1": "b"}}):
        (tmp_path / "node.json").write_text(json.dumps(value | ids))
        read = NodeFile(tmp_path).load()
        assert read is not None
        assert (read.managers, read.manager_ids) == (("a:1", "b:1"), ("a", "b"))


def test_a_damaged_node_file_is_refused_with_its_name(tmp_path: Path) -> None:
    (tmp_path / "node.json").write_text('{"schema": 99}')
    with pytest.raises(FailedPrecondition, match=r"node\.json"):
        NodeFile(tmp_path).load()


def test_a_node_does_not_forget_its_managers() -> None:
    assert RECORD.with_settings(dispatcher.SessionSettings()) == RECORD
    managers = [dispatcher.ManagerEndpoint(node_id=name, address=f"{name}:1") for name in "ab"]
    named = RECORD.with_settings(dispatcher.SessionSettings(managers=managers))
    assert (named.managers, named.manager_ids) == (("a:1", "b:1"), ("a", "b"))


def test_a_task_record_gives_back_what_was_written(tmp_path: Path) -> None:
    records = TaskRecords(tmp_path / "tasks")
    status = next_status(types.TaskStatus(), Report(types.TASK_STATE_RUNNING, "running", pid=7), 1000.5, "t1")
    record = TaskRecord("t1", status, 3, HealthCheck(("check", "it"), retries=5))
    records.write(record)
    records.write(replace(record, stop_signal=9))
    assert records.load() == {"t1": replace(record, stop_signal=9)}
    records.remove("t1")
    assert records.load() == {}


def test_an_old_task_record_gets_the_cause_that_its_sentence_names(tmp_path: Path) -> None:
    records = TaskRecords(tmp_path)
    records.write(TaskRecord("t1", types.TaskStatus(state=types.TASK_STATE_RUNNING, message="not ready: no answer")))
    stored = json.loads((tmp_path / "t1").read_text())
    del stored["cause"]
    (tmp_path / "t1").write_text(json.dumps(stored))
    assert records.load()["t1"].status.cause == types.TASK_CAUSE_NOT_READY


def test_a_record_is_not_left_out_for_lack_of_descriptors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """swarmd was started on a host that was short of memory for a moment: it took tasks that ran for new ones, ended their
    containers, and started them once more."""
    records = TaskRecords(tmp_path)
    status = next_status(types.TaskStatus(), Report(types.TASK_STATE_RUNNING, "running", pid=7), 1000.5, "t1")
    records.write(TaskRecord("t1", status))

    def refused(_: Path) -> bytes:
        raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))

    with monkeypatch.context() as short, pytest.raises(OSError, match="memory"):
        short.setattr(Path, "read_bytes", refused)
        records.load()
    assert list(records.load()) == ["t1"]


def test_a_shorter_record_after_a_longer_one_is_read_alone(tmp_path: Path) -> None:
    records = TaskRecords(tmp_path)
    for message in ("a long message" * 20, "short"):
        status = next_status(types.TaskStatus(), Report(types.TASK_STATE_PREPARING, message), 1.0, "t1")
        records.write(TaskRecord("t1", status))
    with (tmp_path / "t1").open("a") as stream:  # killed before it could cut the rest off
        stream.write('sage"}')
    assert records.load()["t1"].status.message == "short"


def test_a_half_written_record_is_cleared_away(tmp_path: Path) -> None:
    records = TaskRecords(tmp_path)
    (tmp_path / ".t1.new").write_text("{")
    assert records.load() == {}
    assert list(tmp_path.iterdir()) == []


def test_a_status_keeps_what_a_report_does_not_mention() -> None:
    status = next_status(types.TaskStatus(), Report(types.TASK_STATE_READY, image_digest="sha256:d"), 1.0, "t1")
    status = next_status(status, Report(types.TASK_STATE_RUNNING, pid=7), 2.0, "t1")
    status = next_status(status, Report(types.TASK_STATE_RUNNING, health=types.HEALTH_STATE_HEALTHY), 3.0, "t1")
    assert status.running_since.seconds == 2
    assert (status.container.image_digest, status.container.pid) == ("sha256:d", 7)
    status = next_status(status, Report(types.TASK_STATE_FAILED, error="exit code 3", exit_code=3), 4.0, "t1")
    assert (status.container.pid, status.container.exit_code, status.error) == (0, 3, "exit code 3")


# ---------------------------------------------------------------------------------------------------------- addresses


@pytest.mark.parametrize("address", ["0.0.0.0", "nonsense.example", "224.0.0.1"])
def test_an_address_that_others_cannot_reach_is_refused(address: str) -> None:
    with pytest.raises(InvalidArgument):
        description.advertised(address)


def test_an_interface_stands_for_its_address() -> None:
    assert description.advertised("lo") == "127.0.0.1"


def test_a_host_that_joins_advertises_the_address_from_which_it_reaches_the_managers() -> None:
    for manager in ("127.0.0.9", "127.0.0.9:2377", "localhost"):
        assert description.towards(manager) == "127.0.0.1"
    assert description.towards("no-such-host.invalid") == ""


def test_an_address_of_another_host_is_refused() -> None:
    description.check_own("127.0.0.1")
    with pytest.raises(InvalidArgument, match="not an address of this host"):
        description.check_own("192.0.2.1")


def test_a_node_listens_at_its_own_addresses_only() -> None:
    for own in ("", "0.0.0.0", "127.0.0.1"):
        description.check_listening(own)
    with pytest.raises(InvalidArgument, match=r"192.0.2.1, is not an address of this host .*--listen-addr"):
        description.check_listening("192.0.2.1")
    for no_address in ("lo", "127.0.0.1:2377"):
        with pytest.raises(InvalidArgument, match="is not an IP address"):
            description.check_listening(no_address)


def test_addresses_with_ports() -> None:
    assert description.split_advertised("10.0.0.1:2377") == ("10.0.0.1", 2377)
    assert description.split_advertised("fe80::1") == ("fe80::1", None)
    with pytest.raises(InvalidArgument):
        description.split_advertised("10.0.0.1:http")


def test_another_port_than_that_of_managers_is_not_advertised() -> None:
    """`swarm join --advertise-addr 10.0.0.1:9999` took the port and did nothing with it: the next manager could not be joined
    there."""
    for text in ("127.0.0.1", "127.0.0.1:2377"):
        assert advertised_address(text) == "127.0.0.1"
    with pytest.raises(InvalidArgument, match="port 2377"):
        advertised_address("127.0.0.1:9999")


def test_a_node_describes_its_host() -> None:
    found = description.describe("h1", "10.0.0.1", 7946, {"zone": "a"})
    assert found.resources.nano_cpus >= 10**9 and found.resources.memory_bytes > 1 << 20
    assert (found.os, found.hostname, found.engine_labels["zone"]) == ("linux", "h1", "a")


# ----------------------------------------------------------------------------------------------------------- leaving


@pytest.mark.parametrize(
    ("managers", "others", "refused"),
    [(1, 0, True), (2, 1, False), (2, 0, True), (3, 2, False), (3, 1, True), (5, 3, False), (5, 2, True)],
)
def test_a_manager_may_leave_if_the_others_can_continue(managers: int, others: int, refused: bool) -> None:
    assert bool(refusal(managers, others)) is refused


def test_a_refusal_says_the_numbers() -> None:
    assert "one of 3 managers, of the other 2 only 1 can be reached, and 2 of them are needed" in refusal(3, 1)


# ----------------------------------------------------------------------------------------------------------- children


def test_a_state_directory_is_its_owners_alone_also_where_it_was_open(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    with children.lock_state(tmp_path):
        assert tmp_path.stat().st_mode & 0o777 == 0o700


def test_a_state_directory_has_one_daemon(tmp_path: Path) -> None:
    with children.lock_state(tmp_path), pytest.raises(FailedPrecondition, match=f"process {os.getpid()}"):
        children.lock_state(tmp_path)
    children.lock_state(tmp_path).close()


def test_only_zombies_without_a_waiter_are_reaped() -> None:
    with subprocess.Popen(["true"]) as child:
        reaper = children.OrphanReaper()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert child.pid not in reaper.sweep(0.0)
        assert child.pid not in reaper.sweep(children.REAP_DELAY - 1)
        assert child.pid in reaper.sweep(children.REAP_DELAY + 1)
        assert not Path(f"/proc/{child.pid}").exists()
        child.returncode = 0


# ------------------------------------------------------------------------------------------------------ manager process


class Managed:
    def __init__(self, tmp_path: Path, script: str) -> None:
        self.options = Options(state=tmp_path / "state", run=tmp_path / "run")
        self.options.run.mkdir()
        program = (sys.executable, "-c", script, str(self.options.run / manager_process.PID_FILE))
        self.make = lambda *words: ManagerProcess(self.options, lambda: words, random.Random(1), program=program)


async def test_the_manager_is_watched_restarted_adopted_and_stopped(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    managed = Managed(tmp_path, LOCKED_MANAGER)
    first = managed.make()
    running = asyncio.create_task(first.run())
    async with asyncio.timeout(30):
        await first.ready.wait()
        before = first.pid
        os.kill(before, 9)
        await until(lambda: first.pid not in (0, before) and first.ready.is_set())
    assert "killed by SIGKILL" in caplog.text
    survivor = first.pid
    running.cancel()  # the daemon ends
    await asyncio.gather(running, return_exceptions=True)
    assert not processes.is_zombie(survivor)
    second = managed.make()
    running = asyncio.create_task(second.run())
    async with asyncio.timeout(30):
        await second.ready.wait()
        assert second.pid == survivor
        await second.stop()
        await running
    assert processes.is_zombie(survivor)


async def test_a_new_daemon_restarts_a_manager_with_other_options(tmp_path: Path) -> None:
    managed, pids = Managed(tmp_path, LOCKED_MANAGER), []
    try:
        for words in ("--join a", "--join a,b", "--metrics-token /a", "--metrics-token /b", ""):
            manager = managed.make("--metrics", "", *words.split())
            running = asyncio.create_task(manager.run())
            await until(manager.ready.is_set)
            pids.append(manager.pid)
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
    finally:
        await managed.make().stop()
    assert pids[0] == pids[1] and len(set(pids)) == 4


async def test_a_manager_that_cannot_start_says_why(tmp_path: Path) -> None:
    managed = Managed(tmp_path, "import sys; sys.exit('error: the port 2378 is taken')")
    manager = managed.make()
    running = asyncio.create_task(manager.run())
    await until(lambda: manager.restarts)
    assert "the port 2378 is taken" in manager.problem
    await manager.stop()
    await running


def test_a_node_that_moves_keeps_its_identity_and_knows_itself_at_the_new_address() -> None:
    record = replace(RECORD, listen_address="10.0.0.1", managers=("10.0.0.1:2378", "10.0.0.2:2378"))
    after = moved(record, "10.0.0.9")
    assert (after.node_id, after.cluster_id) == (record.node_id, record.cluster_id)
    assert (after.address, after.listen_address) == ("10.0.0.9", "10.0.0.9")
    assert after.managers == ("10.0.0.9:2378", "10.0.0.2:2378")
    assert moved(RECORD, "10.0.0.9").listen_address == RECORD.listen_address


def test_swarmd_says_its_version(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        parse(["--version"])
    assert ended.value.code == 0
    assert capsys.readouterr().out == f"swarmd version {VERSION}\n"

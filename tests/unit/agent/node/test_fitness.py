"""Which disks count as broken, and what a node still does while its disk hangs."""

import asyncio
import errno
import itertools
import os
import threading
from contextlib import closing
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.dispatcher_pb2 import NodePeer
from swarm.v1.types_pb2 import HostFault

from agent.node.fitness import disks, tunnels, watch
from agent.node.paths import neighbours_of
from agent.session.mirror_file import MirrorFile
from tests.support.agents.fakes import assignments, make_revision, make_task
from tests.support.agents.nodes import Node, SlowDisk
from tests.support.waiting import eventually, until


@pytest.mark.parametrize(
    ("counts", "rounds"),
    [
        (itertools.repeat(7), disks.HUNG_ROUNDS),
        (itertools.repeat(None), disks.UNCOUNTED_HUNG_ROUNDS),
        ((number // 10 for number in itertools.count()), None),
    ],
)
def test_a_disk_hangs_only_if_it_completes_no_write_at_all(counts, rounds, tmp_path, monkeypatch) -> None:
    thawed = threading.Event()
    monkeypatch.setattr(os, "fdatasync", lambda _: thawed.wait())
    with closing(disks.DiskProbe(tmp_path, lambda _: next(counts))) as probe:
        assert not any(probe.round() for _ in range(disks.PROBE_ROUNDS))
        assert next((number for number in range(1, 1000) if probe.round()), None) == rounds
        thawed.set()
        eventually(lambda: not probe.is_writing)
        assert probe.round() is None and not list(tmp_path.iterdir())


@pytest.mark.parametrize("number", [errno.EROFS, errno.EIO, errno.ENOSPC, errno.EMFILE])
def test_a_shortage_is_no_fault_of_the_disk(number, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(os, "fdatasync", sync := Mock(side_effect=OSError(number, os.strerror(number))))
    with closing(disks.DiskProbe(tmp_path)) as probe:
        assert not any(probe.round() for _ in range(disks.PROBE_ROUNDS - 1))
        probe.round()
        eventually(lambda: not probe.is_writing)
        fault = HostFault(kind=HostFault.KIND_DISK_FAILS, detail=f"{tmp_path}: {os.strerror(number)}")
        assert probe.round() == (fault if number in (errno.EROFS, errno.EIO) else None)
        sync.side_effect = None
        eventually(lambda: probe.round() is None)


def probed(probe: disks.DiskProbe, times: int) -> None:
    for _ in range(times * disks.PROBE_ROUNDS):
        assert probe.round() is None
        eventually(lambda: not probe.is_writing, period=0.001)


@pytest.mark.parametrize(("counters", "writes"), [(["0"] * 17, 2), (["1"] * 17, 8), ([], 8)])
def test_most_probes_of_an_idle_disk_write_nothing(counters, writes, tmp_path, monkeypatch) -> None:
    """A disk with requests in flight, or without counters, gets a write each time."""
    monkeypatch.setattr(disks, "WRITE_PROBES", 4)
    monkeypatch.setattr(disks, "_counters", lambda _: counters)
    monkeypatch.setattr(os, "fdatasync", sync := Mock())
    with closing(disks.DiskProbe(tmp_path)) as probe:
        probed(probe, 8)
    assert sync.call_count == writes


@pytest.mark.parametrize("call", ["pwrite", "pread"])
def test_an_idle_disk_that_hangs_is_found_as_soon_as_a_busy_one(call, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(disks, "_counters", lambda _: ["0"] * 17)
    thawed = threading.Event()
    with closing(disks.DiskProbe(tmp_path, lambda _: 7)) as probe:
        probed(probe, 1)
        monkeypatch.setattr(os, call, lambda *_: thawed.wait())
        for _ in range(disks.PROBE_ROUNDS):
            probe.round()
        with pytest.raises(AssertionError):
            eventually(lambda: not probe.is_writing, timeout=0.05)
        assert [probe.round() for _ in range(disks.HUNG_ROUNDS)][-1] == disks.hang_at(tmp_path)
        thawed.set()


async def test_a_hung_disk_holds_back_the_tasks_but_not_the_session(tmp_path, monkeypatch) -> None:
    node = Node(tmp_path)
    member, _ = await node.running()
    disk = SlowDisk(MirrorFile.write)
    monkeypatch.setattr(MirrorFile, "write", lambda file, entry: disk(file, entry))  # noqa: PLW0108 – a method
    receiving = asyncio.create_task(member.assignments(assignments(1, make_revision(), complete=True)))
    await disk.busy.wait()
    member.assigned.set_disk_hung(True)
    await receiving
    await member.assignments(assignments(2, make_task("t1")))
    await until(lambda: member.assigned.networks.applied_index == 2)
    disk.resume.set()
    assert member.assigned.set_disk_hung(False)
    await member.assignments(assignments(3, make_task("t2")))
    assert (len(member.tasks), len(disk.calls)) == (0, 1), "the file would lack the second set"
    await member.assignments(assignments(4, make_revision(), make_task("t1"), complete=True))
    await until(lambda: member.tasks.count_by_state()["running"] == 1)
    await node.close()


@pytest.mark.parametrize(("place", "holds_back"), [("", True), ("volumes", False)])
async def test_only_the_disk_with_the_assignments_holds_them_back(place, holds_back, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(watch, "INTERVAL", 0.001)
    monkeypatch.setattr(disks.DiskProbe, "round", lambda _: disks.hang_at(tmp_path / place))
    fitness = watch.FitnessWatch("n1", Mock(), assigned := Mock(), AsyncMock())
    running = asyncio.create_task(fitness.run(tmp_path, str))
    await until(lambda: fitness.fault)
    assigned.set_disk_hung.assert_called_once_with(holds_back)
    await cancel_and_wait(running)


async def test_the_verdict_lapses_without_managers(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(watch, "INTERVAL", 0.001)
    session, proxy = Mock(connected_to="m1"), AsyncMock()
    fitness = watch.FitnessWatch("n1", session, Mock(), proxy)
    fitness.take_verdict(is_unfit=True)
    running = asyncio.create_task(fitness.run(tmp_path, str))
    await until(lambda: proxy.set_unfit.await_count > watch.LONELY_ROUNDS)
    proxy.set_unfit.assert_awaited_with(True)
    session.connected_to = ""
    await until(lambda: proxy.set_unfit.await_args.args == (False,))
    await cancel_and_wait(running)


def test_rounds_whose_answers_may_be_lost_are_no_silence() -> None:
    probe = tunnels.TunnelProbe(lambda: {b"a": "a", b"b": "b"})
    probe.round({b"a"})
    assert not any(probe.round(None if number % 3 else ()) for number in range(100))
    assert [probe.round(()) for _ in range(tunnels.SILENT_ROUNDS)][-1].kind == HostFault.KIND_TUNNELS


@pytest.mark.parametrize("moves_in_silence", [True, False])
def test_silence_counts_anew_when_a_tunnel_gets_another_address(moves_in_silence: bool) -> None:
    ends = ["10.0.0.1"]
    probe = tunnels.TunnelProbe(lambda: {b"a": "a", b"b": "b"}, ends.copy)
    probe.round({b"a"})
    if moves_in_silence:
        assert [probe.round(()) for _ in range(tunnels.SILENT_ROUNDS)][-1]
    ends[0] = "10.0.0.2"
    verdicts = [probe.round(()) for _ in range(tunnels.SILENT_ROUNDS)]
    assert any(verdicts) != moves_in_silence
    assert [probe.round(()) for _ in range(tunnels.START_ROUNDS + 1)][-1]


def test_a_node_knows_which_nodes_probe_it() -> None:
    peers = [NodePeer(node_id=f"n{number:02}") for number in range(30)]
    for each in peers:
        askers = {other.node_id for other in peers if each in neighbours_of(other.node_id, peers)}
        assert {other.node_id for other in neighbours_of(each.node_id, peers, reverse=True)} == askers

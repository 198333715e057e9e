"""Each loop of the data plane fails once, and then continues its work."""

import asyncio
import os
import signal
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from agent.host import processes
from agent.host.processes import read_pid
from agent.network.dns.protocol import PID
from agent.network.flows import FlowCleaner
from agent.network.plane import LinuxDataPlane
from tests.support.supervision import FaultySupervisor
from tests.support.waiting import TIMEOUT, until


@pytest.mark.slow
@pytest.mark.root
async def test_the_restarted_loop_replaces_a_dead_resolver(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # These would change this machine's network.
    monkeypatch.setattr("agent.network.plane.Forwarding.enable", Mock())
    monkeypatch.setattr("agent.network.plane.devices.unfilter_our_bridges", Mock())
    monkeypatch.setattr("agent.network.plane.verification.remove_copies", Mock())
    supervisor = FaultySupervisor("swarmd")
    plane = LinuxDataPlane(tmp_path, tmp_path, resolv_conf_path=Path(os.devnull), supervisor=supervisor)
    await plane.start()
    try:
        first = await until(lambda: read_pid(tmp_path / PID))
        await supervisor.fail("resolver")
        assert read_pid(tmp_path / PID) == first
        os.kill(first, signal.SIGKILL)
        await until(lambda: (read_pid(tmp_path / PID) or first) != first)
    finally:
        await plane.stop()
        await processes.stop(processes.adopt(read_pid(tmp_path / PID), tmp_path), TIMEOUT)
    supervisor.assert_failed_all_of("agent/network/plane.py")


async def test_a_clean_up_of_flows_that_fails_unexpectedly_is_repeated() -> None:
    supervisor, may_search = FaultySupervisor("swarmd"), asyncio.Event()

    async def search(*_) -> set:
        await may_search.wait()
        return set()

    threads = Mock(run=AsyncMock(side_effect=search))
    cleaner = FlowCleaner(
        threads, Mock(wirings=dict, attached={}, inside=AsyncMock(return_value={})), supervisor, AsyncMock()
    )
    cleaner.withdraw_from_ports([("10.0.0.2", "udp")], ())
    await until(lambda: threads.run.called)
    await supervisor.fail("clean-up of flows")
    assert cleaner.is_pending("10.0.0.2")
    may_search.set()
    await cleaner.released(["10.0.0.2"])
    assert threads.run.await_count == 2
    await cleaner.stop()
    supervisor.assert_failed_all_of("agent/network/flows.py")

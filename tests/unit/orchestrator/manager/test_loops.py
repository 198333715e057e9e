"""Each background loop of a real manager fails once."""

import asyncio
import random
from collections.abc import Callable
from itertools import dropwhile

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.channels import open_local
from swarm.v1.control_pb2 import CreateNetworkRequest
from swarm.v1.overview_pb2 import GetStatusRequest
from swarm.v1.overview_pb2_grpc import OverviewStub
from swarm.v1.types_pb2 import NetworkSpec

from agent.node.manager_process import ManagerProcess
from agent.node.options import Options
from orchestrator.core.store import collector
from orchestrator.manager.autolock import wait_until_unlocked
from orchestrator.manager.options import parse
from orchestrator.manager.process import Manager
from tests.support.managers.processes import Host
from tests.support.ports import free_port
from tests.support.supervision import FaultySupervisor
from tests.support.waiting import TIMEOUT, until


@pytest.mark.slow
async def test_each_loop_restarts_alone_and_is_reported(
    hosts: Callable[[str], Host], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(collector, "exempt_store_from_gc", lambda: None)  # it would outlast the test
    brief = {"bootstrap", "leader event", "feature level", "stored times", "first reports", "old managers"}
    host, supervisor = hosts("m1"), FaultySupervisor("manager", brief)
    host.init()
    host.run.mkdir(parents=True, exist_ok=True)
    ports = f"--enrolment-port={host.enrolment}", f"--metrics=127.0.0.1:{free_port()}"
    options = parse(["run", *host.common, "--listen=127.0.0.1", *ports])
    keys, _ = await wait_until_unlocked(options.paths, None, lambda _: None)
    manager = Manager(options, keys, supervisor)
    seen_by_agent = ManagerProcess(Options(state=host.state, run=host.run), list, random.Random(1), program=())
    running = asyncio.create_task(manager.run())
    try:
        await until(lambda: supervisor.returned >= brief)
        names = set(supervisor.running)
        for name in sorted(names - {"leadership"}):
            await supervisor.fail(name)
        of_leader = dropwhile(lambda name: name != "bootstrap", supervisor.starts)
        await supervisor.fail("leadership", inner=set(of_leader))
        await until(lambda: supervisor.running.keys() == names)

        async with open_local(options.paths.control_socket) as channel:
            status = await OverviewStub(channel).GetStatus(GetStatusRequest(), timeout=TIMEOUT)
        (found,) = (each for each in status.findings if each.kind == "manager-loop-failed")
        assert (found.name, found.note) == ("m1", False) and "Input/output error" in found.problem
        assert [each.kind for each in seen_by_agent.failed_loops()] == [found.kind]
        async with host.control() as stub:
            await stub.CreateNetwork(CreateNetworkRequest(spec=NetworkSpec(name="later")), timeout=TIMEOUT)
        await until(lambda: manager.store.snapshot().networks.by_name("later").subnet)
    finally:
        await cancel_and_wait(running, grace_period=TIMEOUT)
    assert not seen_by_agent.failed_loops()
    supervisor.assert_failed_all_of("orchestrator/core/dispatcher/dispatcher.py")
    supervisor.assert_failed_all_of("orchestrator/manager/leadership.py")
    supervisor.assert_failed_all_of("orchestrator/manager/process.py")

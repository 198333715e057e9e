"""Each background loop of a container fails once, and then continues its work."""

import asyncio
import socket
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import NotFound, ResourceExhausted
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.plugins_pb2 import Plugin
from swarm.v1.types_pb2 import HEALTH_STATE_UNHEALTHY

from agent.logs.rotation import Rotation
from agent.plugins.keeper import PluginKeeper
from agent.runtime.oci import OciRuntime
from agent.standalone.records import Records
from tests.support.agents.monitors import bundle, monitor
from tests.support.agents.nodes import briefly
from tests.support.agents.standalone import Host, host, request
from tests.support.agents.syslog import received, server, started, write
from tests.support.supervision import FaultySupervisor
from tests.support.waiting import until

__all__ = ["bundle", "host", "monitor", "server"]


@pytest.fixture
def supervisor(host: Host, monkeypatch: pytest.MonkeyPatch) -> FaultySupervisor:
    faulty = FaultySupervisor("swarmd")
    backends = replace(host.backends(), loops=faulty, sleep=briefly)
    monkeypatch.setattr(host, "backends", lambda: backends)
    return faulty


async def test_each_loop_of_a_standalone_container_restarts_alone(
    host: Host, supervisor: FaultySupervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent = await host.agent()
    await agent.create(request("web", task={"container": {"health": {"test": ["CMD", "check"]}}}))
    controller = agent.find("web")
    await controller.start()
    await supervisor.fail("container web")
    await supervisor.fail("health check of container web")
    host.runtime.probe_results = [1] * 100_000
    await until(lambda: controller.record.health.state == HEALTH_STATE_UNHEALTHY)

    with monkeypatch.context() as full:
        full.setattr(Records, "write", Mock(side_effect=ResourceExhausted("the disk is full")))
        host.runtime.end(controller.id, 3)
        await until(lambda: not controller.container.is_running)
        await supervisor.fail("record of container web")
    await until(lambda: Records(host.directories).load()[0].exit_code == 3)
    supervisor.assert_failed_all_of("agent/standalone/controller.py")


async def test_a_restarted_log_driver_sends_no_line_twice(
    host: Host, supervisor: FaultySupervisor, server: socket.socket
) -> None:
    controller = await started(await host.agent(), server)
    write(controller, "before")
    assert await received(server) == "before"
    await supervisor.fail("log driver of container web")
    write(controller, "after")
    await controller.stop()
    assert await received(server) == "after"
    supervisor.assert_failed_all_of("agent/containers/container.py")


@pytest.mark.usefixtures("monitor")
async def test_the_log_rotation_restarts_alone(tmp_path: Path, bundle: Path) -> None:
    supervisor, log = FaultySupervisor("swarmd"), tmp_path / "log"
    log.touch()
    (bundle / "ctl").touch()
    Rotation(log, limit=200, files=2).save(bundle / "rotation.json")
    runtime = OciRuntime(tmp_path / "state", tmp_path / "run", "/swarm-of-a-test", supervisor=supervisor)
    waiting = asyncio.create_task(runtime.wait("t1"))
    try:
        await supervisor.fail("log rotation of t1")
        log.write_text("line\n" * 30)
        await until((bundle / "ctl").read_text)  # the request for a new file
        assert not waiting.done()
    finally:
        await cancel_and_wait(waiting)
    supervisor.assert_failed_all_of("agent/runtime/oci.py")


async def test_the_loop_of_a_plugin_restarts_alone(
    host: Host, supervisor: FaultySupervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    pull = Mock(side_effect=lambda *_: asyncio.Event().wait())
    monkeypatch.setattr(host.images, "image_of", Mock(side_effect=NotFound("no image")), raising=False)
    monkeypatch.setattr(host.images, "pull_plugin", pull, raising=False)
    keeper = PluginKeeper(host.backends())
    keeper.use(Plugin(spec={"name": name, "enabled": True}) for name in ("disks:1", "buckets:1"))
    running = asyncio.create_task(keeper.run())
    try:
        await until(lambda: pull.call_count == 2)
        await supervisor.fail(min(supervisor.running))
        await until(lambda: pull.call_count == 3)
    finally:
        await cancel_and_wait(running)
    supervisor.assert_failed_all_of("agent/plugins/keeper.py")

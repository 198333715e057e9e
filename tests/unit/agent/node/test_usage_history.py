"""What a node remembers of its services."""

import asyncio
from pathlib import Path

import pytest
from swarm.basics.errors import NotFound
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.monitoring.usage import KEPT, WHOLE_HOST
from swarm.v1.inside_pb2 import HostUsage
from swarm.v1.traffic_pb2 import Responses

from agent.node.usage_history import HOUR, UsageRecorder
from agent.runtime.interface import ContainerStats


class Host:
    """Each task uses half a CPU. The clock starts at second 10."""

    def __init__(self) -> None:
        self._zero = asyncio.get_running_loop().time() - 10
        self.started = {"adopted": -1e6}
        self.responses: dict[str, Responses] = {}

    def wall(self) -> float:
        return asyncio.get_running_loop().time() - self._zero

    monotonic = wall

    def running(self) -> dict[str, str]:
        return dict.fromkeys((*self.started, "exited"), "web")

    async def stats(self, task_id: str) -> ContainerStats:
        if task_id not in self.started:
            raise NotFound("no such container")
        return ContainerStats((self.wall() - self.started[task_id]) / 2, 1000, 1)

    def usage(self) -> HostUsage:
        return HostUsage(cpu_seconds=1e6 + 2 * self.wall(), memory_bytes=5000)

    def proxies(self) -> int:
        return 3 if self.wall() < 150 else 0

    async def take_responses(self) -> dict[str, Responses]:
        taken, self.responses = self.responses, {}
        return taken


@pytest.mark.virtual_time
async def test_each_minute_has_its_own_usage_and_old_minutes_are_dropped(tmp_path: Path) -> None:
    host = Host()
    recorder = UsageRecorder(host.running, host.stats, host, host.usage, host, file=tmp_path / "usage")
    running = asyncio.create_task(recorder.run())
    await asyncio.sleep(150)
    host.started["new"], host.responses["web"] = host.wall(), Responses(classes={5: 7})
    await asyncio.sleep(90)
    assert {(each.cpu_seconds, each.memory_bytes) for each in recorder.history(WHOLE_HOST, 0).points} == {(120, 5000)}
    points = recorder.history("web", 0).points
    found = [(each.at, round(each.cpu_seconds), each.memory_bytes, each.responses.classes[5]) for each in points]
    assert found == [(60, 30, 1000, 0), (120, 40, 2000, 7), (180, 60, 2000, 0)]
    assert [each.at for each in recorder.history("web", 60).points] == [180]
    assert not recorder.history("other", 0).points
    assert recorder.history("other", 0).proxies == {60: 3, 120: 3, 180: 0}

    await asyncio.sleep(8 * HOUR)
    assert len(recorder.history("web", 1e9).points) == KEPT
    await cancel_and_wait(running)


@pytest.mark.virtual_time
async def test_the_history_survives_a_crash_but_a_damaged_one_is_dropped(tmp_path: Path) -> None:
    host, file = Host(), tmp_path / "usage"
    unrecorded: list[int] = []

    async def run_for(seconds: float) -> list[int]:
        recorder = UsageRecorder(host.running, host.stats, host, host.usage, host, file=file)
        running = asyncio.create_task(recorder.run())
        await asyncio.sleep(seconds)
        before = file.read_bytes()
        await cancel_and_wait(running)
        file.write_bytes(before)  # as if it had been killed
        unrecorded[:] = [at for at in recorder.history("other", 0).unrecorded if at >= 0]
        return [each.at for each in recorder.history("web", 0).points]

    assert await run_for(180) == [60, 120]
    assert await run_for(180) == [60, 120, 240, 300]
    assert unrecorded == [0, 180]
    file.write_bytes(file.read_bytes()[:-1])
    assert await run_for(120) == [420]

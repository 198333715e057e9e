"""Agents that run tasks on a fake host, and a volume for those tasks."""

from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from swarm.basics.names import superseded_volume
from swarm.v1 import types_pb2 as types

from agent.tasks import data
from agent.tasks.supervisor import TaskSupervisor
from agent.volumes.listing import SettledFiles
from agent.volumes.replication import capture
from tests.support.agents.fakes import FakeHost

RUNNING, SHUTDOWN = types.TASK_STATE_RUNNING, types.TASK_STATE_SHUTDOWN
SNAPSHOT = superseded_volume("data", 1000)


class Agents:
    """Starts agent processes on one host, one after the other."""

    def __init__(self, host: FakeHost) -> None:
        self.host = host
        self.current: TaskSupervisor | None = None

    async def start(self) -> TaskSupervisor:
        await self.kill()
        self.current = self.host.supervisor()
        await self.current.prepare_recovery()
        return self.current

    async def kill(self) -> None:
        if self.current is not None:
            await self.current.close()
            self.current = None


@pytest.fixture
async def agents(tmp_path: Path) -> AsyncIterator[Agents]:
    agents = Agents(FakeHost(tmp_path))
    yield agents
    await agents.kill()


@pytest.fixture
async def rows(agents: Agents, monkeypatch: pytest.MonkeyPatch) -> Path:
    async def settle(*_: object) -> SettledFiles:
        return SettledFiles()  # without a sync of the machine's disk, no file is settled

    monkeypatch.setattr(capture, "sync_running_writes", settle)
    monkeypatch.setattr(data, "has_sent_data", AsyncMock(return_value=False))
    monkeypatch.setattr(data, "count_traffic", AsyncMock())
    await agents.host.volumes.create(types.VolumeSpec(name="data"))
    (path := agents.host.volumes.path("data") / "rows").write_text("old")
    return path


def contents(rows: Path) -> list[str]:
    """Of the volume, and then of those beside it, the oldest first."""
    return [path.read_text() for path in sorted(rows.parent.parent.glob("data*/rows"))]

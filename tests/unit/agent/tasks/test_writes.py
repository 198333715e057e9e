"""What a task's status says about its directories."""

from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import pytest
from swarm.v1 import types_pb2 as types

from agent.host.file_systems import Storage
from agent.images.interface import ImageConfig
from agent.tasks.anonymous import TaskFacts
from agent.tasks.writes import TaskWriteWatcher


async def test_a_directory_of_logs_on_a_file_server_is_reported_once_the_task_turns_out_to_be_a_database(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("agent.tasks.writes.storage_of", lambda path: Storage(path, (), is_shared=True))
    launch, backends = MagicMock(spec_set=["id", "spec", "image", "paths"]), MagicMock(mount_timeout=10.0)
    launch.spec, launch.image.config, launch.paths.host_copies = types.TaskSpec(), ImageConfig(), None
    launch.spec.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/nfs/kafka", target="/tmp/logs")
    backends.runtime.state, backends.directories.etc.return_value = AsyncMock(return_value=None), Path("/nonexistent")
    is_database = False
    writes = TaskWriteWatcher(
        MagicMock(), backends, MagicMock(), lambda: TaskFacts(types.Task(), None, is_database, True, False)
    )

    await writes.start_watching(launch)
    assert not writes.extended_status(types.TaskStatus()).network_directories
    is_database = True
    assert writes.extended_status(types.TaskStatus()).network_directories == ["/nfs/kafka"]

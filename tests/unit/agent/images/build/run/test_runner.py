"""What a `RUN` step's container gets."""

from contextlib import AsyncExitStack, nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.names import RAW_SOCKETS
from swarm.v1.builds_pb2 import BuildOptions

from agent.images.build.run import runner
from agent.images.build.run.settings import step_settings
from agent.images.build.snapshots import BuildWorkspace


@pytest.mark.parametrize("limits", [None, {"cache": "shop"}])
async def test_only_the_steps_of_members_lack_raw_sockets(
    limits: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "in_memory", nullcontext)
    mounts, containers = Mock(prepare=AsyncMock(return_value=([], {}))), Mock(run=AsyncMock(return_value=0))
    settings, workspace = step_settings(BuildOptions(limits=limits), None), BuildWorkspace(tmp_path / "work", None)
    steps = runner.Runner(
        settings, workspace, mounts, containers=containers, networks=Mock(), resources=AsyncExitStack()
    )
    step = Mock(arguments=("true",), environment=(), proxies=(), mounts=(), network="none", hostname="build")
    await steps.run(step, tmp_path, {}, Mock())
    assert (RAW_SOCKETS in containers.run.call_args.args[0].capabilities_drop) == bool(limits)

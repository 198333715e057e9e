"""A standalone container gets its GPUs at each start."""

from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition

from agent.runtime.cdi import CdiFiles
from tests.support.agents.standalone import Host, host, request
from tests.support.cdi import write_gpus

__all__ = ["host"]


@pytest.mark.parametrize(
    "asked",
    [
        {"host": {"device_requests": [{"count": 1, "capabilities": ["gpu"]}]}},
        {"host": {"device_requests": [{"driver": "cdi", "ids": ["nvidia.com/gpu=0"]}]}},
        {"task": {"reservations": {"shared": [{"kind": "nvidia.com/gpu", "count": 1, "wanted_id": "GPU-a"}]}}},
    ],
)
async def test_the_user_gets_the_gpu_once_the_host_has_it(
    host: Host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, asked: dict
) -> None:
    backends = host.backends
    monkeypatch.setattr(host, "backends", lambda: replace(backends(), cdi=CdiFiles([tmp_path / "cdi"])))
    monkeypatch.setenv("PATH", str(tmp_path))  # without NVIDIA's hook
    agent, wanted = await host.agent(), request("web", **asked)
    wanted.spec.task.container.user = "1000:100"
    await agent.create(wanted)
    with pytest.raises(FailedPrecondition, match="no CDI file"):
        await agent.find("web").start()
    write_gpus(tmp_path / "cdi")
    await agent.find("web").start()
    (container,) = host.runtime.held.values()
    assert [(node.path, node.uid, node.gid) for node in container.settings.devices] == [("/dev/gpu0", 1000, 100)]


async def test_a_missing_gpu_names_the_bad_cdi_file(
    host: Host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backends = host.backends
    monkeypatch.setattr(host, "backends", lambda: replace(backends(), cdi=CdiFiles([tmp_path])))
    monkeypatch.setenv("PATH", str(tmp_path))  # without NVIDIA's hook
    (tmp_path / "nvidia.yaml").write_text("kind: nvidia.com/gpu")
    agent = await host.agent()
    await agent.create(request("web", host={"device_requests": [{"count": 1, "capabilities": ["gpu"]}]}))
    with pytest.raises(
        FailedPrecondition, match=r"no CDI file .*nvidia\.yaml is skipped: the field 'devices' is missing"
    ):
        await agent.find("web").start()

"""The Prometheus metrics of an agent."""

import time
from pathlib import Path

import pytest
from swarm.v1 import dispatcher_pb2 as dispatcher

from agent.metrics import AgentMetrics
from agent.node.host_usage import host_usage
from agent.runtime.interface import ContainerStats
from tests.support.agents.fakes import make_revision, make_task, mirror_of
from tests.support.agents.nodes import Node
from tests.support.metrics import check_format, samples


async def test_the_page_describes_the_node_and_its_containers(tmp_path: Path) -> None:
    node = Node(tmp_path)
    member, _ = await node.running("t1")
    shop = dispatcher.ServiceEndpoint(network_id="n", service_id="s2", name="shop", virtual_ip="10.0.0.9")
    idle = dispatcher.ServiceEndpoint(network_id="n", service_id="s3", name="idle", virtual_ip="10.0.0.10")
    member.assigned.mirror = mirror_of(make_revision(), make_task("t1"), shop, idle)
    node.host.data_plane.remotes = ["10.0.0.9", "10.0.0.9", "192.0.2.1"]
    metrics = AgentMetrics()
    try:
        page = await metrics.page(node.membership, node.host.runtime)
        node.host.data_plane.remotes = []
        later = samples(await metrics.page(node.membership, node.host.runtime))
    finally:
        await node.close()
    found = samples(page)
    assert found['swarm_agent_tasks{state="running"}'] == 1
    assert found['swarm_container_memory_bytes{service="web",stack="",task="web.1",task_id="t1"}'] == 0
    connections = 'swarm_virtual_ip_connections{service="shop"}'
    assert (found[connections], later[connections]) == (2, 0)
    assert not [name for name in found if "idle" in name]  # each of 100 nodes knows 500 services, but calls only a few
    assert found["swarm_node_certificate_expiry_timestamp_seconds"] > time.time()
    assert 0 < found["swarm_disk_free_bytes"] < found["swarm_disk_size_bytes"]
    check_format(page)


@pytest.mark.parametrize("is_limited", [True, False])
async def test_only_real_limits_are_exported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_limited: bool) -> None:
    limit = 1 << 20 if is_limited else host_usage(tmp_path).memory_limit

    async def stats(_: str) -> ContainerStats:
        return ContainerStats(
            0.0, 0, 0, memory_limit=limit, cpu_periods=8 * is_limited, throttled_periods=2 * is_limited
        )

    node = Node(tmp_path)
    await node.running("t1")
    monkeypatch.setattr(node.host.runtime, "stats", stats)
    try:
        found = samples(await AgentMetrics().page(node.membership, node.host.runtime))
    finally:
        await node.close()
    limits = [value for name, value in found.items() if name.startswith("swarm_container_memory_limit_bytes")]
    assert limits == ([limit] if is_limited else [])
    periods = {name.partition("{")[0]: value for name, value in found.items() if "_periods_" in name}
    expected = {"swarm_container_cpu_periods_total": 8, "swarm_container_cpu_throttled_periods_total": 2}
    assert periods == (expected if is_limited else {})


async def test_a_host_outside_a_swarm_has_metrics_too(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.options.state.mkdir(exist_ok=True)
    assert "process_open_fds" in samples(await AgentMetrics().page(node.membership, node.host.runtime))

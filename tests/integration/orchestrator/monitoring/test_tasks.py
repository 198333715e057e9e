"""A Prometheus with the stack's settings reads tasks through a real monitoring port and a real agent's service."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlencode

import grpc
import pytest
from swarm.basics.errors import Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.monitoring.scrapes import MAX_SAMPLES
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1 import types_pb2 as types
from swarm.v1.monitoring_pb2_grpc import add_NodeUsageServicer_to_server

from agent.services.usage import NodeUsageService
from orchestrator.core.identity.monitoring import changes_to_turn_monitoring_on_or_off, token_for_task_metrics
from orchestrator.core.queries.scraping import PORT_LABEL, TARGET_LABELS
from orchestrator.core.store import Create
from orchestrator.features.findings.workloads.scrapes import GRACE_PERIOD, scrape_findings
from orchestrator.monitoring import settings
from orchestrator.prometheus.monitoring_port import MonitoringPort
from orchestrator.prometheus.scrape_watch import read_targets, unscraped_services
from orchestrator.prometheus.task_relay import MAX_PER_SERVICE, TaskRelay
from tests.support.exporters import Exporters, exporters, ok
from tests.support.https.proxy_node import reserved_port
from tests.support.lab import TestLab
from tests.support.managers.dispatcher_worlds import World, node, service, task
from tests.support.prometheus import hurried
from tests.support.waiting import until

pytestmark = pytest.mark.root
PORTS = {"web": "1, 2", "liar": "3", "huge": "4", "html": "5", "closed": "6", "hangs": "7", "twice": "8"}
LIES = b"""swarm_raft_is_leader 0
service:swarm_busy:info 1
ALERTS{alertname="QuorumLost"} 1
up{extra="1"} 0
lies{job="web",instance="web.5",service="web",stack="shop",task="web.5",task_id="web",node="host2",port="1"} 1 1000
"""
RESPONSES = {
    1: ok(b"# HELP sold_total Umbrellas.\n# TYPE sold_total counter\nsold_total 3\n"),
    2: ok(b'# TYPE lost counter\nlost_total 1 # {a="b"} 1\n# EOF\n', "Content-Type: application/openmetrics-text\r\n"),
    3: ok(LIES, "Content-Type: application/octet-stream\r\n"),
    4: ok(b"".join(b'many{n="%d"} 1\n' % n for n in range(MAX_SAMPLES + 1))),
    5: ok(b"<html>"),
    8: ok(b'twice{service="a",service="web"} 1\nzz{__name__="swarm_raft_term"} 1\n'),
}


@dataclass
class Swarm:
    """Each service of `PORTS` has one task, whose id is the service's name. All share one network namespace."""

    world: World
    exporters: Exporters
    agent: grpc.aio.Channel


@pytest.fixture
async def swarm(tmp_path: Path) -> AsyncIterator[Swarm]:
    world = World()
    await world.commit(
        *changes_to_turn_monitoring_on_or_off(await world.initialize(0), enabled=True, now=1e9 + 7e8), Create(node(1))
    )
    for name, ports in PORTS.items():
        labelled, running = service(name), task(name, "n1")
        labelled.spec.labels[PORT_LABEL] = ports
        running.service_id = running.service_name = name
        await world.commit(Create(labelled), Create(running))
    async with exporters() as made:
        for port in (*RESPONSES, 7):
            await made.serve(port, lambda _, port=port: RESPONSES.get(port))
        agent = RpcServer()
        usage = NodeUsageService(Mock(), Mock(), dict.fromkeys(PORTS, made.pid).get)
        add_NodeUsageServicer_to_server(usage, agent.server)
        agent.listen_unix(tmp_path / "agent")
        await agent.start()
        async with open_local(tmp_path / "agent") as channel:
            yield Swarm(world, made, channel)
        await agent.stop(0)


async def test_the_relay_reaches_only_labelled_ports_of_live_tasks(swarm: Swarm) -> None:
    relay = TaskRelay(swarm.world.store, lambda _: swarm.agent)
    await swarm.world.commit(Create(task("exited", "n1", state=types.TASK_STATE_FAILED)), Create(task("new", "n1")))
    for task_id, port in (("web", "3"), ("web", ""), ("web", "01"), ("none", "1"), ("exited", "1")):
        assert (await relay.page({"task": task_id, "port": port})).status == "404 Not Found"
    assert (await relay.page({"task": "new", "port": "1"})).status == "502 the task does not run"
    assert not swarm.exporters.requests
    assert (await relay.page({"task": "web", "port": "1", "path": "/other"})).status == "200 OK"
    assert swarm.exporters.requests[0][1].startswith("GET /metrics ")


@pytest.mark.slow
async def test_an_exporter_that_hangs_does_not_hold_up_other_services(swarm: Swarm) -> None:
    relay, query = TaskRelay(swarm.world.store, lambda _: swarm.agent), {"task": "hangs", "port": "7"}
    waiting = [asyncio.create_task(relay.page(query)) for _ in range(MAX_PER_SERVICE)]
    await until(lambda: len(swarm.exporters.requests) == MAX_PER_SERVICE)
    assert "too many scrapes" in (await relay.page(query)).status
    assert (await relay.page({"task": "web", "port": "1"})).status == "200 OK"
    await cancel_and_wait(*waiting)


@pytest.mark.slow
async def test_prometheus_stores_what_tasks_may_write_and_findings_explain_the_rest(
    swarm: Swarm, programs: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def ask(path: str, parameters: dict[str, Any]) -> Any:
        page = await asyncio.to_thread(TestLab.fetch, f"http://127.0.0.1:{web}/api/v1/{path}?{urlencode(parameters)}")
        if not page.startswith("{"):
            raise Unavailable(page)
        return json.loads(page)["data"]

    async def series(query: str) -> list[dict[str, str]]:
        return [each["metric"] for each in (await ask("query", {"query": query}))["result"]]

    async def has_scraped_all() -> bool:
        try:
            return len(await series("up")) >= len(PORTS) + 1
        except Unavailable, OSError:
            return False

    monkeypatch.setattr("agent.containers.exporters.EXPORTER_TIMEOUT", 2)
    store = swarm.world.store
    snapshot = store.snapshot()
    (tmp_path / "token").write_text(token_for_task_metrics(snapshot.cluster.monitoring))
    (tmp_path / "ca.pem").write_bytes(snapshot.cluster.monitoring.certificate_pem)
    async with AsyncExitStack() as stack:
        port, web = (stack.enter_context(reserved_port()) for _ in range(2))
        job = settings.tasks_job(f"127.0.0.1:{port}", settings.access_by_files("token", "ca.pem"))
        (tmp_path / "prometheus.yml").write_text(hurried(settings.as_yaml({"scrape_configs": [job]})))
        relay = MonitoringPort("127.0.0.1", port, store, to_agent=lambda _: swarm.agent, to_manager=Mock())
        stack.push_async_callback(cancel_and_wait, asyncio.create_task(relay.run()))
        command = programs / "prometheus", "--config.file=prometheus.yml", f"--web.listen-address=127.0.0.1:{web}"
        process = await asyncio.create_subprocess_exec(*command, "--storage.tsdb.path=data", cwd=tmp_path)
        stack.push_async_callback(process.wait)
        stack.callback(process.kill)
        await until(has_scraped_all, timeout=120, period=0.5)

        stored = await series('{__name__=~".+", __name__!~"scrape_.*"} > 0')
        assert {(each["service"], each["__name__"]) for each in stored} == {
            *(("web", name) for name in ("up", "sold_total", "lost_total")),
            *(("liar", name) for name in ("up", "lies")),
        }
        assert len(await series('{__name__=~"up|swarm_.*"}')) == len(PORTS) + 1
        (lies,) = await series("lies")
        true = ["liar", "liar.5", "liar", "-", "liar.5", "liar", "host1", "3"]
        assert [lies[label] for label in TARGET_LABELS] == true and lies["exported_service"] == "web"
        (sold,) = await ask("targets/metadata", {"match_target": '{service="web", port="1"}'})
        assert (sold["type"], sold["help"]) == ("counter", "Umbrellas.")
        assert not any("authorization" in head.lower() for _, head in swarm.exporters.requests)
        rows, errors = await read_targets(ask)

    first = unscraped_services(snapshot, rows, errors, {}, 0)
    assert not list(scrape_findings(snapshot, first, 0))
    lasting = unscraped_services(snapshot, rows, errors, first, GRACE_PERIOD)
    reasons = {each.name: each.problem.split(": ", 2)[2] for each in scrape_findings(snapshot, lasting, GRACE_PERIOD)}
    assert all(reasons.pop(name).startswith("Prometheus reports ") for name in ("html", "twice"))
    assert reasons.pop("closed").startswith("the port is closed, and the task listens only on port 1")
    assert reasons == {
        "huge": "the page has more than 50,000 samples",
        "hangs": "no complete response within 2 s",
    }

"""From the sockets of a task, through its agent's report, to the finding."""

import pytest
from swarm.network.addresses import split_address
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from agent.session.mirror import Mirror
from agent.tasks.closed_ports import GRACE_PERIOD, ClosedPortScanner
from orchestrator.core.dispatcher.assignments.endpoints import service_endpoints_of
from orchestrator.features.findings.workloads.listeners import not_listening_findings
from tests.support.clock import ManualClock
from tests.support.snapshots.findings import NOW, node, service, swarm, task

INGRESS = types.Network(id="ingress", spec=types.NetworkSpec(name="ingress", ingress=True))


class Site:
    """A service with one task on m1. `sockets` are like `0.0.0.0:80 [::]:80`."""

    def __init__(self, sockets: str, *, route: int = 0, tcp: tuple[int, ...] = ()) -> None:
        self.sockets, self.clock, self.sent = sockets, ManualClock(NOW), []
        self.service, self.task = service(), task("t", types.TASK_STATE_RUNNING)
        self.task.attachments.add(network_id=INGRESS.id, address="10.0.0.5/24")
        if route:
            self.service.spec.routes.add(domain="db.test", port=route)
            self.service.spec.routes.add(domain="www.test", redirect="db.test")
        for port in tcp:
            self.service.published_ports.add(target_port=port, published_port=8000 + port)
        self.revision = types.ServiceRevision(id="r", service_id="db", spec=self.service.spec)
        self.agent = ClosedPortScanner(
            self._mirror, lambda: {"t": 1}, lambda: self.sent.append(1), self.clock, self._read
        )

    def _read(self, _: int) -> list[types.Listener]:
        return [types.Listener(address=host, port=port) for host, port in map(split_address, self.sockets.split())]

    def _mirror(self) -> Mirror:
        mirror = Mirror()
        mirror.tasks, mirror.revisions, mirror.networks = {"t": self.task}, {"r": self.revision}, {INGRESS.id: INGRESS}
        mirror.services = {f"{each.network_id}/db": each for each in service_endpoints_of(self.service, INGRESS.id, "")}
        return mirror

    async def findings(self, *others: types.Task, after: float = GRACE_PERIOD) -> list[Finding]:
        await self.agent.check()
        self.clock.advance(after)
        await self.agent.check()
        host = node("m1")
        host.description.closed_tasks.extend(self.agent.reports)
        return list(not_listening_findings(swarm(INGRESS, host, self.service, self.revision, self.task, *others)))


@pytest.mark.parametrize(
    ("sockets", "ports", "where"),
    [
        ("", {"route": 80}, "on no TCP port"),
        ("0.0.0.0:8000 [::]:8000", {"route": 80}, "only on port 8000"),
        ("0.0.0.0:22 127.0.0.1:80 [::1]:80", {"route": 80}, "only on 127.0.0.1:80, [::1]:80, port 22"),
        ("10.0.16.5:80", {"route": 80}, "only on 10.0.16.5:80"),
        ("0.0.0.0:81", {"tcp": (80, 443)}, "only on port 81"),
        ("127.0.0.1:80 0.0.0.0:443", {"tcp": (80, 443)}, "only on 127.0.0.1:80, port 443"),
    ],
)
async def test_the_finding_says_where_the_task_listens(sockets: str, ports: dict, where: str) -> None:
    (found,) = await Site(sockets, **ports).findings()
    assert found.problem.startswith("accepts no connections on port 80,") and found.problem.endswith(where)
    assert (found.severity, found.since.seconds) == ("critical", NOW)


@pytest.mark.parametrize(
    ("sockets", "ports"),
    [("", {}), ("[::]:80", {"route": 80}), ("10.0.0.5:80", {"route": 80}), ("0.0.0.0:80", {"tcp": (80, 443)})],
)
async def test_a_healthy_task_costs_no_message(sockets: str, ports: dict) -> None:
    site = Site(sockets, **ports)
    assert not await site.findings() and not site.sent


async def test_a_task_may_serve_without_a_tcp_socket() -> None:
    udp, gateway = Site("", tcp=(53,)), Site("", tcp=(80,))
    udp.service.published_ports.add(target_port=53, published_port=53, protocol=types.PORT_PROTOCOL_UDP)
    gateway.revision.spec.task.container.capabilities_add.append("CAP_NET_ADMIN")
    assert not await udp.findings() and not await gateway.findings()


async def test_a_server_that_dies_in_one_task_is_reported_once_until_it_is_back() -> None:
    site, other = Site("0.0.0.0:80", route=80), task("u", types.TASK_STATE_RUNNING)
    assert not await site.findings()
    site.sockets = ""
    assert not await site.findings(after=GRACE_PERIOD - 1)
    for _ in range(2):
        (found,) = await site.findings(other)
        assert found.severity == "warning" and "in 1 of its 2 tasks" in found.problem
    site.sockets = "0.0.0.0:80"
    assert not await site.findings() and len(site.sent) == 2


async def test_an_old_task_keeps_its_port_in_an_update_that_changes_it() -> None:
    site = Site("0.0.0.0:80", route=80)
    site.service.spec.routes[0].port = 8000
    assert await site.findings()
    site.service.spec.task.container.image = "db:2"
    assert not await site.findings()

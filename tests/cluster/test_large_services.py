"""Hosts that know only samples of a large service, in real namespaces."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from dnslib import RCODE, DNSRecord
from swarm.v1 import dispatcher_pb2 as dispatcher

from agent.network.dns.protocol import RESOLVER_ADDRESS
from orchestrator.core.dispatcher.assignments.large_services import VARIABLE
from tests.support.lab import MONITOR, TestLab, temporary_lab
from tests.support.labs.network_lab import BACKEND, INGRESS, Host, Lab, laboratory, port, run
from tests.support.waiting import eventually, until

VIP = "10.0.16.2"
WEB = f"{BACKEND.id}/web"


async def deploy(lab: Lab) -> list[str]:
    """A client on the first host and three servers on the second. All are tasks of `web`."""
    lab.service("web", VIP, ports=(port(8080),))
    tasks = [lab.task(lab.hosts[slot > 1], "web", slot, networks=(BACKEND, INGRESS)) for slot in (1, 2, 3, 4)]
    for endpoint in lab.endpoints.values():
        endpoint.hostname = f"web.{endpoint.slot}"
    lab.withdraw(tasks[0])
    await asyncio.gather(sample(lab, lab.hosts[0], tasks[1]), sample(lab, lab.hosts[1]))
    for task in tasks:
        await lab.attach(task)
        await lab.serve_tcp(lab.inside(task), task, hold=True)
    return tasks


async def sample(lab: Lab, host: Host, *tasks: str, whole: bool = False) -> None:
    """Gives the host only its own endpoints and those of `tasks`."""
    view = lab.view(host)
    overlays = [
        replace(
            overlay,
            endpoints=tuple(one for one in overlay.endpoints if one.node_id == host.node_id or one.task_id in tasks),
            large=(dispatcher.LargeService(network_id=overlay.network.id, service_id="web", whole=whole),),
        )
        for overlay in view.overlays
    ]
    await host.call("apply", replace(view, overlays=tuple(overlays)))


async def resolve(lab: Lab, task: str, name: str) -> DNSRecord:
    return DNSRecord.parse(await lab.ask_udp(lab.inside(task), RESOLVER_ADDRESS, data=DNSRecord.question(name).pack()))


async def until_used(host: Host) -> None:
    async def used() -> bool:
        return WEB in await host.call("used_services")

    await until(used)


async def test_samples_carry_traffic_without_agents_and_connections_outlive_them() -> None:
    async with laboratory() as lab:
        client, first, second, _ = await deploy(lab)
        near, far = lab.hosts
        await asyncio.gather(near.kill(), far.kill())
        with (
            await lab.connect(lab.inside(client), VIP) as inner,
            await lab.connect(lab.outside, near.address, 8080) as outer,
        ):

            async def echo() -> None:
                for connection in (inner, outer):
                    connection.sendall(b"?")
                    assert await asyncio.to_thread(connection.recv, 100) == b"?"

            for connection, source in ((inner, lab.address(client)), (outer, "192.0.2.200")):
                assert (await asyncio.to_thread(connection.recv, 100)).decode().split()[:2] == [first, source]
            assert [str(one.rdata) for one in (await resolve(lab, client, "web")).rr] == [VIP]
            assert [str(one.rdata) for one in (await resolve(lab, client, "tasks.web")).rr] == [lab.address(first)]
            assert (await resolve(lab, client, "web.4")).header.rcode == RCODE.SERVFAIL
            await asyncio.gather(near.start(), far.start())
            await echo()
            await asyncio.gather(sample(lab, near, second), sample(lab, far))
            await echo()
            assert (await lab.ask(lab.inside(client), VIP))[0] == second
            assert [await host.call("verify", repair=False) for host in lab.hosts] == [[], []]
            await echo()
            await lab.apply()  # the service is small again
            await echo()
        assert [await host.call("verify", repair=False) for host in lab.hosts] == [[], []]
        assert "netdev" not in run("nft", "list", "tables", namespace=near.namespace)


async def test_a_host_finds_out_what_its_containers_use() -> None:
    async with laboratory() as lab:
        client, *servers = await deploy(lab)
        near, far = lab.hosts
        await lab.ask(lab.inside(client), VIP)
        assert await near.call("used_services") == {WEB}
        await lab.ask(lab.outside, near.address, 8080)
        assert await near.call("used_services") == {f"{INGRESS.id}/web"}
        assert await far.call("used_services") == set(), "it only answered"

        unknown = asyncio.create_task(lab.ask(lab.inside(client), lab.address(servers[2])))
        await until_used(near)
        await sample(lab, near, *servers, whole=True)
        assert (await unknown)[0] == servers[2]

        await sample(lab, near, servers[0])
        await near.call("used_services")
        questions = asyncio.gather(resolve(lab, client, "tasks.web"), resolve(lab, client, "web.4.backend"))
        await until_used(near)
        await sample(lab, near, *servers, whole=True)
        assert [len(reply.rr) for reply in await questions] == [3, 1]


@pytest.fixture
def sampling_lab(provide_web_image: Callable[[TestLab], None], monkeypatch: pytest.MonkeyPatch) -> Iterator[TestLab]:
    monkeypatch.setenv(VARIABLE, "0,4")
    with temporary_lab(1, 1) as lab:
        provide_web_image(lab)
        yield lab


def test_a_host_gets_the_tasks_that_it_uses_and_an_update_loses_no_request(sampling_lab: TestLab) -> None:
    lab = sampling_lab
    create = ("service", "create", *MONITOR, "--health-cmd", "netstat -ltn | grep -q :80", "--health-interval", "2s")
    lab.swarmctl(*create, "--name", "client", "--constraint", "node.role==manager", "web")
    lab.swarmctl(
        *create, "--name", "web", "--constraint", "node.role==worker", "--replicas", "5", "-p", "8080:80", "web"
    )
    (client,) = lab.wait_running("client", 1)
    listing = ("nsenter", f"--net={lab.host('m1').namespace_path}", "nft", "list chain ip swarm port_tcp_8080")
    eventually(lambda: "mod 3" in run(*listing))
    eventually(lambda: len({lab.who("m1", 8080) for _ in range(5)}) == 5)
    eventually(lambda: len(set(lab.resolve(client.id, "tasks.web"))) == 5)
    done = threading.Event()

    def ask() -> None:
        while not done.wait(0.02):
            lab.get("m1", 8080, timeout=10)

    with ThreadPoolExecutor(1) as pool:
        asking = pool.submit(ask)
        try:
            lab.swarmctl("service", "update", "--force", "--update-parallelism", "3", "web")
        finally:
            done.set()
        asking.result()

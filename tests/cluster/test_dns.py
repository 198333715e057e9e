"""DNS in real namespaces: which names containers can resolve, and what survives the agent's exit."""

import os
import signal
import socket
from pathlib import Path

import pytest
from dnslib import QTYPE, RCODE, RR, A, DNSRecord
from swarm.v1 import types_pb2 as types

from tests.support.labs.network_lab import (
    BACKEND,
    CLOSED,
    INGRESS,
    OTHER,
    Lab,
    laboratory,
    port,
    running_resolver,
)
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

RESOLVER = "127.0.0.11"


async def _query(lab: Lab, path: Path, name: str, kind: str = "A") -> DNSRecord:
    reply = await lab.ask_udp(path, RESOLVER, 53, data=DNSRecord.question(name, kind).pack())
    return DNSRecord.parse(reply)


async def _resolve(lab: Lab, path: Path, name: str, kind: str = "A") -> set[str]:
    reply = await _query(lab, path, name, kind)
    assert reply.header.rcode == RCODE.NOERROR, f"{name}: {RCODE.get(reply.header.rcode)}"
    return {str(record.rdata) for record in reply.rr}


async def _code(lab: Lab, path: Path, name: str, kind: str = "A") -> str:
    return str(RCODE.get((await _query(lab, path, name, kind)).header.rcode))


async def _web(lab: Lab) -> tuple[str, str]:
    lab.service("web", "10.0.16.2", aliases=["www"])
    tasks = lab.task(lab.hosts[0], "web", 1), lab.task(lab.hosts[-1], "web", 2)
    await lab.deploy()
    return tasks


@pytest.mark.essential
async def test_services_tasks_aliases_and_hostnames() -> None:
    async with laboratory(2) as lab:
        lab.service("ring", "", aliases=["circle"])
        member = lab.task(lab.hosts[1], "ring", 1)
        first, second = await _web(lab)
        here = lab.inside(first)
        both = {lab.address(first), lab.address(second)}
        assert await _resolve(lab, here, "web") == await _resolve(lab, here, "WWW.") == {"10.0.16.2"}
        assert await _resolve(lab, here, "tasks.web") == await _resolve(lab, here, "Tasks.Www") == both
        assert await _resolve(lab, here, "ring") == await _resolve(lab, here, "circle") == {lab.address(member)}
        assert await _resolve(lab, here, "web-2") == {lab.address(second)}
        assert await _resolve(lab, here, "web.backend") == {"10.0.16.2"}
        assert await _resolve(lab, here, "web", "AAAA") == set()
        assert await _resolve(lab, here, "web", "MX") == set()
        reverse = ".".join(reversed(lab.address(second).split("."))) + ".in-addr.arpa"
        assert await _resolve(lab, here, reverse, "PTR") == {"web-2.backend."}
        assert await _code(lab, here, "99.16.0.10.in-addr.arpa", "PTR") == "NXDOMAIN"
        # A task that does not serve has only its hostname.
        lab.withdraw(second)
        await lab.apply()
        assert await _resolve(lab, here, "tasks.web") == {lab.address(first)}
        assert await _resolve(lab, here, "web-2") == {lab.address(second)}


async def test_names_of_other_networks_are_not_seen() -> None:
    async with laboratory(1) as lab:
        lab.service("web", "10.0.16.2", ports=(port(8080),))
        lab.service("secret", "10.0.32.2", OTHER)
        web = lab.task(lab.hosts[0], "web", 1, networks=(BACKEND, INGRESS))
        secret = lab.task(lab.hosts[0], "secret", 1, networks=(OTHER,))
        both = lab.task(lab.hosts[0], "bridge", 1, networks=(OTHER, BACKEND))
        await lab.deploy()
        assert await _code(lab, lab.inside(web), "secret") == "SERVFAIL"  # nor does any outside server
        assert await _code(lab, lab.inside(secret), "web") == "SERVFAIL"
        assert await _resolve(lab, lab.inside(both), "web") == {"10.0.16.2"}
        assert await _resolve(lab, lab.inside(both), "secret") == {"10.0.32.2"}


def _answer_upstream(data: bytes, address: str) -> bytes:
    query = DNSRecord.parse(data)
    reply = query.reply()
    reply.add_answer(RR(query.q.qname, QTYPE.A, rdata=A(address), ttl=5))
    return bytes(reply.pack())


async def _upstream(lab: Lab, path: Path, address: str) -> None:
    """A name server that answers every query with one address."""

    def bind() -> socket.socket:
        opened = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        opened.bind(("0.0.0.0", 53))
        opened.settimeout(0.2)
        return opened

    bound = await lab.threads.run(lab._open, path, bind)

    def serve() -> None:
        with bound:
            while not lab._stopping.is_set():
                try:
                    data, client = bound.recvfrom(4096)
                except TimeoutError:
                    continue
                bound.sendto(_answer_upstream(data, address), client)

    lab._spawn(serve)


async def test_other_names_go_to_the_hosts_servers_or_to_the_services_own() -> None:
    async with laboratory(1) as lab:
        first, _ = await _web(lab)
        special = lab.task(lab.hosts[0], "special", 1)
        server = lab.task(lab.hosts[0], "names", 1)
        await lab.apply()
        network = await lab.attach(server)
        await lab.attach(
            special, dns=types.DnsConfig(nameservers=[lab.hosts[0].address], search=["x"], options=["ndots:2"])
        )
        assert network.resolv_conf == "nameserver 127.0.0.11\nsearch example.test\noptions ndots:0\n"
        assert network.hosts.splitlines()[-1] == f"{lab.address(server)}\tnames-1"
        assert await _code(lab, lab.inside(first), "example.com") == "SERVFAIL"
        await _upstream(lab, lab.outside, "203.0.113.1")
        await _upstream(lab, lab.hosts[0].path, "203.0.113.2")
        assert await _resolve(lab, lab.inside(first), "example.com") == {"203.0.113.1"}
        assert await _resolve(lab, lab.inside(special), "example.com") == {"203.0.113.2"}
        assert await _resolve(lab, lab.inside(special), "web") == {"10.0.16.2"}
        # A container can be a name server itself.
        await _upstream(lab, lab.inside(server), "203.0.113.3")
        reply = await lab.ask_udp(
            lab.inside(first), lab.address(server), 53, data=DNSRecord.question("example.com").pack()
        )
        assert str(DNSRecord.parse(reply).rr[0].rdata) == "203.0.113.3"


async def test_servers_that_the_user_names_are_asked_from_the_container() -> None:
    """The lab's outside host is the end of every route, so no question leaves it."""
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        lab.service("names", "10.0.48.2", CLOSED)
        server = lab.task(host, "names", 1, networks=(CLOSED,))
        own, by_vip, by_task, leaking = (lab.task(host, "ask", slot, networks=(CLOSED,)) for slot in range(1, 5))
        await lab.apply()
        await lab.attach(server)
        named = {own: "127.0.0.1", by_vip: "10.0.48.2", by_task: lab.address(server, CLOSED), leaking: "192.0.2.200"}
        for task, address in named.items():
            await lab.attach(task, dns=types.DnsConfig(nameservers=[RESOLVER, address]))
        for number, path in enumerate((lab.inside(own), lab.inside(server), host.path, lab.outside), 1):
            await _upstream(lab, path, f"203.0.113.{number}")
        assert await _resolve(lab, lab.inside(own), "files.corp.test") == {"203.0.113.1"}
        for task in (by_vip, by_task):
            assert await _resolve(lab, lab.inside(task), "files.corp.test") == {"203.0.113.2"}
        assert await _code(lab, lab.inside(leaking), "files.corp.test") == "SERVFAIL"


async def test_a_long_answer_is_cut_and_comes_whole_over_tcp() -> None:
    async with laboratory(1) as lab:
        lab.service("web", "")
        tasks = [lab.task(lab.hosts[0], "web", number) for number in range(1, 61)]
        await lab.apply()
        await lab.attach(tasks[0])
        here = lab.inside(tasks[0])
        assert (await _query(lab, here, "web")).header.tc
        question = DNSRecord.question("web").pack()
        with await lab.connect(here, RESOLVER, 53) as connection:
            connection.sendall(len(question).to_bytes(2, "big") + question)

            def receive() -> bytes:
                with connection.makefile("rb") as stream:
                    return stream.read(int.from_bytes(stream.read(2), "big"))

            reply = DNSRecord.parse(await lab.threads.run(receive))
        assert {str(record.rdata) for record in reply.rr} == {lab.address(task) for task in tasks}


async def test_the_resolver_outlives_the_agent_and_the_agent_the_resolver() -> None:
    async with laboratory(1) as lab:
        first, _ = await _web(lab)
        (host,) = lab.hosts
        pid = running_resolver(host.run_dir)
        assert pid is not None
        await host.kill()
        assert await _resolve(lab, lab.inside(first), "web") == {"10.0.16.2"}
        await host.start()
        assert running_resolver(host.run_dir) == pid
        lab.service("late", "10.0.16.9")
        await lab.apply()
        assert await _resolve(lab, lab.inside(first), "late") == {"10.0.16.9"}
        os.kill(pid, signal.SIGKILL)

        async def another() -> bool:
            try:
                return await _resolve(lab, lab.inside(first), "late") == {"10.0.16.9"}
            except OSError:
                return False

        await until(another, period=0.02)
        assert running_resolver(host.run_dir) not in (None, pid)


async def test_a_resolver_that_died_with_the_agent_is_taken_up_from_its_file() -> None:
    async with laboratory(1) as lab:
        first, _ = await _web(lab)
        (host,) = lab.hosts
        pid = running_resolver(host.run_dir)
        assert pid is not None
        await host.kill()
        os.kill(pid, signal.SIGKILL)
        await host.start()  # before it gets any view
        assert await _resolve(lab, lab.inside(first), "web") == {"10.0.16.2"}

"""Published ports in real namespaces. Every host answers, and tasks see the client's own address."""

import json
import sys

import pytest

from agent.network.view import HostPort
from tests.support.labs.network_lab import BACKEND, CLOSED, INGRESS, Lab, laboratory, port, refused, run

pytestmark = pytest.mark.cluster

CLIENT = "192.0.2.200"


async def _web(lab: Lab, replicas: int = 1, network: object = BACKEND) -> list[str]:
    """A service that publishes 8080 (to 80) and 5353/udp (to 53). Its tasks are placed on the hosts in order, from
    the first."""
    assert network is BACKEND or network is CLOSED
    chosen = CLOSED if network is CLOSED else BACKEND
    lab.service(
        "web", "10.0.16.2" if chosen is BACKEND else "10.0.48.2", chosen, (port(8080), port(5353, 53, udp=True))
    )
    tasks = [lab.task(lab.hosts[n % len(lab.hosts)], "web", n + 1, networks=(chosen, INGRESS)) for n in range(replicas)]
    await lab.deploy()
    for task in tasks:
        await lab.serve_tcp(lab.inside(task), task)
        await lab.serve_udp(lab.inside(task), task)
    return tasks


@pytest.mark.essential
async def test_every_host_answers_and_the_task_sees_the_client() -> None:
    async with laboratory(3) as lab:
        tasks = await _web(lab, 2)  # none on the third host
        for host in lab.hosts:
            answers = [await lab.ask(lab.outside, host.address, 8080) for _ in range(4)]
            assert {answer[0] for answer in answers} == set(tasks)
            assert {answer[1] for answer in answers} == {CLIENT}
            name, address, _ = (await lab.ask_udp(lab.outside, host.address, 5353)).decode().split()
            assert name in tasks and address == CLIENT


async def test_one_client_address_and_port_through_two_hosts_at_once() -> None:
    async with laboratory(2) as lab:
        (task,) = await _web(lab, 1)
        await lab.serve_tcp(lab.inside(task), "held", 81, hold=True)
        lab.service("web", "10.0.16.2", ports=(port(8081, 81),))
        await lab.apply()
        source = (CLIENT, 45000)
        first = await lab.connect(lab.outside, lab.hosts[0].address, 8081, source=source)
        second = await lab.connect(lab.outside, lab.hosts[1].address, 8081, source=source)
        with first, second:
            for connection in (first, second):
                assert (await lab.threads.run(connection.recv, 200)).decode().split()[:2] == ["held", CLIENT]
            for connection in (first, second):
                connection.sendall(b"more")
                assert await lab.threads.run(connection.recv, 10) == b"more"


async def test_the_host_itself_and_containers_reach_a_published_port() -> None:
    async with laboratory(2) as lab:
        tasks = await _web(lab, 2)
        host = lab.hosts[0]
        for address in ("127.0.0.1", host.address, lab.hosts[1].address):
            assert {(await lab.ask(host.path, address, 8080))[0] for _ in range(4)} == set(tasks)
        assert (await lab.ask_udp(host.path, "127.0.0.1", 5353)).decode().split()[0] in tasks
        # A container works too, even if its connection may lead back to itself.
        assert {(await lab.ask(lab.inside(tasks[0]), host.address, 8080))[0] for _ in range(4)} == set(tasks)


async def test_a_port_without_a_serving_task_refuses() -> None:
    async with laboratory(2) as lab:
        tasks = await _web(lab, 1)
        lab.withdraw(tasks[0])
        await lab.apply()
        await lab.serve_tcp(lab.hosts[0].path, "the host's own", 8080)  # must not answer instead
        with refused():
            await lab.ask(lab.outside, lab.hosts[0].address, 8080)
        with refused():
            await lab.ask_udp(lab.outside, lab.hosts[1].address, 5353)
        with refused():
            await lab.ask(lab.hosts[1].path, "127.0.0.1", 8080)


async def test_a_program_that_used_the_port_first_keeps_it() -> None:
    async with laboratory(2) as lab:
        await lab.serve_tcp(lab.hosts[0].path, "program", 8080)
        (task,) = await _web(lab, 1)
        answers = [(await lab.ask(lab.outside, host.address, 8080))[0] for host in lab.hosts]
        assert answers == ["program", task]
        assert ("tcp", 8080) in await lab.hosts[0].call("port_conflicts")


async def test_a_service_keeps_its_port_when_the_agent_restarts() -> None:
    async with laboratory(1) as lab:
        (task,) = await _web(lab, 1)
        (host,) = lab.hosts
        await lab.serve_tcp(host.path, "late", 8080)
        await host.kill()
        await host.start()
        await lab.apply()
        assert (await lab.ask(lab.outside, host.address, 8080))[0] == task


async def test_udp_clients_leave_a_withdrawn_task() -> None:
    async with laboratory(2) as lab:
        tasks = await _web(lab, 2)
        source = (CLIENT, 46000)
        address = lab.hosts[0].address
        owner = (await lab.ask_udp(lab.outside, address, 5353, source=source)).decode().split()[0]
        lab.withdraw(owner)
        await lab.apply()
        (other,) = set(tasks) - {owner}
        assert (await lab.ask_udp(lab.outside, address, 5353, source=source)).decode().split()[0] == other


async def test_udp_clients_that_began_before_the_port_reach_it() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        source = (CLIENT, 46000)

        async def all_are_refused() -> None:
            for number in (5353, 5354):
                with refused():
                    await lab.ask_udp(lab.outside, host.address, number, source=source)

        async def all_arrive() -> None:
            for number in (5353, 5354):
                assert (await lab.ask_udp(lab.outside, host.address, number, source=source)).startswith(b"web")

        # Another program's NAT chain makes conntrack settle each flow at its first packet.
        other = "table ip other { chain in { type nat hook prerouting priority 0; udp dport 9 redirect; }; }"
        run("nft", other, namespace=host.namespace)
        run("sysctl", "-qw", "net.ipv4.icmp_ratemask=0", namespace=host.namespace)
        await all_are_refused()
        lab.service("web", "10.0.16.2", ports=(port(5353, 53, udp=True),))
        task = lab.task(host, "web", 1, networks=(BACKEND, INGRESS))
        lab.host_ports.append(HostPort(task, port(5354, 54, udp=True, host=True)))
        await lab.deploy()
        for number in (53, 54):
            await lab.serve_udp(lab.inside(task), "web", number)
        await all_arrive()
        # The same while another program has removed the rules.
        run("nft", "delete", "table", "ip", "swarm", namespace=host.namespace)
        source = (CLIENT, 46001)
        await all_are_refused()
        await host.call("verify", repair=True)
        await all_arrive()


async def test_a_port_that_is_published_no_longer_is_the_hosts_again() -> None:
    async with laboratory(1) as lab:
        await _web(lab, 1)
        await lab.serve_tcp(lab.hosts[0].path, "host", 8080)
        del lab.services[INGRESS.id, "web"]
        await lab.apply()
        assert (await lab.ask(lab.outside, lab.hosts[0].address, 8080))[0] == "host"


async def test_a_service_on_an_internal_network_only() -> None:
    async with laboratory(2) as lab:
        (task,) = await _web(lab, 1, CLOSED)
        await lab.serve_tcp(lab.outside, "outside", 8000)
        for host in lab.hosts:
            assert (await lab.ask(lab.outside, host.address, 8080))[:2] == [task, CLIENT]
        with pytest.raises(OSError):
            await lab.ask(lab.inside(task), CLIENT, 8000)


async def test_host_mode_answers_on_the_tasks_host_only() -> None:
    async with laboratory(2) as lab:
        lab.service("web", "10.0.16.2")
        task = lab.task(lab.hosts[0], "web", 1)
        lab.host_ports.append(HostPort(task, port(8080, host=True)))
        lab.host_ports.append(HostPort(task, port(5353, 53, udp=True, host=True)))
        await lab.deploy()
        await lab.serve_tcp(lab.inside(task), "web")
        await lab.serve_udp(lab.inside(task), "web")
        assert (await lab.ask(lab.outside, lab.hosts[0].address, 8080))[:2] == ["web", CLIENT]
        assert (await lab.ask_udp(lab.outside, lab.hosts[0].address, 5353)).decode().split()[1] == CLIENT
        assert (await lab.ask(lab.hosts[0].path, "127.0.0.1", 8080))[0] == "web"
        assert (await lab.ask(lab.inside(task), lab.hosts[0].address, 8080))[0] == "web"
        with refused():
            await lab.ask(lab.outside, lab.hosts[1].address, 8080)
        lab.host_ports[0] = HostPort(task, port(8080, host=True, host_ip="127.0.0.1"))
        await lab.apply()
        assert (await lab.ask(lab.hosts[0].path, "127.0.0.1", 8080))[0] == "web"
        with refused():
            await lab.ask(lab.outside, lab.hosts[0].address, 8080)
        await lab.hosts[0].call("detach", task)
        lab.forget(task)
        lab.host_ports.clear()
        await lab.apply()
        with refused():
            await lab.ask(lab.outside, lab.hosts[0].address, 8080)


async def test_a_port_answers_at_its_address_only() -> None:
    """One port is for the hosts themselves, two are for a private network, in which each host has another address."""
    async with laboratory(2) as lab:
        private = {host: f"10.77.0.{host.number}" for host in lab.hosts}
        for host in lab.hosts:
            run("ip", "address", "add", f"{private[host]}/24", "dev", "uplink", namespace=host.namespace)
        run("ip", "address", "add", "10.77.0.200/24", "dev", "uplink", namespace=lab.outside.name)
        (task,) = await _web(lab, 1)
        ports = (
            port(8080, host_ip="127.0.0.0/8"),
            port(8081, host_ip="10.0.0.0/8"),
            port(5353, 53, udp=True, host_ip="10.0.0.0/8"),
        )
        source = (CLIENT, 46000)
        assert await lab.ask_udp(lab.outside, lab.hosts[0].address, 5353, source=source)
        lab.service("web", "10.0.16.2", ports=ports)
        await lab.apply()
        with refused():  # although the client was answered before
            await lab.ask_udp(lab.outside, lab.hosts[0].address, 5353, source=source)
        for host in lab.hosts:
            assert (await lab.ask(host.path, "127.0.0.1", 8080))[0] == task
            assert (await lab.ask(host.path, private[host], 8081))[0] == task
            assert (await lab.ask(lab.outside, private[host], 8081))[:2] == [task, "10.77.0.200"]
            assert (await lab.ask_udp(lab.outside, private[host], 5353)).decode().split()[0] == task
            for address, number in ((host.address, 8080), (private[host], 8080), (host.address, 8081)):
                for place in (lab.outside, host.path, lab.inside(task)):
                    with refused():
                        await lab.ask(place, address, number)
            with refused():
                await lab.ask_udp(lab.outside, host.address, 5353)
            assert not await host.call("verify", repair=False)
        with refused():  # the subnet contains this address, but the swarm gave it to the host
            await lab.ask(lab.inside(task), BACKEND.gateway, 8081)


async def test_a_program_keeps_the_addresses_that_a_port_does_not_have() -> None:
    async with laboratory(1) as lab:
        (task,) = await _web(lab, 1)
        (host,) = lab.hosts
        lab.service("web", "10.0.16.2", ports=(port(8080, host_ip="127.0.0.1"),))
        await lab.apply()
        await lab.serve_tcp(host.path, "program", 8080)
        assert (await lab.ask(host.path, "127.0.0.1", 8080))[0] == task
        assert (await lab.ask(lab.outside, host.address, 8080))[0] == "program"
        lab.withdraw(task)
        await lab.apply()
        with refused():
            await lab.ask(host.path, "127.0.0.1", 8080)
        assert (await lab.ask(lab.outside, host.address, 8080))[0] == "program"


async def test_a_port_of_the_hosts_loopback_is_closed_to_forged_packets() -> None:
    async with laboratory(1) as lab:
        await _web(lab, 1)
        (host,) = lab.hosts
        lab.service("web", "10.0.16.2", ports=(port(8080, host_ip="127.0.0.0/8"),))
        await lab.apply()
        assert await lab.ask(host.path, "127.0.0.2", 8080)
        run("ip", "link", "set", "lo", "down", namespace=lab.outside.name)
        run("ip", "route", "add", "127.0.0.2/32", "via", host.address, namespace=lab.outside.name)
        run("sysctl", "-qw", "net.ipv4.conf.all.route_localnet=1", namespace=lab.outside.name)
        with pytest.raises(TimeoutError):
            await lab.ask(lab.outside, "127.0.0.2", 8080)


async def test_containers_do_not_reach_the_hosts_loopback() -> None:
    async with laboratory(1) as lab:
        (task,) = await _web(lab, 1)
        (host,) = lab.hosts
        await lab.serve_tcp(host.path, "private", 9000)
        with lab.threads.inside(lab.inside(task)):
            run("ip", "link", "set", "lo", "down")
            run("ip", "route", "add", "127.0.0.2/32", "via", BACKEND.gateway, "dev", "eth0")
            run("sysctl", "-qw", "net.ipv4.conf.all.route_localnet=1")
        with pytest.raises(OSError):
            await lab.ask(lab.inside(task), "127.0.0.2", 9000)


async def test_published_ports_outlive_the_agent_and_the_node_that_goes() -> None:
    async with laboratory(3) as lab:
        (task,) = await _web(lab, 1)
        for host in lab.hosts:
            await host.kill()
        for host in lab.hosts:
            assert (await lab.ask(lab.outside, host.address, 8080))[:2] == [task, CLIENT]
        for host in lab.hosts:
            await host.start()
        gone = lab.hosts.pop()
        await lab.apply()
        assert (await lab.ask(lab.outside, lab.hosts[1].address, 8080))[0] == task
        fdb = json.loads(run("bridge", "-json", "fdb", "show", namespace=lab.hosts[0].namespace))
        assert gone.address not in {entry.get("dst") for entry in fdb}
        lab.hosts.append(gone)


async def test_only_hosts_open_connections_on_the_ingress_network() -> None:
    """Proxies are processes of the hosts. A task without its own table can send all that one with a raw socket can."""
    async with laboratory(2) as lab:
        task, other = await _web(lab, 2)
        await lab.serve_tcp(lab.inside(task), "held", 81, hold=True)
        address, (own, remote) = lab.address(task, INGRESS), lab.hosts
        for host in lab.hosts:
            assert (await lab.ask(host.path, address))[:2] == [task, INGRESS.gateway]
        with await lab.connect(remote.path, address, 81) as connection:
            await lab.threads.run(connection.recv, 200)
            assert await own.call("connections", task) >= 1, "a drain must wait for it"

        def in_other(*command: str) -> str:
            return run("nsenter", f"--net={lab.inside(other)}", *command)

        def connects() -> bool:
            program = f"import socket; s = socket.socket(); s.settimeout(0.5); print(s.connect_ex(('{address}', 80)))"
            return in_other(sys.executable, "-Ic", program).strip() == "0"

        in_other("nft", "delete table ip swarm")
        assert not connects()
        in_other("ip", "route", "add", address, "via", INGRESS.gateway, "src", lab.address(other, INGRESS))
        assert not connects(), "through its host"

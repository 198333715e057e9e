"""Networks of standalone containers, in real namespaces: names, ports, isolation, and what survives."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from dnslib import DNSRecord
from swarm.v1 import containers_pb2 as containers

from tests.support.labs.bridges import container_id, published, start
from tests.support.labs.network_lab import BACKEND, INGRESS, Host, Lab, laboratory, port, refused, run, running_resolver
from tests.support.releases import RELEASES, Program

pytestmark = pytest.mark.cluster


async def resolve(lab: Lab, host: Host, name: str, wanted: str, kind: str = "A") -> set[str]:
    path = host.namespace_of(container_id(name))
    reply = DNSRecord.parse(await lab.ask_udp(path, "127.0.0.11", data=DNSRecord.question(wanted, kind).pack()))
    return {str(record.rdata) for record in reply.rr}


@pytest.mark.essential
async def test_a_host_in_no_swarm_publishes_ports_of_its_default_network() -> None:
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        before = run("nft", "list", "ruleset", namespace=host.namespace)
        await host.call("local.start")
        assert running_resolver(host.run_dir) is None and before == run(
            "nft", "list", "ruleset", namespace=host.namespace
        )
        web = await start(host, "web", ports=(published(8080), published(5353, 53, "udp"), published(0, 81)))
        other = await start(host, "other")
        assert [one.endpoints[0].address for one in (web, other)] == ["172.17.0.2", "172.17.0.3"]
        inside, others = host.namespace_of(container_id("web")), host.namespace_of(container_id("other"))
        await lab.serve_tcp(inside, "web")
        await lab.serve_tcp(inside, "second", 81)
        await lab.serve_udp(inside, "dns")
        assert (await lab.ask(lab.outside, host.address, 8080))[:2] == ["web", "192.0.2.200"]
        for path, address in ((lab.outside, host.address), (host.path, "127.0.0.1"), (others, host.address)):
            assert (await lab.ask(path, address, 8080))[0] == "web"
            assert (await lab.ask_udp(path, address, 5353)).startswith(b"dns")
        chosen = web.ports[2].host_port
        assert chosen >= 32768 and (await lab.ask(lab.outside, host.address, chosen))[0] == "second"
        assert (await lab.ask(inside, host.address, 8080))[0] == "web"  # itself
        assert (await lab.ask(others, "172.17.0.2"))[0] == "web"
        await lab.serve_tcp(lab.outside, "outside", 90)
        assert (await lab.ask(others, "192.0.2.200", 90))[:2] == ["outside", host.address]


async def test_a_client_follows_a_udp_port_to_its_next_container() -> None:
    """Conntrack would lead it to the address of the last one as long as it asks."""
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        await host.call("local.start")
        for name in ("first", "second"):
            await start(host, name, ports=(published(5353, 53, "udp"),))
            await lab.serve_udp(host.namespace_of(container_id(name)), name)
            reply = await lab.ask_udp(lab.outside, host.address, 5353, source=("192.0.2.200", 45000))
            assert reply.split()[0] == name.encode()
            await host.call("local.detach", container_id(name))
            await start(host, f"after-{name}")  # has its address now
            with refused():
                await lab.ask_udp(lab.outside, host.address, 5353, source=("192.0.2.200", 45000))


async def test_a_network_with_ipv6_has_names_links_and_the_same_isolation() -> None:
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        await host.call("local.start")
        for name, subnet in (("six", "fd00:6::/64"), ("other", "")):
            pool = containers.AddressPool(subnet=subnet)
            await host.call("local.create", containers.LocalNetworkSpec(name=name, ipv6=pool))
        for path, address in ((host.path, "2001:db8::1/64"), (lab.outside, "2001:db8::2/64")):
            run("ip", "address", "add", address, "dev", "uplink", "nodad", namespace=path.name)
        await start(host, "web")
        endpoint = containers.LocalEndpointSpec(network="six", links=["db:store"], link_local=["fe80::8"])
        await host.call("local.connect", container_id("web"), endpoint)
        await start(host, "db", "six")
        await start(host, "stranger", "other")
        assert await resolve(lab, host, "web", "store") == {"172.18.0.3"}
        assert await resolve(lab, host, "web", "store", "AAAA") == {"fd00:6::3"}
        assert not await resolve(lab, host, "db", "store")
        web, stranger = (host.namespace_of(container_id(name)) for name in ("web", "stranger"))
        assert "fe80::8/64" in run("nsenter", f"--net={web}", "ip", "address")
        for address in ("fd00:6::3", "2001:db8::2"):  # they answer, but nothing listens
            with pytest.raises(ConnectionRefusedError):
                await lab.connect(web, address)
        with pytest.raises(PermissionError):
            await lab.connect(stranger, "fd00:6::3")
        assert await host.call("verify", repair=False) == []


async def test_names_resolve_in_user_defined_networks() -> None:
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        await host.call("local.start")
        shop = await host.call("local.create", containers.LocalNetworkSpec(name="shop", labels={"tier": "web"}))
        assert (shop.spec.subnet, shop.spec.gateway) == ("172.18.0.0/16", "172.18.0.1")
        endpoint = containers.LocalEndpointSpec(network="shop", aliases=["database"], address="172.18.9.9")
        db, web, alone = container_id("db"), container_id("web"), container_id("alone")
        await host.call("local.reserve", db)
        await host.call("local.attach", db, name="db", hostname="postgres", endpoints=[endpoint])
        await start(host, "web", "shop")
        await start(host, "alone")
        await lab.serve_tcp(host.namespace_of(db), "db")
        for name in ("db", "Database", db[:12], "postgres", "db.shop"):
            assert await resolve(lab, host, "web", name) == {"172.18.9.9"}
        assert await resolve(lab, host, "alone", "db") == set()
        with pytest.raises(OSError):
            await lab.ask(host.namespace_of(alone), "172.18.9.9")

        connected = await host.call("local.connect", alone, containers.LocalEndpointSpec(network=shop.id[:9]))
        assert connected.address == "172.18.0.3"
        assert (await lab.ask(host.namespace_of(alone), "172.18.9.9"))[:2] == ["db", "172.18.0.3"]
        assert await resolve(lab, host, "alone", "db") == {"172.18.9.9"}
        assert await resolve(lab, host, "db", "alone") == {"172.18.0.3"}
        await host.call("local.rename", alone, "friend")
        assert await resolve(lab, host, "db", "friend") == {"172.18.0.3"} and not await resolve(
            lab, host, "db", "alone"
        )
        with pytest.raises(AssertionError, match="endpoint with name friend already exists in network shop"):
            await host.call("local.connect", alone, containers.LocalEndpointSpec(network="shop"))
        with pytest.raises(AssertionError, match="network shop has active endpoints"):
            await host.call("local.remove", "shop")

        await lab.serve_tcp(lab.outside, "outside", 90)
        await host.call("local.disconnect", alone, "bridge")  # its way outside
        assert (await lab.ask(host.namespace_of(alone), "192.0.2.200", 90))[0] == "outside"
        await host.call("local.disconnect", alone, "shop")
        assert await resolve(lab, host, "db", "friend") == set()
        for id_ in (db, web, alone):
            await host.call("local.detach", id_)
        await host.call("local.remove", "shop")
        assert [network.spec.name for network in await host.call("local.networks")] == ["bridge", "host", "none"]
        assert "172.18" not in run("ip", "route", namespace=host.namespace)


async def test_an_internal_network_has_no_way_out_and_a_lonely_container_no_network() -> None:
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        await host.call("local.start")
        spec = containers.LocalNetworkSpec(name="closed", internal=True, subnet="10.9.0.0/24", gateway="10.9.0.254")
        await host.call("local.create", spec)
        first = await start(host, "first", "closed", ports=(published(8080),))
        assert first.endpoints[0].address == "10.9.0.1" and not first.ports
        await start(host, "second", "closed")
        await start(host, "third")
        lonely = await start(host, "lonely", "none")
        assert lonely.endpoints[0].network == "none" and not lonely.endpoints[0].address
        path = host.namespace_of(container_id("first"))
        await lab.serve_tcp(path, "first")
        await lab.serve_tcp(lab.outside, "outside", 90)
        assert (await lab.ask(host.namespace_of(container_id("second")), "10.9.0.1"))[0] == "first"
        assert (await lab.ask(host.path, "10.9.0.1"))[0] == "first"
        for source, address, number in (
            (path, "192.0.2.200", 90),
            (host.namespace_of(container_id("third")), "10.9.0.1", 80),
        ):
            with pytest.raises(OSError):
                await lab.ask(source, address, number)
        onhost = await start_on_host(host)
        assert onhost.network.namespace is None


async def start_on_host(host: Host) -> Any:
    wanted = [containers.LocalEndpointSpec(network="host")]
    return await host.call("local.attach", container_id("h"), name="h", hostname="h", endpoints=wanted)


async def test_each_port_belongs_to_one_container_service_or_program() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        await host.call("local.start")
        lab.service("proxy", "10.0.16.2", ports=(port(443),))
        task = lab.task(host, "proxy", 1, networks=(BACKEND, INGRESS))
        await lab.deploy()
        await lab.serve_tcp(lab.inside(task), "proxy")
        await lab.serve_tcp(host.path, "sshd", 22)
        await start(host, "web", ports=(published(8080), published(90, host_ip="127.0.0.1")))
        await lab.serve_tcp(host.namespace_of(container_id("web")), "web")
        for number, words in (
            (8080, "Bind for 0.0.0.0:8080 failed: port is already allocated$"),
            (90, "Bind for 0.0.0.0:90 failed: port is already allocated$"),
            (443, 'Bind for 0.0.0.0:443 failed: port is already allocated: service "proxy" of the swarm publishes it'),
            (22, r"Bind for 0.0.0.0:22 failed: port is already allocated: python\d* \(pid \d+\) uses it"),
        ):
            with pytest.raises(AssertionError, match=words):
                await start(host, "other", ports=(published(number),))
        await start(host, "other", ports=(published(90, host_ip=host.address),))
        await lab.serve_tcp(host.namespace_of(container_id("other")), "other")
        assert (await lab.ask(host.path, "127.0.0.1", 90))[0] == "web"
        assert (await lab.ask(lab.outside, host.address, 90))[0] == "other"

        assert await host.call("port_conflicts", {("tcp", 8080), ("tcp", 8081)}) == {("tcp", 8080): "container web"}
        # A service that comes later does not get the port, until the container is gone.
        lab.service("proxy", "10.0.16.2", ports=(port(443), port(8080)))
        await lab.apply()
        assert (await host.call("port_conflicts")) == {("tcp", 8080): "container web"}
        assert (await lab.ask(lab.outside, host.address, 8080))[0] == "web"
        # Tasks and standalone containers reach each other through published ports only.
        path = host.namespace_of(container_id("web"))
        assert (await lab.ask(path, host.address, 443))[0] == "proxy"
        assert (await lab.ask(lab.inside(task), host.address, 8080))[0] == "web"
        for source, address in ((path, lab.address(task)), (lab.inside(task), "172.17.0.2")):
            with pytest.raises(OSError):
                await lab.ask(source, address)
        await host.call("local.detach", container_id("web"))
        await host.call("port_conflicts")
        assert (await lab.ask(lab.outside, host.address, 8080))[0] == "proxy"


async def test_containers_survive_the_agent_and_the_membership() -> None:
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        await host.call("local.start")
        await host.call("local.create", containers.LocalNetworkSpec(name="shop"))
        await start(host, "web", "shop", ports=(published(8080),))
        await start(host, "client", "shop")
        await lab.serve_tcp(host.namespace_of(container_id("web")), "web")

        async def works() -> None:
            assert (await lab.ask(lab.outside, host.address, 8080))[0] == "web"
            assert await resolve(lab, host, "client", "web") == {"172.18.0.2"}

        await works()
        await host.kill()
        await works()
        await host.start(swarm=False)
        await host.call("local.start")
        await works()
        with pytest.raises(AssertionError, match="port is already allocated"):
            await start(host, "other", ports=(published(8080),))
        # The host joins a swarm and leaves it.
        await host.call("start")
        task = lab.task(host, "proxy", 1)
        await lab.deploy()
        assert await host.call("attached") == {task}
        await works()
        await host.call("clear")
        assert "sw1001" not in run("ip", "link", namespace=host.namespace) and not host.namespace_of(task).exists()
        await works()
        # The same addresses, if they are free.
        before = [containers.LocalEndpoint(network_id=(await host.call("local.get", "shop")).id, address="172.18.0.3")]
        await host.call("local.detach", container_id("web"))
        await host.call("local.detach", container_id("client"))
        assert (await start(host, "client", "shop", before=before)).endpoints[0].address == "172.18.0.3"


LAST_RELEASE = """
import asyncio, sys
from pathlib import Path
from agent.network.plane import LinuxDataPlane

async def main(state, run):
    plane = LinuxDataPlane(state, run)
    await plane.start()
    await plane.clear()
    await plane.stop()

asyncio.run(main(*map(Path, sys.argv[1:])))
"""


async def test_the_last_release_leaves_them_alone(tmp_path: Path) -> None:
    """The host goes back to it, joins a swarm, leaves it, and is updated again."""
    release = Program.of(max(RELEASES), tmp_path)
    older = release.root
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        await host.call("local.start")
        await host.call("local.create", containers.LocalNetworkSpec(name="shop"))
        await start(host, "web", "shop", ports=(published(8080),))
        await lab.serve_tcp(host.namespace_of(container_id("web")), "web")
        await host.kill()
        words = (release.interpreter, "-c", LAST_RELEASE, host.directory / "state", host.run_dir)
        path = f"PYTHONPATH={older / 'proto'}:{older}"
        await asyncio.to_thread(run, "env", f"--chdir={older}", path, *words, namespace=host.namespace)
        assert (await lab.ask(lab.outside, host.address, 8080))[0] == "web"
        await host.start(swarm=False)
        await host.call("local.start")
        assert (await lab.ask(lab.outside, host.address, 8080))[0] == "web"
        assert await resolve(lab, host, "web", "web") == {"172.18.0.2"}

"""The data plane restores what other programs change, and its own changes raise no alarm."""

import pytest
from swarm.v1 import types_pb2 as types

from tests.support.labs.bridges import container_id, published, start
from tests.support.labs.network_lab import BACKEND, INGRESS, Host, laboratory, run

pytestmark = pytest.mark.cluster


async def healed(host: Host, command: str) -> str:
    """Runs the command on the host, and returns the report of the repair. One repair must be enough."""
    await host.call("drift.pause")  # or a repair could begin between two steps of the command
    run("sh", "-c", command, namespace=host.namespace)
    await host.call("drift.resume")
    report: str = await host.call("drift.repaired")
    assert await host.call("verify", repair=False) == [], command
    return report


async def test_the_networks_of_the_swarm_heal() -> None:
    async with laboratory(2) as lab:
        host, other = lab.hosts
        lab.service("web", "10.0.16.2", ports=(types.PortConfig(published_port=8080, target_port=80),))
        web, client = lab.task(host, "web", 1, networks=(BACKEND, INGRESS)), lab.task(other, "client", 1)
        await lab.deploy()
        await lab.serve_tcp(lab.inside(web), "web")
        await host.call("drift.start")
        ports = "for port in $(ip -o link | grep -o 'sv[0-9a-f]\\{12\\}'); do ip link %s; done"
        for command, said in {
            "nft flush ruleset": "table ip swarm is gone",
            "ip link del sw1001; ip link set sx1000 down": "the devices of network backend",
            "sysctl -qw net.ipv4.ip_forward=0": "ip_forward",
            "ip link set sx1001 address 02:00:00:00:00:09": "1 addresses of other nodes' containers",
            ports % "set $port down": "is not connected",
            ports % "del $port": "of a container is gone",
        }.items():
            assert said in await healed(host, command)
            assert (await lab.ask(lab.inside(client), "10.0.16.2"))[0] == "web", command
            for entrance in lab.hosts:
                assert (await lab.ask(lab.outside, entrance.address, 8080))[0] == "web", command


async def test_standalone_containers_and_builds_heal_on_a_host_in_no_swarm() -> None:
    async with laboratory(1, swarm=False) as lab:
        (host,) = lab.hosts
        await lab.serve_tcp(lab.outside, "outside")
        await host.call("local.start")
        await host.call("drift.start")
        build = await host.call("drift.open_build")
        report = await healed(host, "nft flush ruleset; ip link del swbuild0; sysctl -qw net.ipv4.ip_forward=0")
        for part in ("swarm_forwarding", "swarm_build_0 is gone", "ip_forward", "of a build"):
            assert part in report
        assert (await lab.ask(build, "192.0.2.200"))[0] == "outside"
        await host.call("drift.close_build")

        await start(host, "box", "bridge", ports=(published(8080),))
        await lab.serve_tcp(host.namespace_of(container_id("box")), "box")
        bridge = "$(ip -o link | grep -om1 'swl[0-9a-f]*' | head -1)"
        for command in ("nft flush ruleset", f"ip link del {bridge}", f"ip address flush dev {bridge}"):
            await healed(host, command)
            assert (await lab.ask(lab.outside, host.address, 8080))[0] == "box", command


async def test_an_update_that_meets_a_flushed_ruleset_works_and_the_flush_is_still_reported() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        await host.call("local.start")
        await start(host, "first", "bridge")
        lab.service("web", "10.0.16.2", ports=(types.PortConfig(published_port=8080, target_port=80),))
        await lab.deploy()
        run("nft", "flush ruleset", namespace=host.namespace)

        web = lab.task(host, "web", 1, networks=(BACKEND, INGRESS))
        await lab.deploy()
        await start(host, "box", "bridge", ports=(published(8081),))
        await lab.serve_tcp(lab.inside(web), "web")
        await lab.serve_tcp(host.namespace_of(container_id("box")), "box")
        assert [(await lab.ask(lab.outside, host.address, port))[0] for port in (8080, 8081)] == ["web", "box"]
        report = "\n".join(await host.call("verify", repair=True))
        assert "table ip swarm is gone" in report and "table ip swarm_local is gone" in report
        assert await host.call("verify", repair=False) == []


async def test_tasks_that_come_and_go_raise_no_alarm_and_other_tables_only_concern_the_firewall() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        lab.service("web", "10.0.16.2", ports=(types.PortConfig(published_port=8080, target_port=80),))
        assert await host.call("drift.changes") == "NONE"
        lab.task(host, "web", 1, networks=(BACKEND, INGRESS))
        await lab.deploy()
        await host.call("drift.changes")  # new networks are compared once
        task = lab.task(host, "web", 2, networks=(BACKEND, INGRESS))
        await lab.deploy()
        assert await host.call("verify", repair=False) == []
        await host.call("detach", task)
        assert await host.call("drift.changes") == "NONE"
        run("nft", "add", "table", "ip", "other", namespace=host.namespace)
        assert await host.call("drift.changes") == "RULESET"

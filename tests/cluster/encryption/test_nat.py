"""Hosts behind NAT, and hosts with a private network for their tunnels. The swarm's firewall is on in all labs."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.basics.names import AGENT_METRICS_PORT
from swarm.network.mesh import port_of

from orchestrator.lab.layout import HOME, HOME_ROUTER
from tests.support.https.site import Site
from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.hosts import isolate, join, run_in
from tests.support.labs.secret_page import project, run_everywhere
from tests.support.labs.wire import SECRET, Pair, capture, socket_in
from tests.support.waiting import eventually

CLOSED_FIREWALL = """table inet filter {
 chain input { type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; }
 chain forward { type filter hook forward priority 0; policy drop; }
}"""


def rules(lab: TestLab, host: str) -> str:
    return lab.swarmctl("lab", "exec", host, "--", "nft", "list", "table", "inet", "filter")


def connection(lab: TestLab, host: str) -> str:
    return " ".join(lab.swarmctl("node", "inspect", "--pretty", host).split())


def key_files(lab: TestLab) -> set[Path]:
    """Their names are the generations."""
    return {path for host in lab.layout.hosts for path in host.run_directory.glob("wireguard/*.key")}


def leave(lab: TestLab, host: str) -> None:
    lab.swarmctl("swarm", "leave", node=host)
    lab.swarmctl("node", "rm", "--force", host)


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestLab]:
    """w2 and w3 are behind NAT and run `web`. The database begins on w2. Each host has a closed firewall."""
    with temporary_lab(1, 3, with_registry=False, nat=2) as lab:
        isolate(lab)
        lab.swarmctl("swarm", "update", "--firewall")
        for each in lab.layout.hosts:
            run_in(each.namespace, "nft", CLOSED_FIREWALL)
        for each in lab.layout.hosts:
            eventually(lambda name=each.name: "swarmctl" in rules(lab, name))
        for availability in ("pause", "active"):
            for host in ("m1", "w1", "w3"):
                lab.swarmctl("node", "update", "--availability", availability, host)
            if availability == "pause":
                compose = f"{project(tmp_path_factory.mktemp('shop'))}/compose.yaml"
                lab.swarmctl("stack", "deploy", "-c", compose, "shop", timeout=180)
        lab.wait_running("shop_web", 2, timeout=60)
        yield lab


def test_a_stack_serves_https_from_behind_nat_without_plain_text(shop: TestLab) -> None:
    authority = eventually(lambda: shop.swarmctl("route", "ca"))
    site = Site("shop.localhost", shop.host("m1").address, authority)
    with capture(shop) as seen:
        eventually(lambda: all(site.request().body == SECRET for _ in range(4)), timeout=60)
        for task in shop.running("shop_web"):
            assert shop.swarmctl("exec", task.id, "cat", "/www/index.html") == SECRET.decode()
        assert shop.swarmctl("service", "logs", "--raw", "shop_web").split() == ["started"] * 2
    assert (seen.plain, seen.vxlan, bool(seen.ports)) == (0, 0, True)
    assert "is behind NAT" in shop.refused("node", "promote", "w2")[1]
    assert shop.run("doctor").returncode == 0, shop.run("doctor").stdout


def test_prometheus_on_a_node_reaches_agents_behind_nat(shop: TestLab) -> None:
    address = shop.nodes()["w2"]["description"]["address"]
    with socket_in(shop.host("w1").namespace_path) as client:
        assert client.connect_ex((address, AGENT_METRICS_PORT)) == 0


def test_volumes_are_copied_out_of_nat_and_into_it(shop: TestLab) -> None:
    def write_and_wait_for_copies(primary: str) -> None:
        eventually(lambda: [task.node for task in shop.running("shop_db")] == [primary], timeout=60)
        shop.swarmctl("exec", "shop_db.1", "touch", f"/data/{primary}")
        for host in shop.layout.hosts:
            if host.name != primary:
                copy = host.state_directory / "volumes/.copies/shop_data/complete/content" / primary
                eventually(copy.exists, timeout=60)

    write_and_wait_for_copies("w2")
    shop.swarmctl("service", "move", "shop_db", "w1")
    write_and_wait_for_copies("w1")


def test_an_image_of_a_node_behind_nat_reaches_the_others(shop: TestLab, tmp_path: Path) -> None:
    shop.swarmctl("image", "build", "-t", "home", project(tmp_path, b"home"), node="w3")
    shop.swarmctl("image", "push", "--node", "w3", "home")
    shop.swarmctl("service", "create", "--name=home", "--mode=global", "home")
    assert len(shop.running("home")) == 4


def test_doctor_finds_a_router_that_blocks_the_port_of_the_next_keys(shop: TestLab) -> None:
    (key,) = shop.nodes()["w2"]["description"]["mesh"]["peer"]["keys"]
    router, port = shop.host("w2").router_namespace, port_of(int(key["generation"]) + 1)
    rule = f"type filter hook forward priority 0; udp dport {port} drop;"
    run_in(router, "nft", f"add table inet home {{ chain outgoing {{ {rule} }}; }}")
    try:
        said = " ".join(shop.run("doctor").stdout.split())
    finally:
        run_in(router, "nft", "delete table inet home")
    assert said.count(f"gets no packets from w2 at UDP port {port}") == 2 and "routers of hosts behind NAT" in said, (
        said
    )


def test_nodes_connect_directly_also_with_new_keys_and_a_new_outer_address(shop: TestLab) -> None:
    pair = Pair(shop, "shop_web", "w2", "w3")
    eventually(lambda: "Direct to: w3" in connection(shop, "w2"), timeout=60)
    with pair.connection() as exchange:
        eventually(lambda: "Direct to: w2" in connection(shop, "w3"))
        with pair.lossless():
            shop.swarmctl("swarm", "rotate-keys")
        assert "Direct to: w3" in connection(shop, "w2")
        exchange()

        outer = shop.new_address("w2")
        isolate(shop)
        eventually(lambda: f"Outer address: {outer}:" in connection(shop, "w2"), timeout=60)
        pair.wait_connected()
        exchange()
    assert shop.state("w2") == "ready"
    eventually(lambda: shop.swarmctl("service", "logs", "--raw", "shop_web").split() == ["started"] * 2)


def test_random_ports_need_the_relay(tmp_path: Path) -> None:
    with temporary_lab(1, 2, with_registry=False, nat=2, random_ports=True) as lab:
        isolate(lab)
        leave(lab, "w2")
        lab.swarmctl("swarm", "update", "--firewall", "--allow-from", lab.host("w2").outer_address)
        assert "cannot be a manager" in join(lab, "w2", "--behind-nat", role="manager").stderr
        assert "join again with --behind-nat" in join(lab, "w2").stderr
        leave(lab, "w2")
        done = join(lab, "w2", "--behind-nat")
        assert (done.returncode, done.stderr) == (0, "")
        lab.swarmctl("swarm", "update", "--allow-from-rm", lab.host("w2").outer_address)
        lab.kill("w2")
        lab.start("w2")
        isolate(lab)
        lab.wait_ready()

        run_everywhere(lab, tmp_path)
        pair = Pair(lab, "web", "w1", "w2")
        pair.wait_connected()
        lab.swarmctl("swarm", "snapshot", "save", str(tmp_path / "state"))
        saved = key_files(lab)
        with pair.connection() as exchange:
            exchange()
            lab.swarmctl("swarm", "rotate-keys")
            exchange()
        assert "Relay: m1 Relayed to: w2" in connection(lab, "w1")

        # The snapshot has keys that the nodes have deleted.
        lab.swarmctl("swarm", "snapshot", "restore", "--force", str(tmp_path / "state"), node="m1")
        lab.wait_ready()
        eventually(lambda: key_files(lab) == saved)
        eventually(lambda: Pair(lab, "web", "w1", "w2")).wait_connected()


def test_tunnels_take_the_private_network(tmp_path: Path) -> None:
    with temporary_lab(1, 1, with_registry=False) as lab:
        isolate(lab)
        first, second = lab.layout.hosts
        run_in(first.namespace, "ip", "link", "add", "eth1", "type", "veth", "peer", "eth1", "netns", second.namespace)
        for number, host in enumerate(lab.layout.hosts, 1):  # in the subnet that ingress usually gets
            lab.swarmctl("swarm", "leave", "--force", node=host.name)
            run_in(host.namespace, "ip", "address", "add", f"10.0.0.{number}/24", "dev", "eth1")
            run_in(host.namespace, "ip", "link", "set", "eth1", "up")
        init = ("swarm", "init", "--advertise-addr", first.address, "--firewall", "--allow-from", second.address)
        assert "an IP address of this host" in lab.refused(*init, "--data-path-addr=10.0.0.2", node="m1")[1]
        assert "loopback" in lab.refused(*init, "--data-path-addr=lo", node="m1")[1]
        lab.swarmctl(*init, "--data-path-addr=eth1", node="m1")
        done = join(lab, "w1", "--data-path-addr=10.0.0.2")
        assert (done.returncode, done.stderr) == (0, "")

        run_everywhere(lab, tmp_path)
        pair = Pair(lab, "web", "m1", "w1")
        for encrypted in ("--no-encrypted", "--encrypted"):
            with capture(lab) as public:
                lab.swarmctl("swarm", "update", encrypted)
                pair.wait_connected()
                with pair.connection() as exchange:
                    exchange()
                assert lab.run("doctor").returncode == 0, lab.run("doctor").stdout
            assert (public.plain, public.vxlan, public.ports) == (0, 0, set())

        restore = ("swarm", "snapshot", "restore", str(tmp_path / "state"), "--advertise-addr", first.address)
        lab.swarmctl("swarm", "snapshot", "save", str(tmp_path / "state"), node="m1")
        refusal = lab.refused(*restore, "--force", f"--data-path-addr={first.address}", node="m1")[1]
        assert "keeps its data path 10.0.0.1" in " ".join(refusal.split())
        lab.swarmctl("swarm", "leave", "--force", node="m1")
        lab.swarmctl(*restore, "--data-path-addr=eth1", node="m1")
        lab.wait_ready()
        lab.wait_running("web", 2)
        with capture(lab) as public:
            eventually(lambda: Pair(lab, "web", "m1", "w1")).wait_connected()
        assert (public.plain, public.vxlan, public.ports) == (0, 0, set())


def test_nodes_behind_one_router_connect_at_their_local_addresses(tmp_path: Path) -> None:
    with temporary_lab(1, 2, with_registry=False, nat=2, random_ports=True) as lab:
        isolate(lab)
        leave(lab, "w2")
        router, moved = lab.host("w1").router_namespace, lab.host("w2").namespace
        run_in(moved, "ip", "link", "delete", "eth0")
        run_in(
            router,
            "sh", "-ec",
            f"""ip link add home up type bridge
            ip address flush dev lan
            ip address add {HOME_ROUTER}/{HOME.prefixlen} dev home
            ip link set lan master home
            ip link add lan2 up master home type veth peer eth0 netns {moved}
            ip -n {moved} address add {HOME[3]}/{HOME.prefixlen} dev eth0
            ip -n {moved} link set eth0 up
            ip -n {moved} route add default via {HOME_ROUTER}""",
        )  # fmt: skip
        run_in(lab.host("w1").namespace, "ip", "neighbour", "flush", "dev", "eth0")
        assert join(lab, "w2", "--behind-nat").returncode == 0
        lab.wait_ready()

        run_everywhere(lab, tmp_path)
        pair = Pair(lab, "web", "w1", "w2")
        eventually(lambda: "Direct to: w2" in connection(lab, "w1"), timeout=60)
        eventually(lambda: "Direct to: w1" in connection(lab, "w2"))
        assert f"Outer address: {lab.host('w1').outer_address}:" in connection(lab, "w2")
        with pair.connection() as exchange:
            run_in(router, "ip", "link", "set", "eth0", "down")  # so the relay cannot carry it
            exchange()
            run_in(router, "ip", "link", "set", "eth0", "up")

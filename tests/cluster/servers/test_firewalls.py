"""One swarm whose servers each have another firewall: the real ufw, firewalld, nftables.service and Docker."""

import re
from collections.abc import Iterator

import pytest
from swarm.network.mesh import HOSTS, address_in

from tests.support.servers import Host, Site, servers
from tests.support.servers.reachability import CLUSTER_PORTS, CONNECT, reached, soon
from tests.support.servers.site import WEB, enable_firewall

pytestmark = pytest.mark.cluster

TUNNEL_PORT = 7789
INGRESS, HOST_MODE, STANDALONE = 8080, 8081, 8082
PROXY_PORTS = (80, 443)
# Suite, firewall, and the command that reloads it. The first two are managers.
SERVERS = (
    ("bookworm", "ufw", "ufw reload"),
    ("trixie", "firewalld", "firewall-cmd --reload"),  # it owns its table
    ("bookworm", "firewalld", "firewall-cmd --reload"),
    ("trixie", "Docker", "systemctl restart docker; ufw allow 22/tcp; ufw --force enable"),
    ("bookworm", "nftables", "systemctl restart nftables"),
)


@pytest.fixture
def site() -> Iterator[Site]:
    with servers([suite for suite, _, _ in SERVERS], installed=True, firewall=None) as made:

        def prepare(host: Host) -> None:
            firewall = SERVERS[made.hosts.index(host)][1]
            if firewall == "Docker":
                host.put("/etc/docker/daemon.json", '{"storage-driver": "vfs"}')
                host.install("docker.io")
            else:
                enable_firewall(host, firewall)

        made.each(prepare)
        made.laptop.run("setsid --fork python3 -m http.server 8000 </dev/null >/dev/null 2>&1")
        yield made


def join(site: Site, host: Host, role: str = "worker", **options):
    token = site.hosts[0].swarmctl("swarm", "join-token", "--quiet", role).stdout.strip()
    return host.swarmctl("swarm", "join", "--token", token, site.hosts[0].address, **options)


def assert_swarm_works(site: Site) -> None:
    """All published ports and proxies respond, containers reach the outside, and members reach each other."""
    listening = {f"{host.name}:{port}" for host in site.hosts[:2] for port in CLUSTER_PORTS}
    listening |= {f"{host.name}:7946" for host in site.hosts}

    def works(host: Host) -> None:
        def fetch(port: int, times: int = 1) -> set[str]:
            urls = f" http://{host.address}:{port}/" * times
            return set(site.laptop.run(f"curl --fail-early -fsS -m 2 {urls}").stdout.split())

        soon(lambda: fetch(HOST_MODE) and fetch(STANDALONE))
        soon(lambda: len(fetch(INGRESS, len(SERVERS))) == len(SERVERS))  # through the tunnel to each other node
        soon(
            lambda: host.swarmctl(
                "exec", "alone", "timeout", "3", "wget", "-qO-", f"http://{site.laptop.address}:8000/"
            )
        )
        soon(lambda: reached(host, site.hosts) == listening)
        soon(lambda: len(reached(site.laptop, [host], PROXY_PORTS)) == len(PROXY_PORTS))

    site.each(works)
    soon(lambda: reached(site.laptop, site.hosts, (22, *CLUSTER_PORTS)) == {f"{host.name}:22" for host in site.hosts})
    soon(lambda: "firewall" not in site.hosts[0].swarmctl("status", check=False).stdout)


def assert_ipv6_works(site: Site) -> None:
    """Gives the hosts IPv6 addresses. Published ports and the proxy respond there, and a removed port is closed again."""
    site.laptop.run("ip address add fd00:77::ff/64 dev eth0 nodad", user="root")

    def works(host: Host) -> None:
        address = f"fd00:77::{site.hosts.index(host) + 1}"
        host.run(f"ip address add {address}/64 dev eth0 nodad; swarmctl run -d --name six -p [{address}]:8086:80 web")
        for port in (INGRESS, HOST_MODE, STANDALONE, 8086, 80):
            soon(lambda port=port: site.laptop.run(f"curl -sS -m 2 'http://[{address}]:{port}/'"))
        host.swarmctl("rm", "--force", "six")
        soon(lambda: not re.search("dport .*8086", host.run("nft list ruleset").stdout))

    site.each(works)


def our_rules(host: Host) -> list[str]:
    patterns = ("swarm_firewall", "mark (?:& .*)?0x53000000.*accept", r"sw\*.*trusted", "dport 7946.*accept")
    return re.findall("|".join(patterns), host.run("nft list ruleset").stdout)


def test_a_swarm_works_behind_every_firewall_and_only_members_reach_its_ports(site: Site) -> None:
    first, second, third, beside_docker, last = site.hosts
    first.swarmctl(
        "swarm", "init", "--advertise-addr", first.address, "--data-path-port", TUNNEL_PORT, "--no-encrypted"
    )

    # Without the setting the firewall stays closed, and the messages say what to run.
    soon(lambda: "(ufw) that blocks published ports" in first.swarmctl("status", check=False).stdout)
    assert "swarm update --firewall" in first.swarmctl("doctor", check=False).stdout
    assert f"--firewall --allow-from {second.address}" in join(site, second, check=False).stderr

    allowed = [host.address for host in site.hosts[1:]]
    first.swarmctl("swarm", "update", "--firewall", *(f"--allow-from={each}" for each in allowed))
    assert "--allow-from" in first.swarmctl("swarm", "join-token", "worker").stdout
    site.each(lambda host: join(site, host, "manager" if host is second else "worker"), site.hosts[1:])
    first.swarmctl("swarm", "update", *(f"--allow-from-rm={each}" for each in allowed))
    # From now on this node's connections would have a source that it does not advertise.
    last.run("ip address add 192.168.77.99/32 dev eth0; ip route replace 192.168.77.0/24 dev eth0 src 192.168.77.99")

    first.run(WEB)
    first.swarmctl("swarm", "update", "--proxy-constraint-add", "node.platform.os==linux")
    ports = ("--domain", "web.test,port=80", "-p", f"{INGRESS}:80", "-p", f"mode=host,published={HOST_MODE},target=80")
    first.swarmctl("service", "create", "--name", "web", "--mode", "global", *ports, "web")
    site.each(lambda host: host.run(f"swarmctl run -d --name alone --restart always -p {STANDALONE}:80 web"))
    assert_swarm_works(site)
    assert_ipv6_works(site)

    dockerfile = f"FROM web\nRUN timeout 30 wget -qO- http://{site.laptop.address}:8000/\n"
    for host in (first, second):
        host.put("built/Dockerfile", dockerfile)
        host.swarmctl("image", "build", "--no-cache", "-t", "built", "built")

    # A volume's copy goes from one worker to another.
    first.swarmctl("volume", "create", "--copies", len(SERVERS) - 1, "data")
    placed = ("--constraint", f"node.hostname=={last.name}", "--mount", "source=data,target=/data")
    first.swarmctl("service", "create", "--name", "db", *placed, "web")
    soon(lambda: f"{third.name} (copy" in first.swarmctl("volume", "ls").stdout)
    first.swarmctl("service", "rm", "db")

    site.each(lambda host: host.run(SERVERS[site.hosts.index(host)][2]))
    assert_swarm_works(site)
    beside_docker.run("iptables --list-rules")  # it can still read its table

    # The operator's own rules count, and other machines can be allowed.
    first.run(f"ufw route deny from {site.laptop.address}")
    assert not reached(site.laptop, [first], (INGRESS,))
    first.run(f"ufw route delete deny from {site.laptop.address}")
    first.swarmctl("swarm", "update", "--allow-from", site.laptop.address, "--allow-from", "192.168.77.0/30")
    soon(lambda: reached(site.laptop, [second]) == {f"{second.name}:2377", f"{second.name}:2378"})
    first.swarmctl("swarm", "update", "--allow-from-rm", site.laptop.address, "--allow-from-rm", "192.168.77.0/30")

    # The two managers have no quorum until both have opened their firewalls from what they stored.
    site.each(Host.kill)
    site.each(Host.boot)
    assert_swarm_works(site)

    # Encryption needs other ports, and nodes behind NAT call agents at their addresses in the mesh.
    first.swarmctl("swarm", "update", "--encrypted")
    assert_swarm_works(site)
    agents = {f"{address_in(HOSTS, number)}:7946" for number in range(1, len(SERVERS) + 1)}
    soon(lambda: set(last.run(f"python3 - {' '.join(agents)}", stdin=CONNECT).stdout.split()) == agents)

    # A removed node must still hear of it from both managers, or its tasks would keep running.
    third.run("systemctl stop swarmd")
    first.swarmctl("node", "rm", "--force", third.name)
    soon(lambda: reached(third, [first, second, beside_docker, last]) == {f"{first.name}:2378", f"{second.name}:2378"})
    third.run("systemctl start swarmd")
    soon(lambda: "inactive" in third.swarmctl("info", check=False).stdout)
    soon(lambda: not our_rules(third))
    third.run('test -z "$(pgrep -u haproxy)"; test ! -e /run/swarm/proxy')

    first.swarmctl("service", "update", "--domain-rm", "web.test", "web")
    for host in (first, second, beside_docker, last):
        soon(lambda host=host: "dport 443" not in host.run("nft list ruleset").stdout)

    # The operator opens only the managers' port by hand, so nodes can report what else their firewalls block.
    first.run("ufw allow 2378/tcp")
    second.run("firewall-cmd --add-port=2378/tcp")
    first.swarmctl("swarm", "update", "--no-firewall")
    for host in (first, second, beside_docker, last):
        soon(lambda host=host: not our_rules(host))
    for firewall in ("ufw", "firewalld", "nftables"):
        soon(lambda name=firewall: f"({name}) that blocks" in first.swarmctl("status", check=False).stdout)

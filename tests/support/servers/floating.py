"""A site behind one floating address, on three managers that each have another firewall."""

import contextlib
import re
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.servers.host import Host
from tests.support.servers.site import Site, enable_firewall, servers
from tests.support.waiting import eventually

SERVERS = (("bookworm", "ufw"), ("trixie", "firewalld"), ("bookworm", "nftables"))
ADDRESS, DOMAIN = "192.168.77.100", "shop.test"
ROUTE, PUBLISHED = f"https://{DOMAIN}/", f"http://{ADDRESS}:8080/"
TIMEOUT = 300.0  # seconds
_LOG = "/run/swarm/proxy/floating/keepalived.log"


@dataclass(frozen=True)
class FloatingSite:
    site: Site

    def holders(self) -> list[Host]:
        running = (host for host in self.site.hosts if host.running)
        return [host for host in running if host.run(f"ip -o address show to {ADDRESS}").stdout]

    def holder(self) -> Host:
        """Waits until one server has the address, and the route and the published port respond there."""

        def serving() -> Host:
            self.site.laptop.run(f"curl --fail-early -fsS -m 3 {ROUTE} {PUBLISHED}")
            holders = self.holders()
            assert len(holders) == 1, holders
            return holders[0]

        return eventually(serving, timeout=TIMEOUT, period=0.5)

    def leader(self) -> Host:
        listed = self.site.hosts[0].swarmctl("node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}").stdout
        return next(host for host in self.site.hosts if f"{host.name} Leader" in listed)

    def settle(self) -> Host:
        """Waits until all tasks run, and each server could take the address over. Returns the holder."""
        first = self.site.hosts[0]

        def settled() -> bool:
            logs = self.site.each(lambda host: host.run(f"cat {_LOG}").stdout)
            assert all("VRRP_Script(health) succeeded" in log for log in logs), logs
            states = [re.findall(r"Entering (\w+) STATE", log) for log in logs]
            assert sorted(state for each in states for state in each[-1:]) == ["BACKUP", "BACKUP", "MASTER"]
            assert "shop 3/3" in first.swarmctl("service", "ls", "--format", "{{.Name}} {{.Replicas}}").stdout
            assert "Unreachable" not in first.swarmctl("node", "ls").stdout
            return True

        self.site.wait_ready()
        eventually(settled, timeout=TIMEOUT, period=1)
        return self.holder()

    def move_to(self, host: Host) -> None:
        """Makes it the only proxy node for a moment."""
        if self.settle() is not host:
            host.swarmctl("swarm", "update", f"--proxy-constraint-add=node.hostname=={host.name}")
            eventually(lambda: self.holders() == [host], timeout=TIMEOUT, period=0.5)
            host.swarmctl("swarm", "update", f"--proxy-constraint-rm=node.hostname=={host.name}")
            assert self.settle() is host

    def upgrade(self) -> None:
        """Rolls out another build of this checkout from the laptop."""
        laptop, current = self.site.laptop, "readlink /usr/lib/swarmctl/current"
        before = self.site.hosts[0].run(current).stdout
        laptop.run("echo '# changed' | tee -a /opt/client/lib/*/site-packages/agent/__init__.py", user="root")
        laptop.swarmctl("swarm", "upgrade", timeout=900)
        assert before not in self.site.each(lambda host: host.run(current).stdout)


def cut_power(host: Host) -> None:
    """The link goes first. Otherwise the kernel would tell the peers that the host's connections are closed."""
    host.run("ip link set eth0 down")
    host.kill()


@contextlib.contextmanager
def floating_site() -> Iterator[FloatingSite]:
    with servers([suite for suite, _ in SERVERS], installed=True, firewall=None) as site:
        first, laptop = site.hosts[0], site.laptop
        site.each(lambda host: enable_firewall(host, SERVERS[site.hosts.index(host)][1]))
        site.form_swarm(managers=len(SERVERS))
        first.swarmctl("swarm", "update", "--proxy-address", ADDRESS)
        ports = f"--domain={DOMAIN},port=80", "--publish=8080:80"
        health = "--health-cmd=wget -qO- 127.0.0.1", "--health-start-period=5m", "--health-start-interval=200ms"
        first.swarmctl("service", "create", "--name=shop", "--mode=global", *ports, *health, "web")
        laptop.put("/usr/local/share/ca-certificates/routes.crt", first.swarmctl("route", "ca").stdout, user="root")
        laptop.run(f"update-ca-certificates; echo {ADDRESS} {DOMAIN} >>/etc/hosts", user="root")
        laptop.swarmctl("context", "create", "shop", "--host", f"ssh://root@{first.name}")
        laptop.swarmctl("context", "use", "shop")
        yield FloatingSite(site)

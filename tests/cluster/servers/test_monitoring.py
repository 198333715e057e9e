"""Monitoring from a laptop, on servers whose ufw admits only ssh."""

from functools import partial
from pathlib import Path

import pytest

from orchestrator.lab.monitoring import IMPORT_FLAGS, image_archive
from tests.support.prometheus import Prometheus
from tests.support.servers import Host, servers
from tests.support.servers.site import WEB
from tests.support.waiting import eventually

pytestmark = pytest.mark.cluster

TOKEN = "a-token-for-direct-scrapes"
USAGE = """
from swarm.v1.monitoring_pb2 import UsageHistoryRequest
from orchestrator.client.session import Session
from orchestrator.client.target import Target
request = UsageHistoryRequest(service_id="swarm-monitoring_prometheus")
history = Session(Target(host="ssh://root@server1").find()).overview().call(lambda stub: stub.GetUsageHistory, request)
assert any(point.cpu_seconds for point in history.points), history  # test servers may lack the memory controller
"""
soon = partial(eventually, timeout=300, period=2)


def status(caller: Host, url: str, token: str = "") -> int:
    """0 if nothing responds."""
    curl = f"curl -sk -m 5 -o /dev/null -w '%{{http_code}}' -H 'Authorization: Bearer {token}' {url}"
    return int(caller.run(curl, check=False).stdout)


def test_one_command_watches_all_servers_and_a_lost_one_raises_an_alert(tmp_path: Path) -> None:
    with servers(["bookworm"] * 3, installed=True) as site:
        laptop, (manager, worker, at_home) = site.laptop, site.hosts
        admitted = (f"--allow-from={host.address}" for host in (worker, at_home))
        manager.swarmctl("swarm", "init", "--advertise-addr", manager.address, "--firewall", *admitted)
        manager.run(WEB)
        manager.put("prometheus.tar", image_archive(tmp_path))
        manager.swarmctl("image", "import", *IMPORT_FLAGS, "prometheus.tar", "prometheus", timeout=300)
        laptop.run("swarmctl context create shop --host ssh://root@server1; swarmctl context use shop")

        laptop.swarmctl("monitoring", "enable", "--image=prometheus", timeout=300)
        laptop.run("setsid --fork swarmctl monitoring open </dev/null >/dev/null 2>&1")
        prometheus = Prometheus(lambda path: laptop.run(f"curl -fsS -m 30 'http://127.0.0.1:9090{path}'").stdout)
        join = "swarm", "join", "--token", manager.swarmctl("swarm", "join-token", "-q", "worker").stdout.strip()
        worker.swarmctl(*join, "--advertise-addr", worker.address, manager.address)
        at_home.swarmctl(*join, "--behind-nat", manager.address)
        soon(lambda: prometheus.up() == {"swarm-manager server1", *(f"swarm-agent {host.name}" for host in site.hosts)})
        worker.kill()

        # Strangers get nothing: neither other machines, nor containers on other networks.
        port = "https://server1:9325/sd/nodes"
        assert status(laptop, port) == status(laptop, "http://server1:9090/") == 0
        manager.swarmctl("service", "create", "-q", "--name=other", "--constraint=node.role==manager", "web")
        address = manager.swarmctl("debug", "swarm-monitoring_prometheus", "hostname", "-I").stdout.split()[0]
        for target in (f"{address} 9090", f"{manager.address} 9323", f"{manager.address} 9324"):
            assert (
                manager.swarmctl("exec", "other", "sh", "-c", f"nc -w 2 {target} || echo closed").stdout == "closed\n"
            )

        assert "--allow-from" in laptop.swarmctl("monitoring", "scrape-config", "--output=outside").stderr
        token = laptop.run("cat outside/token").stdout.strip()
        laptop.swarmctl("swarm", "update", "--allow-from", laptop.address)
        soon(lambda: (status(laptop, port), status(laptop, port, token)) == (401, 200))

        soon(lambda: ("server2", "down") in prometheus.problems())
        soon(lambda: laptop.run("/opt/client/bin/python -", stdin=USAGE))

        laptop.swarmctl("monitoring", "disable")
        soon(lambda: not manager.run("ss -Hltn sport 9325; nft list ruleset | grep 'dport 9325'", check=False).stdout)

        # A changed option reaches the manager without a reboot.
        manager.put("/etc/swarm-token", TOKEN)
        manager.put("/etc/default/swarmd", 'SWARMD_OPTIONS="--metrics-token /etc/swarm-token"\n')
        manager.run("ufw allow 9323/tcp; systemctl restart swarmd")
        soon(lambda: status(laptop, "https://server1:9323/metrics", TOKEN) == 200)

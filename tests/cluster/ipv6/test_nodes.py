"""A swarm whose hosts have only IPv6 addresses."""

import shlex
from pathlib import Path

from tests.support import commands
from tests.support.https.lab import HttpsLab
from tests.support.lab import temporary_lab
from tests.support.labs.echo_calls import ECHO, UDP, answers, on
from tests.support.metrics import scrape
from tests.support.waiting import eventually

# Like ufw: only replies, the loopback interface and neighbour discovery pass.
CLOSE = """
ip6tables-nft -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
ip6tables-nft -A INPUT -p icmpv6 -j ACCEPT
ip6tables-nft -A INPUT -i lo -j ACCEPT
ip6tables-nft -P INPUT DROP
"""


def test_hosts_with_only_ipv6_form_an_encrypted_swarm_behind_firewalls(tmp_path: Path) -> None:
    with temporary_lab(1, 1, ipv6=True) as lab:
        first, second, client = lab.host("m1"), lab.host("w1"), lab.layout.gateway6
        for host in (second, first):
            lab.swarmctl("swarm", "leave", "--force", node=host.name)
            on(host, CLOSE)

        # The hosts find their own addresses.
        allowed = (f"--allow-from={each}" for each in (second.address, client))
        printed = lab.swarmctl("swarm", "init", "--firewall", *allowed, node="m1")
        assert "The swarm is encrypted" in printed and f"'[{first.address}]:2377'" in printed
        [join] = (line for line in lab.swarmctl("swarm", "join-token", "manager").splitlines() if "--token" in line)
        eventually(lambda: lab.swarmctl(*shlex.split(join)[1:], f"--listen-addr={second.address}", node="w1"))
        eventually(lab.managers_reachable)
        outside = lab.outside(tmp_path / "ann", "w1")
        assert second.address in commands.swarmctl(("node", "inspect", "w1"), outside, "", 60).stdout

        # The image goes from host to host, and the requests go through the overlay.
        lab.build_web()
        there = "--constraint=node.hostname==w1"
        lab.swarmctl(
            "service",
            "create",
            "--quiet",
            "--name=echo",
            there,
            "--host=node:host-gateway",
            "-p",
            "8000:7",
            "-p",
            "8000:7/udp",
            *ECHO,
        )
        eventually(lambda: answers(second, first.address, 8000) and answers(second, first.address, 8000, UDP))
        [task] = lab.running("echo")
        assert lab.swarmctl("exec", task.id, "echo", "inside", node="m1") == "inside\n"

        # A task has only IPv4, and still reaches its node, as Prometheus must.
        lab.swarmctl("monitoring", "scrape-config")
        eventually(lambda: lab.run("exec", task.id, "nc", "-w", "3", "node", "9325").returncode == 0)

        https = HttpsLab(lab)
        https.deploy(
            "shop", there, f"--domain=shop.test,allow={client}/128", "--domain=closed.test,allow=2001:db8::/32"
        )
        shop = https.site("shop.test")
        assert shop.request().json()["headers"]["x-forwarded-for"] == client
        assert type(shop)("closed.test", first.address).request().status == 403

        on(first, "ip6tables-nft -A INPUT -p tcp --dport 9323 -j ACCEPT")
        assert f"[{second.address}]:9324" in scrape(first, 9323, "/sd/nodes").decode()
        assert "No problems" in eventually(lambda: lab.swarmctl("doctor"))

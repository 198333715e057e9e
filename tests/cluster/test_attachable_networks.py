"""Standalone containers on a network of the swarm, as with `docker run --network`."""

import re

from tests.support.lab import TestLab
from tests.support.labs.hosts import docker
from tests.support.waiting import eventually


def resolve(lab: TestLab, host: str, container: str, name: str) -> list[str]:
    """The addresses of a name inside a container."""
    text = docker(lab, host, "exec", container, "sh", "-c", f"nslookup {name} || true")
    return re.findall(r"Address\S*:?\s+(10\.\S+)", text)


def fetch(lab: TestLab, host: str, container: str, name: str) -> str:
    (address,) = resolve(lab, host, container, name)
    pid = docker(lab, host, "inspect", "--format", "{{.State.Pid}}", container)
    return lab.fetch_beside(int(pid), f"http://{address}/").strip()


def test_a_standalone_container_joins_a_network_of_the_swarm(lab: TestLab) -> None:
    lab.swarmctl("network", "create", "--attachable", "front")
    lab.swarmctl("service", "create", "--name", "shop", "--network", "front", "web")
    server = ("sh", "-c", "echo proxy >/www/index.html; exec httpd -f -p 80 -h /www")
    try:
        docker(lab, "m1", "run", "-d", "--name", "proxy", "--network", "front", "-p", "8099:80", "web", *server)
        alias = ("--network", "front", "--network-alias", "customer")
        docker(lab, "w1", "run", "-d", "--name", "client", *alias, "web", "sleep", "900")
        assert fetch(lab, "w1", "client", "proxy") == "proxy"
        assert resolve(lab, "m1", "proxy", "customer") == resolve(lab, "m1", "proxy", "client") != []
        assert lab.get("m1", 8099, "/").strip() == "proxy"
        (task,) = lab.running("shop")
        assert lab.resolve(task.id, "customer") == resolve(lab, "m1", "proxy", "client")
        assert fetch(lab, "m1", "proxy", "shop")

        before = resolve(lab, "w1", "client", "proxy")
        lab.kill_daemon("m1")
        assert fetch(lab, "w1", "client", "proxy") == "proxy"
        lab.start_daemon("m1")
        lab.wait_ready()
        assert resolve(lab, "w1", "client", "proxy") == before and fetch(lab, "w1", "client", "proxy") == "proxy"
        lab.remove_services()
        assert 'container "proxy" on node "m1" uses it' in lab.refused("network", "rm", "front")[1]
        docker(lab, "m1", "rm", "-f", "proxy")
        eventually(lambda: not resolve(lab, "w1", "client", "proxy"))
    finally:
        for host in ("m1", "w1"):
            docker(lab, host, "rm", "-f", "proxy", "client")


def test_only_attachable_networks_take_containers(lab: TestLab) -> None:
    lab.swarmctl("network", "create", "closed")
    for network, words in (("closed", "not manually attachable"), ("nowhere", "network nowhere not found")):
        assert words in docker(lab, "w1", "run", "--rm", "--network", network, "web", "true", exit_code=125)

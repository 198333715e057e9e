"""keepalived accepts our configuration, and the health checks follow a real proxy."""

import subprocess
from ipaddress import ip_interface
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1.proxy_pb2 import Election

from agent.proxy.floating.configuration import HEALTH, MAIN, SHELL, Interfaces, files_of
from orchestrator.features.https.records import is_proxy_healthy
from tests.support.https.proxy_node import Node, service, snapshot

HOST = Interfaces(
    [("lan", ip_interface("10.0.0.1/24")), ("lan", ip_interface("fd00::1/64")), ("wan", ip_interface("192.0.2.1/32"))],
    default="wan",
)
ADDRESSES = ["10.0.0.100", "fd00::100", "203.0.113.7"]


@pytest.mark.root
@pytest.mark.parametrize("candidates", [["10.0.0.1"], ["10.0.0.1", "10.0.0.2", "fd00::3"], ["fd00::1", "fd00::2"]])
def test_keepalived_accepts_addresses_of_both_families(candidates: list[str], tmp_path: Path) -> None:
    directory = tmp_path / "with space"
    directory.mkdir()
    election = Election(addresses=ADDRESSES, candidates=candidates, own_address=candidates[0], command='echo "}"')
    for name, data in files_of(election, HOST, directory).items():
        (directory / name).write_bytes(data)
    script = 'ip link add lan type veth peer name wan; keepalived --config-test -f "$0"'
    done = subprocess.run(["unshare", "--net", "sh", "-ec", script, directory / MAIN], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
    for line in ("10.0.0.100/32 dev lan", "fd00::100/128 dev lan", "203.0.113.7/32 dev wan"):
        assert line in (directory / MAIN).read_text()


def test_a_host_behind_one_to_one_nat_says_why_it_takes_no_part(tmp_path: Path) -> None:
    election = Election(addresses=ADDRESSES, candidates=["198.51.100.1"], own_address="198.51.100.1")
    with pytest.raises(FailedPrecondition, match="does not pass NAT"):
        files_of(election, HOST, tmp_path)


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.parametrize("proxy_protocol", [False, True])
def test_the_health_script_follows_the_proxy(proxy_protocol: bool, node: Node, tmp_path: Path) -> None:
    election = Election(candidates=["10.0.0.1"], own_address="10.0.0.1", proxy_protocol=proxy_protocol)
    script = files_of(election, HOST, tmp_path)[HEALTH].decode().replace("/80 ", f"/{node.host.ports[0]} ")

    def passes() -> bool:
        return not subprocess.run([SHELL, "-c", script], capture_output=True, timeout=60, check=False).returncode

    assert not passes()
    node.apply(snapshot([service("a", "shop.test")], trusted=["127.0.0.1"], proxy_protocol=proxy_protocol))
    assert passes()
    node.call(node.proxy.fail_health_checks())
    assert not passes()


@pytest.mark.root
@pytest.mark.slow
def test_the_leaders_check_follows_the_proxy(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orchestrator.features.https.records.TIMEOUT", 60)  # the machine may pause
    assert not node.call(is_proxy_healthy("127.0.0.1", node.host.ports[0]))
    node.apply(snapshot([service("a", "shop.test")]))
    assert node.call(is_proxy_healthy("127.0.0.1", node.host.ports[0]))
    node.call(node.proxy.fail_health_checks())
    assert not node.call(is_proxy_healthy("127.0.0.1", node.host.ports[0]))

"""Setup tells a provider's firewall from the hosts' own. Two namespaces on a switch stand for servers; they have no router."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from swarm.basics.errors import FailedPrecondition

from orchestrator.cli.commands.swarm.over_ssh import Setup
from orchestrator.servers import remote
from orchestrator.servers.remote import ScriptResult, Server
from orchestrator.servers.setup import ports
from orchestrator.servers.setup.checks import JoinedSwarm
from orchestrator.servers.setup.wishes import Wish
from tests.support.nat import ONLY_SSH
from tests.support.servers.setup_facts import host
from tests.support.servers.site import NFTABLES

pytestmark = [pytest.mark.root, pytest.mark.slow]

MANAGER = (
    "import socket; both = [socket.create_server(('', port)) for port in (2377, 2378)]; print(flush=True); input()"
)


def namespace(name: str) -> str:
    return f"ports-{os.getpid()}-{name}"


def inside(name: str, *words: str) -> list[str]:
    return ["nsenter", f"--net=/run/netns/{namespace(name)}", *words]


def run(name: str, *words: str) -> None:
    subprocess.run(inside(name, *words), check=True, timeout=60)


@pytest.fixture(autouse=True)
def _servers(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Their own firewalls admit only ssh."""

    def call(server: Server, command: str, stdin: bytes, timeout: float) -> ScriptResult:
        words = inside(server.name, "sh", "-c", command)
        done = subprocess.run(words, input=stdin, capture_output=True, timeout=timeout, check=False)
        return ScriptResult(done.returncode, *(data.decode().partition("\n")[2] for data in (done.stdout, done.stderr)))

    monkeypatch.setattr(Server, "_call", call)
    monkeypatch.setattr("orchestrator.cli.commands.swarm.over_ssh.probe", lambda *_: "")  # no sshd runs
    with ExitStack() as stack:
        for name in ("switch", "a", "b"):
            subprocess.run(["ip", "netns", "add", namespace(name)], check=True)
            stack.callback(subprocess.run, ["ip", "netns", "delete", namespace(name)], check=True)
        run("switch", "sh", "-c", "ip link add lan up type bridge")
        for number, name in enumerate("ab", 1):
            run(
                "switch", "sh", "-c", f"ip link add to-{name} up master lan type veth peer eth0 netns {namespace(name)}"
            )
            addresses = f"ip address add 10.0.0.{number}/24 dev eth0; ip address add fd00::{number}/64 dev eth0 nodad"
            run(name, "sh", "-ec", f"ip link set eth0 up; {addresses}")
            run(name, "nft", NFTABLES)
        yield


def decide(*texts: str, address: str = "10.0.0.{}/24", **settings: int) -> bool:
    setup = Setup(texts, Wish(), None)
    for number, server in enumerate(setup.wishes, 1):
        setup.facts[server] = host(server.name, f"eth0={address.format(number)}")
    return setup.decide(JoinedSwarm(setup.packages.version, **settings), dry_run=False)


@pytest.mark.parametrize("address", ["10.0.0.{}/24", "fd00::{}/64"])
def test_the_hosts_own_firewalls_are_no_obstacle(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert decide("a", "b", address=address, has_mesh=True)
    said = capsys.readouterr().err
    assert "7946/tcp, 4789/udp, 7947/udp, 7948/udp" in said and "Warning" not in said
    assert max(map(len, said.splitlines())) <= 80


def test_hosts_whose_programs_start_slowly_are_no_obstacle(tmp_path, monkeypatch: pytest.MonkeyPatch) -> None:
    for program in ("bash", "perl"):
        (tmp_path / program).write_text(f'#!/bin/sh\nsleep 2\nexec /usr/bin/{program} "$@"\n')
        (tmp_path / program).chmod(0o755)
    monkeypatch.setattr(remote, "_PREAMBLE", f"{remote._PREAMBLE}PATH={tmp_path}:$PATH\n")
    assert decide("a", "b")


def test_a_provider_that_admits_only_ssh_is_found() -> None:
    run("switch", "nft", ONLY_SSH)
    with pytest.raises(FailedPrecondition, match="no host was changed") as refusal:
        decide("a", "b", encrypted=True)
    assert "a: a firewall blocks 2377/tcp, 2378/tcp, 7946/tcp, 7947/udp, 7948/udp from b;" in str(refusal.value)
    assert "b: a firewall blocks 7946/tcp, 7947/udp, 7948/udp from a;" in str(refusal.value)
    assert decide("a", "b,probe=false")
    assert decide("a", "b,behind-nat=true", encrypted=True)


def test_a_closed_port_that_no_join_needs_gets_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    run("switch", "nft", ONLY_SSH.replace("drop", "oifname to-b th dport 5000 drop"))
    assert decide("a", "b", data_path_port=5000)
    said = capsys.readouterr().err
    assert "Warning: b: a firewall blocks 5000/udp from a;" in said and "Warning: a" not in said


def test_a_host_that_cannot_watch_gets_a_warning(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(ports, "_WATCH", 'die "no packet socket"')
    assert decide("a", "b")
    assert "Warning: a: its ports were not checked: no packet socket" in capsys.readouterr().err


def test_a_new_host_must_reach_one_running_manager(monkeypatch: pytest.MonkeyPatch) -> None:
    run("a", "nft", "flush ruleset")
    words = inside("a", sys.executable, "-c", MANAGER)
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as manager:
        manager.stdout.readline()
        ports.require_manager(Server("b"), ["fd00::1", "10.0.0.1"])  # the first refuses
        run("switch", "nft", ONLY_SSH)
        monkeypatch.setattr(ports, "ADMISSION_TIMEOUT", 0)
        with pytest.raises(FailedPrecondition, match=r"no manager \(10.0.0.1\) at 2377/tcp and 2378/tcp"):
            ports.require_manager(Server("b"), ["10.0.0.1"])
        manager.communicate(b"\n")

"""How the agent runs and changes the real HAProxy."""

import contextlib
import os
import shutil
import signal
import socket
import ssl
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import SwarmError
from swarm.v1.types_pb2 import HostProblem

from agent.proxy import configuration, process
from agent.proxy import proxy as proxy_module
from agent.proxy.proxy import this_host
from agent.proxy.snapshot import ProxySnapshot, backend_name
from tests.support.https.load import Requests, load, web_socket
from tests.support.https.proxy_node import Node, certificate, service, snapshot, task
from tests.support.libraries import preloadable
from tests.support.rights import has_ipv6_loopback
from tests.support.waiting import eventually

pytestmark = pytest.mark.root


def shop(port: int, *more: str, name: str = "a1") -> ProxySnapshot:
    return snapshot([service("a", "shop.test", *more)], [task("a", name, port)])


def der(domain: str, version: int = 1) -> bytes:
    return ssl.PEM_cert_to_DER_cert(certificate(domain, version).chain_pem.decode())


def test_it_runs_without_root_and_leaves_nothing(node: Node, one: int) -> None:
    node.apply(shop(one))
    status = dict(line.split(":", 1) for line in Path(f"/proc/{node.proxy.pid}/status").read_text().splitlines())
    assert "0" not in (status["Uid"] + status["Gid"] + status["Groups"]).split()
    assert int(status["CapPrm"], 16) == 0
    assert Path(f"/proc/{node.proxy.pid}/root").readlink() == node.directory / "root"
    assert node.directory.is_mount()
    assert {path.stat().st_mode & 0o777 for path in node.directory.glob("certificates/*")} == {0o600}
    with web_socket(node.site("shop.test"), Requests()):
        node.apply(shop(one, "other.test"))
        running = process.find(node.directory, process.ACTIVE) + process.find(node.directory, process.RETIRED)
        node.stop_agent()
        node.start_agent()
        node.apply(None)
    assert [each.send(0) for each in running] == [False, False]
    assert not node.directory.exists()


def test_an_upgraded_program_takes_over(node: Node, one: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("haproxy", "newer"):
        shutil.copy("/usr/sbin/haproxy", tmp_path / name)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    node.apply(shop(one))
    before = node.proxy.pid
    (tmp_path / "newer").replace(tmp_path / "haproxy")
    eventually(lambda: node.proxy.pid != before, timeout=120)
    assert node.site("shop.test").request().status == 200


def test_an_upgraded_library_is_loaded(node: Node, one: int, tmp_path: Path) -> None:
    library = preloadable(tmp_path)
    (tmp_path / "haproxy").write_text(f'#!/bin/sh\nLD_PRELOAD={library} exec /usr/sbin/haproxy "$@"\n')
    (tmp_path / "haproxy").chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
        node.apply(shop(one))
        before = node.proxy.pid
        preloadable(tmp_path)
        eventually(lambda: node.proxy.pid != before, timeout=120)
    assert node.site("shop.test").request().status == 200


def test_it_listens_on_ipv6_where_the_host_has_it(node: Node, one: int) -> None:
    addresses = [{"0.0.0.0": "127.0.0.1", "::": "::1"}[address] for address in this_host().addresses]
    if "::1" in addresses and not has_ipv6_loopback():
        addresses.remove("::1")
    node.host = replace(node.host, addresses=addresses)
    node.apply(shop(one))
    for address in addresses:
        assert replace(node.site("shop.test"), address=address).request().json()["headers"]["x-real-ip"] == address


@pytest.mark.slow
def test_tasks_and_certificates_change_without_a_reload(node: Node, one: int, two: int) -> None:
    services = [service("a", "shop.test", "*.app.test")]
    node.apply(snapshot(services, certificates=[]))
    pid = node.proxy.pid
    node.apply(snapshot(services, [task("a", "t0", one)]))
    assert node.http("/", {"Host": "shop.test"}).status == 308
    assert node.site("x.app.test").certificate() == der("*.app.test")
    with load(node.site("shop.test"), pause=0.005) as requests:
        for number, port in enumerate((two, one, two), 1):
            certificates = [certificate("shop.test", number), certificate("*.app.test")]
            node.apply(
                snapshot(
                    services, [task("a", f"t{number % 3}", port if number < 3 else one)], certificates=certificates
                )
            )
            assert node.site("shop.test").certificate() == der("shop.test", number)
            requests.wait(1)
        assert node.site("shop.test").request().json()["version"] == "one"
    assert (requests.lost, requests.closed, node.proxy.pid) == ([], [], pid)
    with pytest.raises(ssl.SSLError):
        node.site("unknown.test").certificate()
    eventually(lambda: " t1 " not in node.call(node.proxy.ask("show servers state")))


@pytest.mark.slow
def test_a_reload_loses_nothing(node: Node, one: int, two: int) -> None:
    node.apply(shop(one))
    pids = {node.proxy.pid}
    with load(node.site("shop.test"), pause=0.005) as requests:
        for number in range(2):
            node.apply(shop((two, one)[number % 2], f"other{number}.test", name=f"t{number}"))
            pids.add(node.proxy.pid)
            requests.wait(1)
    assert (requests.lost, requests.closed, len(pids)) == ([], [], 3)
    eventually(lambda: not list(node.directory.glob(f"*{process.RETIRED}")))


def test_idle_connections_get_the_new_routes_after_a_reload(node: Node, one: int, two: int) -> None:
    node.apply(shop(one))
    with contextlib.closing(node.site("shop.test").connection()) as idle:
        idle.request("GET", "/")
        idle.getresponse().read()
        node.apply(shop(one, "other.test"))
        node.apply(shop(two, "shop.test/new,strip-path", name="a2"))
        idle.request("GET", "/new/x")
        answer = idle.getresponse().read()
    for part in (b'"version": "two"', b'"path": "/x"', b'"x-real-ip": "127.0.0.1"', b'"x-forwarded-proto": "https"'):
        assert part in answer


def test_the_number_of_replaced_processes_is_bounded(node: Node, one: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy_module, "MAX_RETIRED", 1)
    node.apply(shop(one))
    with web_socket(node.site("shop.test"), Requests()):
        node.apply(shop(one, "second.test"))
        second = node.proxy.pid
        with web_socket(node.site("shop.test"), Requests()) as echo:
            node.apply(shop(one, "third.test"))
            eventually(lambda: [path.stem for path in node.directory.glob(f"*{process.RETIRED}")] == [str(second)])
            assert echo(b"still open")


def test_a_new_agent_adopts_it_and_restarts_it_from_its_files(node: Node, one: int, two: int) -> None:
    node.apply(shop(one))
    node.apply(shop(two, name="a2"))
    pid, site = node.proxy.pid, node.site("shop.test")
    node.stop_agent()
    assert site.request().json()["version"] == "two"
    node.start_agent()
    node.apply(shop(two, name="a2"))
    node.apply(shop(one, name="a3"))
    assert (node.proxy.pid, site.request().json()["version"]) == (pid, "one")

    node.stop_agent()
    os.kill(pid, signal.SIGKILL)
    node.start_agent()
    assert eventually(lambda: site.request().json()["version"]) == "one"
    node.apply(shop(two, name="a4"))
    assert site.request().json()["version"] == "two"
    os.kill(node.proxy.pid, signal.SIGKILL)
    assert eventually(lambda: site.request().json()["version"]) == "two"


def test_a_failed_command_causes_a_reload(node: Node, one: int, two: int) -> None:
    wanted = shop(two, name="a2")
    node.apply(shop(one))
    node.call(node.proxy.ask(f"add server {backend_name('a', wanted.services[0].routes[0])}/a2 127.0.0.1:{one}"))
    node.apply(wanted)
    assert node.site("shop.test").request().json()["version"] == "two"


def test_a_taken_port_stays_with_its_owner(node: Node, one: int) -> None:
    http, https = node.host.ports
    node.published[http] = "service traefik"
    with socket.create_server(("127.0.0.1", https), reuse_port=True):
        node.apply(shop(one))
        assert node.problems() == f"cannot run its proxy: port {http} is published by service traefik"
        node.published.clear()
        eventually(lambda: f"port {https} is used by" in node.problems() and f"(pid {os.getpid()})" in node.problems())
        assert node.proxy.pid == 0
    eventually(lambda: node.site("shop.test").request().status == 200 and not node.problems())
    with pytest.raises(OSError, match="in use"):
        socket.create_server(("127.0.0.1", https), reuse_port=True)


def test_a_start_that_fails_is_reported_and_retried(node: Node, one: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "which", lambda *_, **__: None)
        node.apply(shop(one))
        assert "apt-get install haproxy" in node.proxy.problems()[0].advice
        assert node.proxy.problems()[0].cause == HostProblem.CAUSE_NO_PROXY
    eventually(lambda: node.proxy.pid and not node.problems())
    with monkeypatch.context() as patch:
        patch.setattr(process, "SOCKET_VARIABLE", "ANOTHER_NAME")
        with pytest.raises(SwarmError, match="did not start: config : parsing"):
            node.apply(shop(one, "other.test"))
        assert node.site("shop.test").request().status == 200
    eventually(lambda: node.site("other.test").request().status == 200 and not node.problems())


def test_tasks_change_while_reloads_fail(node: Node, one: int, two: int, monkeypatch: pytest.MonkeyPatch) -> None:
    site, tasks = node.site("shop.test"), [task("a", "a1", one), task("b", "b1", one)]
    node.apply(snapshot([service("a", "shop.test"), service("b", "gone.test")], tasks))
    with monkeypatch.context() as patch:
        patch.setattr(configuration, "_limits", lambda route: ["no-such-keyword"] if route.rate else [])
        for name, port, version in (("a2", two, "two"), ("a3", one, "one")):
            with pytest.raises(SwarmError, match="no-such-keyword"):
                node.apply(shop(port, "new.test,rate=1", name=name))
            assert site.request().json()["version"] == version
        assert node.site("gone.test").request().status == 503
        assert "cannot update its proxy" in node.problems()
    node.apply(shop(two, "new.test,rate=1", name="a4"))
    assert (node.site("new.test").request().json()["version"], node.problems()) == ("two", "")


@pytest.mark.parametrize("named", [True, False])
def test_a_new_agent_finishes_a_reload_without_a_manager(node: Node, one: int, named: bool) -> None:
    node.apply(shop(one))
    node.stop_agent()
    (first,) = process.find(node.directory, process.ACTIVE)
    second = node.call(process.start(node.directory, first))
    if not named:
        (node.directory / f"{second.pid}{process.ACTIVE}").rename(node.directory / "new.sock")
    try:
        node.start_agent()
        eventually(lambda: not first.send(0) and not second.send(0))
        assert node.site("shop.test").request().status == 200
    finally:
        second.send(signal.SIGKILL)


def test_a_killed_process_is_replaced_while_an_older_one_has_connections(node: Node, one: int, two: int) -> None:
    site = node.site("shop.test")
    node.apply(shop(one))
    with web_socket(site, Requests()) as echo, contextlib.closing(site.connection()) as idle:
        idle.request("GET", "/")
        idle.getresponse().read()
        node.apply(shop(two, "other.test", name="a2"))
        killed = node.proxy.pid
        os.kill(killed, signal.SIGKILL)
        eventually(lambda: node.proxy.pid not in (0, killed))
        idle.request("GET", "/")
        assert (idle.getresponse().headers["x-version"], echo(b"still open")) == ("two", True)


def test_a_domain_may_look_like_a_file_of_another_certificate(node: Node, one: int) -> None:
    node.apply(shop(one, "shop.test.ocsp", "shop.test.sctl"))
    assert node.site("shop.test.ocsp").certificate() == der("shop.test.ocsp")


def test_bad_secrets_affect_only_their_routes(node: Node, one: int) -> None:
    own, other = certificate("own.test", 7), certificate("other.test")
    secrets = {
        "own": b"\xef\xbb\xbf" + (own.private_key_pem + b"\nsome text\n" + own.chain_pem).replace(b"\n", b"\r\n"),
        "mixed": own.chain_pem + other.private_key_pem,
        "broken": b"ann:$apr1$x$y",
    }
    routes = (
        "own.test",
        "mixed.test,certificate=mixed",
        "own.test/a,basic-auth=broken,certificate=own",
        "own.test/b,basic-auth=lost",
    )
    node.apply(snapshot([service("a", *routes)], [task("a", "a1", one)], secrets=secrets, certificates=[]))
    site = node.site("own.test")
    assert site.certificate() == der("own.test", 7)
    assert [site.request(path).status for path in ("/", "/a", "/b", "//a")] == [200, 503, 503, 400]
    assert "mixed.test" in node.problems()
    assert "2 more" in node.problems()

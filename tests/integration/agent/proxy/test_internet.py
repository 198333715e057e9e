"""The real HAProxy with distant clients, large headers, outer load balancers, and tasks that have needs of their own."""

import json
import re
import socket
import socketserver
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.specs.https.console import CONSOLE_ID, SITE_COOKIE
from swarm.specs.https.proxies import HEALTH_PATH

from agent.proxy.configuration import MAIN
from tests.support.https.balancer import FLEXIBLE, Balancer
from tests.support.https.haproxy_task import haproxy_task
from tests.support.https.proxy_node import Node, certificate, login, reserved_port, service, snapshot, task
from tests.support.https.site import Site
from tests.support.slow_link import slow_link
from tests.support.waiting import eventually

pytestmark = pytest.mark.root

CHALLENGES = "/.well-known/acme-challenge"
MIRROR = f"""global
  tune.bufsize 131072
  maxconn 50
frontend task
  mode http
  timeout client 60s
  bind fd@0
  http-request return status 404 if {{ path {CHALLENGES}/unknown }}
  http-request return status 200 hdr cache-control %[req.fhdr(wanted)] hdr cache-control no-transform \
hdr cdn-cache-control public hdr cloudflare-cdn-cache-control public hdr surrogate-control max-age=9 if {{ path /cached }}
  http-request return status 200 content-type text/plain lf-string %[url] hdr set-cookie a%[req.fhdr(cookie)]
"""


@pytest.fixture
def mirror(tmp_path: Path) -> Iterator[int]:
    """The port of a task that speaks HTTP/1.1 and h2c. It responds with the URL and the cookie that it got."""
    with haproxy_task(tmp_path, MIRROR) as port:
        yield port


@pytest.mark.slow
def test_a_distant_upload_is_not_held_to_the_default_window_of_http2(node: Node, one: int, tmp_path: Path) -> None:
    node.apply(snapshot([service("a", "shop.test")], [task("a", "a1", one)]))
    (tmp_path / "file").write_bytes(bytes(4 << 20))
    with slow_link("127.0.0.1", node.host.ports[1]) as link:
        answer = Site("shop.test", "127.0.0.1", port=link.port).curl("2", "--upload-file", str(tmp_path / "file"))
    assert json.loads(answer)["size"] == 4 << 20
    assert link.most_in_flight > 2 * 65535


class Refusing(socketserver.BaseRequestHandler):
    """Answers at once, and then discards the body, as docs/guides/https.md#limits advises."""

    def handle(self) -> None:
        with suppress(ConnectionError):
            if self.request.recv(4096):
                self.request.sendall(b"HTTP/1.1 413 Too Large\r\nContent-Length: 3\r\nConnection: close\r\n\r\nno\n")
            while self.request.recv(1 << 16):
                pass


@pytest.mark.slow
def test_an_early_refusal_reaches_the_client_if_the_task_discards_the_upload(node: Node, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(bytes(30 << 20))
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Refusing) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            node.apply(snapshot([service("a", "shop.test")], [task("a", "a1", server.server_address[1])]))
            for version in ("1.1", "2") * 3:
                answer = node.site("shop.test").curl(version, "--no-fail", "--upload-file", str(tmp_path / "file"))
                assert answer == "no\n"
        finally:
            server.shutdown()


def test_headers_of_32_kib_pass_in_both_directions(node: Node, mirror: int) -> None:
    node.apply(snapshot([service("a", "shop.test")], [task("a", "a1", mirror)]))
    cookie = "login=" + "x" * (32 << 10)
    for version in ("1.1", "2"):
        assert cookie in node.site("shop.test").curl(version, "--include", "--header", f"Cookie: {cookie}")


def test_h2c_tasks_get_the_scheme_of_their_connection(node: Node, mirror: int) -> None:
    node.apply(snapshot([service("a", "rpc.test/v1,protocol=h2c,strip-path")], [task("a", "a1", mirror)]))
    for version in ("1.1", "2"):
        assert node.site("rpc.test").curl(version, path="/v1/a%20b?c=d") == "http://rpc.test/a%20b?c=d"


def test_strip_auth_keeps_the_password_from_the_task(node: Node, one: int) -> None:
    routes = ("kept.test,basic-auth=users", "stripped.test,basic-auth=users,strip-auth")
    node.apply(snapshot([service("a", *routes)], [task("a", "a1", one)]))
    assert "authorization" in node.site("kept.test").curl("2", "--user", "ann:secret")
    assert "authorization" not in node.site("stripped.test").curl("2", "--user", "ann:secret")
    assert node.site("stripped.test").request().status == 401


@pytest.mark.parametrize("guard", ["basic-auth=users", "allow=127.0.0.1", "login=shop"])
def test_no_shared_cache_may_keep_a_response_of_a_guarded_route(node: Node, mirror: int, guard: str) -> None:
    services = [service("a", f"guarded.test,{guard}", "open.test,rate=100"), service(CONSOLE_ID, "console.test")]
    node.apply(
        replace(snapshot(services, [task("a", "a1", mirror)]), logins=[login("ann", "shop", host="guarded.test")])
    )
    ann = {"Authorization": f"Basic {b64encode(b'ann:secret').decode()}", "Cookie": f"{SITE_COOKIE}=ann"}

    def caching(domain: str, path: str, **headers: str) -> dict[str, set[str]]:
        got = node.site(domain).request(path, headers=headers).headers
        return {name: set(re.split(", ?", ",".join(got.get_all(name, [])))) for name in got if "-control" in name}

    for wanted, kept in {
        "Public, max-age=60, s-maxage=600": "max-age=60",
        'private="a, b", max-age=60': "max-age=60",
        "no-store": "no-store",
    }.items():
        expected = {"cache-control": {"private", kept, "no-transform"}}
        assert caching("guarded.test", "/cached", wanted=wanted, **ann) == expected
    assert caching("guarded.test", "/report.pdf", **ann) == {"cache-control": {"private"}}
    assert "private" in caching("guarded.test", "/report.pdf")["cache-control"]  # a cached refusal would lock users out
    unguarded = caching("open.test", "/cached", wanted="public")
    assert (len(unguarded), unguarded["cache-control"]) == (4, {"public", "no-transform"})


def test_idle_connections_outlast_those_of_cloudflare_if_it_is_trusted(node: Node) -> None:
    for trusted in ([], ["127.0.0.2/32"]):
        node.apply(snapshot([service("a", "shop.test")], trusted=trusted))
        assert ("timeout http-keep-alive 16m" in (node.directory / MAIN).read_text()) == bool(trusted)
        assert not node.problems()


def test_a_forwarded_host_must_be_a_domain_of_the_service(node: Node, one: int, balancer: Balancer) -> None:
    services = [service("a", "shop.test", "www.test", "*.app.test"), service("b", "other.test")]
    node.apply(snapshot(services, [task("a", "a1", one)], trusted=["127.0.0.1"]))
    shop = Site("shop.test", "127.0.0.1", port=balancer.ports[1])

    def seen(host: str) -> str:
        return shop.request(headers={"X-Forwarded-Host": host}).json()["headers"]["x-forwarded-host"]

    for own in ("www.test", "WWW.test:8443"):
        assert seen(own) == own
    for foreign in ("foreign.test", "other.test", "www.test.foreign.test", "www.test:1@foreign.test", "*.app.test"):
        assert seen(foreign) == "shop.test"


def test_cloudflares_flexible_mode_gets_advice_instead_of_a_loop(node: Node, one: int, balancer: Balancer) -> None:
    services, tasks = [service("a", "shop.test")], [task("a", "a1", one)]
    balancer.mode, shop = FLEXIBLE, Site("shop.test", "127.0.0.1", port=balancer.ports[1])
    node.apply(snapshot(services, tasks))
    refused = shop.request()
    assert refused.status == 403 and b"Full (strict)" in refused.body
    node.apply(snapshot(services, tasks, trusted=["127.0.0.1"]))
    assert shop.request().status == 200


@pytest.mark.slow
def test_the_check_of_a_silent_task_times_out(node: Node) -> None:
    """Otherwise TCP's growing delays decide when the task returns. A full queue of connections drops packets."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as silent, socket.create_connection(silent.getsockname()):
        node.apply(snapshot([service("a", "shop.test")]))
        node.apply(snapshot([service("a", "shop.test")], [task("a", "a1", silent.getsockname()[1])]))
        eventually(lambda: "L4TOUT" in node.call(node.proxy.ask("show stat")), timeout=30)


def test_tasks_get_the_challenges_of_domains_that_the_swarm_does_not_validate(node: Node, mirror: int) -> None:
    internal, own = deepcopy(certificate("internal.test")), certificate("own.test")
    internal.wanted_issuer = "internal"
    routes = ("internal.test", "own.test", "own.test/a,certificate=own", "*.app.test", "ordered.test,basic-auth=users")
    wanted = snapshot(
        [service("a", *routes)],
        [task("a", "a1", mirror)],
        thumbprint="print",
        certificates=[internal, certificate("*.app.test"), certificate("ordered.test")],
    )
    wanted.secrets["own"] = own.chain_pem + own.private_key_pem
    node.apply(wanted)
    for domain in ("internal.test", "own.test", "x.app.test"):
        assert node.http(f"{CHALLENGES}/unknown", {"Host": domain}).status == 308
        assert node.site(domain).request(f"{CHALLENGES}/unknown").status == 404
    assert node.site("ordered.test").request(f"{CHALLENGES}/unknown").body == b"unknown.print"


@pytest.mark.slow
def test_a_route_wins_over_a_built_in_path_and_the_swarm_answers_other_tokens(node: Node, mirror: int) -> None:
    services = [service("a", f"mail.test{CHALLENGES}", f"mail.test{HEALTH_PATH}", "shop.test/.well-known")]
    node.apply(snapshot(services, [task("a", "a1", mirror)], thumbprint="print"))
    mail = node.site("mail.test")
    for path, built_in in {f"{CHALLENGES}/token": b"token.print", HEALTH_PATH: b"ok\n"}.items():
        assert node.http(path, {"Host": "mail.test"}).status == 308
        assert mail.request(path).body == path.encode()
        assert node.http(path, {"Host": "shop.test"}).body == built_in
    assert mail.request(f"{CHALLENGES}/unknown").body == b"unknown.print"
    with reserved_port() as closed:
        node.apply(snapshot(services, [task("a", "a2", closed)], thumbprint="print"))
        eventually(lambda: mail.request(f"{CHALLENGES}/token").body == b"token.print", timeout=60)

"""What the real HAProxy does with requests."""

import base64
import contextlib
import json
import queue
import select
import socket
import ssl
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from uuid import UUID

import grpc
import pytest
from swarm.specs.https.proxies import HEALTH_PATH
from swarm.v1.proxy_pb2 import CanaryTraffic

from tests.support.https.proxy_node import (
    Node,
    certificate,
    reserved_port,
    running_application,
    service,
    snapshot,
    task,
)
from tests.support.https.site import Site
from tests.support.waiting import eventually

pytestmark = pytest.mark.root

FORGED = {
    "X-Forwarded-For": "192.0.2.66, 192.0.2.7",
    "X-Forwarded-Proto": "https",
    "X-Forwarded-Host": "outer.test",
    "X-Forwarded-Prefix": "/forged",
    "X_Forwarded_For": "192.0.2.66",
    "X-Real-IP": "192.0.2.66",
    "Forwarded": "for=192.0.2.66",
}


def forwarded(headers: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in headers.items() if "forwarded" in name or "real" in name}


def expected(client: str, host: str) -> dict[str, str]:
    return {"x-forwarded-for": client, "x-real-ip": client, "x-forwarded-proto": "https", "x-forwarded-host": host}


def versions(site: Site, count: int, headers: dict[str, str] | None = None) -> Counter[str]:
    found: Counter[str] = Counter()
    with contextlib.closing(site.connection()) as connection:
        for _ in range(count):
            connection.request("GET", "/", headers=headers or {})
            response = connection.getresponse()
            response.read()
            found[response.headers.get("x-version", str(response.status))] += 1
    return found


def first_http2_data(site: Site, method: str, fields: dict[str, str], body: bytes = b"") -> bytes:
    """The first DATA frame of the response to a request for /echo. Without a body, the request stays open."""

    def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
        return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload

    data, headers, settings, end_stream, end_headers = 0, 1, 4, 1, 4
    fields = {":method": method, ":scheme": "https", ":path": "/echo", ":authority": site.domain, **fields}
    block = b"".join(b"\0%c%b%c%b" % (len(k), k.encode(), len(v), v.encode()) for k, v in fields.items())
    request = frame(headers, end_headers, 1, block) + (frame(data, end_stream, 1, body) if body else b"")
    with site.connect("h2") as connection, connection.makefile("rb") as incoming:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(settings, 0, 0) + request)
        while True:
            head = incoming.read(9)
            payload = incoming.read(int.from_bytes(head[:3]))
            if head[3] == data:
                return payload


def test_the_exact_domain_and_the_longest_path_win(node: Node, one: int, two: int) -> None:
    services = [
        service("a", "shop.app.test", "shop.app.test/api/v1/old", "only.app.test/here"),
        service("b", "shop.app.test/api", "*.app.test", "shop.app.test/cut,strip-path"),
    ]
    node.apply(snapshot(services, [task("a", "a1", one), task("b", "b1", two)]))
    shop = node.site("shop.app.test")
    for path, version in {
        "/": "one", "/apix": "one", "/api": "two", "/api/": "two", "/api?x=/": "two", "/api/v1/older": "two",
        "/api/v1/old/x": "one", "/api/a%2Fb//c": "two",
    }.items():  # fmt: skip
        answer = shop.request(path).json()
        assert (answer["version"], answer["path"]) == (version, path)
    for host, version in {"SHOP.app.test:8443": "one", "shop.app.test.": "one", "x.app.test": "two"}.items():
        assert shop.request(headers={"Host": host}).json()["version"] == version
    for host in ("x.y.app.test", "app.test", "only.app.test", "shop.app.test/api", "other.test"):
        assert shop.request(headers={"Host": host}).status in (400, 404), host
    for path, stripped in {"/cut": "/", "/cut/": "/", "/cut/a/b?c=d": "/a/b?c=d", "/cut?c": "/?c"}.items():
        answer = shop.request(path).json()
        assert (answer["path"], answer["headers"]["x-forwarded-prefix"]) == (stripped, "/cut")


def test_port_80_and_names_without_a_site(node: Node) -> None:
    services = [service("a", "shop.test", "new.test", "x.app.test", "www.shop.test,redirect=shop.test")]
    certificates = map(certificate, ("shop.test", "www.shop.test", "*.app.test"))
    node.apply(snapshot(services, thumbprint="thumb-print_", certificates=certificates))
    for host in ("shop.test", "x.app.test"):
        moved = node.http("/a?b=c", {"Host": f"{host}:80"})
        assert (moved.status, moved.headers["location"]) == (308, f"https://{host}/a?b=c")
    for host, target in {"www.shop.test": "shop.test", "www.shop.test:8443": "shop.test:8443"}.items():
        moved = node.site("www.shop.test").request("/a?b=c", headers={"Host": host})
        assert (moved.status, moved.headers["location"]) == (308, f"https://{target}/a?b=c")
    assert node.http("/", {"Host": "unknown.test"}).status == 404
    assert b"no certificate yet" in node.http("/", {"Host": "new.test"}).body
    for domain in ("unknown.test", "new.test", "127.0.0.1"):
        with pytest.raises(ssl.SSLError):
            node.site(domain).certificate()
    empty = node.site("x.app.test").request()
    assert (empty.status, empty.headers["content-type"]) == (503, "text/plain")

    challenge = node.http("/.well-known/acme-challenge/to-ken_1", {"Host": "new.test"})
    assert (challenge.body, challenge.headers["content-type"]) == (b"to-ken_1.thumb-print_", "text/plain")
    for token in ("<b>", "a/b", "a%41", ""):
        assert node.http(f"/.well-known/acme-challenge/{token}", {"Host": "unknown.test"}).status == 404

    assert node.http(HEALTH_PATH, {}).status == 200
    node.call(node.proxy.fail_health_checks())
    assert node.http(HEALTH_PATH, {}).status == 503
    node.apply(snapshot(services))
    assert node.http(HEALTH_PATH, {}).status == 503
    node.call(node.proxy.set_unfit(True))
    node.call(node.proxy.fail_health_checks(False))
    assert node.http(HEALTH_PATH, {}).status == 503
    node.call(node.proxy.set_unfit(False))
    assert node.http(HEALTH_PATH, {}).status == 200


def test_only_trusted_sources_name_the_client(node: Node, one: int) -> None:
    services = [service("a", "shop.test", "outer.test", "inner.test,allow=192.0.2.7,allow=2001:db8:7::/48")]
    tasks = [task("a", "a1", one)]
    shop, inner = {"Host": "shop.test", **FORGED}, {"Host": "inner.test", **FORGED}
    for trusted in ([], ["127.0.0.2", "10.0.0.0/8"]):
        node.apply(snapshot(services, tasks, trusted=trusted))
        seen = node.site("shop.test").request(headers=FORGED).json()["headers"]
        assert forwarded(seen) == expected("127.0.0.1", "shop.test")
        assert node.http("/", shop).status == 308
        assert node.site("inner.test").request(headers=FORGED).status == 403
    assert forwarded(node.http("/", inner, source="127.0.0.2").json()["headers"]) == expected("192.0.2.7", "outer.test")
    two_hops = {**inner, "X-Forwarded-For": "192.0.2.66, 192.0.2.7, 10.1.1.1"}
    assert node.http("/", two_hops, source="127.0.0.2").status == 200
    for last in ("unknown", "[2001:db8::1]:4000", "192.0.2.66:4000"):
        assert node.http("/", {**inner, "X-Forwarded-For": f"192.0.2.7, {last}"}, source="127.0.0.2").status == 403
    for client, status in {"2001:db8:7::1": 200, "2001:db8:8::1": 403}.items():
        assert node.http("/", {**inner, "X-Forwarded-For": client}, source="127.0.0.2").status == status
    assert node.http("/", {**shop, "X-Forwarded-Proto": "http"}, source="127.0.0.2").status == 308

    node.apply(snapshot(services, tasks, trusted=["127.0.0.2"], proxy_protocol=True))
    header = b"PROXY TCP4 192.0.2.7 192.0.2.1 5000 443\r\n"
    assert node.http("/", shop, first=header).status == 400
    assert node.http("/", shop, source="127.0.0.2", first=header).status == 308
    version_2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c" + bytes([192, 0, 2, 7, 192, 0, 2, 1, 1, 1, 0, 80])
    assert node.http("/", inner, source="127.0.0.2", first=version_2).status == 308
    with socket.create_connection(("127.0.0.1", node.host.ports[1]), 30, ("127.0.0.2", 0)) as plain:
        plain.sendall(header)
        context = ssl.create_default_context(cadata=certificate("inner.test").chain_pem.decode())
        with context.wrap_socket(plain, server_hostname="inner.test") as tls, tls.makefile("rb") as answer:
            tls.sendall(b"GET / HTTP/1.1\r\nHost: inner.test\r\nX-Forwarded-For: 10.9.9.9\r\nConnection: close\r\n\r\n")
            assert b'"x-forwarded-for": "192.0.2.7"' in answer.read()


def test_a_request_without_an_id_gets_a_new_one(node: Node, one: int) -> None:
    node.apply(snapshot([service("a", "shop.test")], [task("a", "a1", one)]))
    with contextlib.closing(node.site("shop.test").connection()) as connection:

        def seen_id(headers: dict[str, str]) -> str:
            connection.request("GET", "/", headers=headers)
            return str(json.load(connection.getresponse())["headers"]["x-request-id"])

        made = {UUID(seen_id(headers)) for headers in ({}, {}, {"X-Request-Id": ""})}
        assert [each.version for each in made] == [4, 4, 4]
        assert seen_id({"X-Request-ID": "mine, 1"}) == "mine, 1"


def test_no_spelling_of_a_path_avoids_its_guard(node: Node, one: int) -> None:
    routes = (
        "shop.test",
        "shop.test/admin,basic-auth=users",
        "shop.test/admin/open",
        "shop.test/ADMIN",
        "shop.test/a/b,allow=192.0.2.0/24",
        "shop.test/login,rate=1",
        "shop.test/upload,max-body=1k",
    )
    node.apply(snapshot([service("a", *routes)], [task("a", "a1", one)]))
    shop = node.site("shop.test")
    for login, status in {b"ann:secret": 200, b"bob:secret": 200, b"ann:wrong": 401, b"eve:secret": 401}.items():
        header = {"Authorization": f"Basic {base64.b64encode(login).decode()}"}
        assert shop.request("/admin/x", headers=header).status == status
    for path, status in {"/admin": 401, "/a/b/c": 403, "/admin/open": 200, "/admins": 200, "/x//.a/..b;c": 200}.items():
        assert shop.request(path).status == status, path
    for path in (
        "//admin", "/./admin", "/x/../admin", "/%61dmin", "/ADMIN", "/x/%2e%2e/admin", "/x/..%2fadmin", "/x/..;/admin",
        "/admin;x", "/;x/admin", "/\\admin", "/admin%2fx", "/admin%00", "/admin/open/..", "/admin/open/../x", "/a//b",
        "/a%2Fb", "/admin%3f", "/admin#", "/%zz/../admin", "admin", "https://shop.test//admin",
        "//x/admin", "/\\x/admin", "/%6cogin", "/Upload",
    ):  # fmt: skip
        assert shop.request(path).status == 400, path


def test_no_spelling_of_a_host_and_no_tunnel_avoids_a_guard(node: Node, one: int) -> None:
    node.apply(snapshot([service("a", "*.app.test", "admin.app.test,basic-auth=users")], [task("a", "a1", one)]))
    other = node.site("x.app.test")
    for host, status in {
        "admin.app.test": 401, "ADMIN.app.test.:1": 401, "y.app.test": 200, "admin.app.test,x.app.test": 404,
        "x.app.test:1@admin.app.test": 404, "*.app.test": 404,
    }.items():  # fmt: skip
        assert other.request(headers={"Host": host}).status in (status, 400 if status == 404 else status), host
    for protocols in ("h2c", "other, H2C"):
        seen = other.request(headers={"Connection": "Upgrade", "Upgrade": protocols}).json()["headers"]
        assert "h2c" not in seen.get("upgrade", "").lower()
    with contextlib.closing(other.connection()) as connection:
        connection.request("CONNECT", "x.app.test:443", headers={"Host": "x.app.test:443"})
        assert connection.getresponse().status == 405


def test_websockets_and_the_size_of_bodies_in_http2(node: Node, one: int) -> None:
    node.apply(snapshot([service("a", "shop.test,max-body=1k")], [task("a", "a1", one)]))
    shop = node.site("shop.test")
    opening = {":protocol": "websocket", "sec-websocket-version": "13"}
    assert socket.gethostname().encode() in first_http2_data(shop, "CONNECT", opening)
    assert first_http2_data(shop, "POST", {"content-length": "2"}, b"hi") == b"hi"
    assert b"larger than 1024" in first_http2_data(shop, "POST", {"content-length": "1025"}, b"x" * 1025)
    assert b"needs a Content-Length" in first_http2_data(shop, "POST", {}, b"hi")


@pytest.mark.slow
def test_limits(node: Node, one: int) -> None:
    routes = ("size.test,max-body=1k", "time.test,timeout=1s", "rate.test,rate=2", "free.test")
    node.apply(snapshot([service("a", *routes)], [task("a", "a1", one)]))
    size = node.site("size.test")
    assert [size.request(body=body).status for body in (None, b"x" * 1024, b"x" * 1025)] == [200, 200, 413]
    assert size.request(body=b"1\r\nx\r\n0\r\n\r\n", headers={"Transfer-Encoding": "chunked"}).status == 411
    assert node.site("free.test").request(body=iter([b"x" * (1 << 20)] * 8)).json()["size"] == 8 << 20
    assert node.site("time.test").request("/slow/600").status == 504
    assert node.site("rate.test").request().status == 200
    eventually(lambda: versions(node.site("rate.test"), 20)["429"])
    eventually(lambda: node.site("rate.test").request().status == 200)


def test_streams_and_grpc(node: Node) -> None:
    with reserved_port() as port, running_application("grpc", GRPC_PORT=str(port)) as one:
        services = [service("a", "shop.test", f"rpc.test,port={port},protocol=h2c")]
        node.apply(snapshot(services))
        node.apply(snapshot(services, [task("a", "a1", one)]))
        with contextlib.closing(node.site("shop.test").connection()) as connection:
            connection.request("GET", "/stream/6000")
            assert connection.getresponse().readline() == b"0\n"
        credentials = grpc.ssl_channel_credentials(certificate("rpc.test").chain_pem)
        options = [("grpc.ssl_target_name_override", "rpc.test"), ("grpc.enable_http_proxy", 0)]
        with grpc.secure_channel(f"127.0.0.1:{node.host.ports[1]}", credentials, options) as channel:
            outgoing: queue.Queue[bytes | None] = queue.Queue()
            call = channel.stream_stream("/test.Echo/Echo")(iter(outgoing.get, None), timeout=60)
            for message in (b"before a reload", b"after it"):
                outgoing.put(message)
                assert next(call) == message
                node.apply(snapshot([*services, service("b", "other.test")], [task("a", "a1", one)]))
            outgoing.put(None)
            assert (list(call), call.code()) == ([], grpc.StatusCode.OK)


@pytest.mark.slow
def test_sticky_clients_and_the_canary(node: Node, one: int, two: int) -> None:
    def release(percent: int | None, *, serving: tuple[bool, bool] = (True, True)) -> None:
        canary = None if percent is None else CanaryTraffic(revision_id=str(two), percent=percent)
        old = [task("a", f"old{number}", one, serving=serving[0]) for number in range(3)]
        tasks = [*old, task("a", "new", two, serving=serving[1])]
        node.apply(snapshot([service("a", "shop.test,sticky", canary=canary)], tasks))

    shop, asked = node.site("shop.test"), {"Swarm-Canary": "always"}
    release(None)
    pid = node.proxy.pid
    assert versions(shop, 8, asked) == {"one": 6, "two": 2}
    answers = [shop.request() for _ in range(4)]
    cookies = {each.headers["x-version"]: {"Cookie": each.headers["set-cookie"].split(";")[0]} for each in answers}
    assert [versions(shop, 8, cookies[version]) for version in ("one", "two")] == [{"one": 8}, {"two": 8}]
    assert "set-cookie" not in shop.request(headers=cookies["two"]).headers
    release(10)
    assert 17 <= versions(shop, 200)["two"] <= 23
    release(0)
    assert versions(shop, 8) == versions(shop, 8, cookies["two"]) == {"one": 8}
    for headers in (asked, {"Cookie": "a=b; swarm-canary=always"}, {**asked, **cookies["one"]}):
        assert versions(shop, 8, headers) == {"two": 8}
    release(0, serving=(False, True))
    assert versions(shop, 4) == {"two": 4}
    release(100, serving=(True, False))
    assert (versions(shop, 4), versions(shop, 4, asked)) == ({"one": 4}, {"503": 4})
    assert node.proxy.pid == pid


@pytest.mark.slow
def test_a_dead_task_costs_only_the_requests_that_it_has(node: Node, one: int) -> None:
    """A server whose queue of connections is full is as silent as a dead node."""
    services, shop = [service("a", "shop.test")], node.site("shop.test")
    with (
        reserved_port() as closed,
        socket.create_server(("127.0.0.1", 0), backlog=0) as dead,
        ThreadPoolExecutor() as pool,
    ):
        node.apply(snapshot(services))
        tasks = [task("a", "dead", dead.getsockname()[1]), task("a", "closed", closed), task("a", "alive", one)]
        node.apply(snapshot(services, tasks[:1]))
        dead.settimeout(60)
        dead.accept()[0].close()  # the first health check
        in_flight = pool.submit(shop.request)
        assert select.select([dead], [], [], 60)[0]
        node.apply(snapshot(services, tasks))
        assert [shop.request("/echo", b"x").body for _ in range(3)] == [b"x"] * 3
        eventually(lambda: node.call(node.proxy.ask("show stat")).count(",DOWN,") == 2)
        node.apply(snapshot(services, tasks[2:]))
        with contextlib.suppress(ConnectionError):
            assert in_flight.result().status >= 500


@pytest.mark.slow
def test_a_request_waits_for_a_task_that_starts(node: Node, one: int) -> None:
    starting = snapshot([service("a", "shop.test")], [task("a", "a1", one, serving=False)])
    node.apply(starting)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(node.site("shop.test").request, "/echo", b"x")
        eventually(lambda: "srv=wait" in node.call(node.proxy.ask("show sess")), period=0.01)
        node.apply(replace(starting, endpoints=(task("a", "a1", one),)))
        assert waiting.result().body == b"x"

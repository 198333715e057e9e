"""The route option `login` in the real HAProxy, and the console's process beside it. No manager runs."""

import asyncio
import contextlib
import http.client
import os
import signal
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import websocket
from swarm.basics.errors import DeadlineExceeded, InternalError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.specs.https.console import CONSOLE_ID, SITE_COOKIE, SITE_LOGIN_PATH, ConsoleSettings, cookie_digest
from swarm.specs.https.routes import ADMINS
from swarm.v1.proxy_pb2 import ProxyLogin

from agent.host.unprivileged import NOBODY
from agent.proxy import process
from agent.proxy.console import ConsoleProcess
from agent.proxy.snapshot import ProxySnapshot
from tests.support.https.haproxy_task import haproxy_task
from tests.support.https.proxy_node import Node, login, service, snapshot, task
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.root

ROUTES = ("shop.test", "shop.test/admin,login=shop", "shop.test/root,login=@admins", "*.apps.test,login=shop")


def guarded(port: int, *logins: ProxyLogin) -> ProxySnapshot:
    services = [service("a", *ROUTES), service(CONSOLE_ID, "console.test")]
    return replace(snapshot(services, [task("a", "a1", port)]), logins=logins)


def status(node: Node, user: str, path: str = "/admin", host: str = "shop.test", **headers: str) -> int:
    return node.site(host).request(path, headers={"Cookie": f"{SITE_COOKIE}={user}", **headers}).status


def test_only_the_teams_members_and_administrators_pass(node: Node, one: int) -> None:
    others = login("root", ADMINS), login("bob", "shop-2"), login("late", "shop", seconds=-1)
    node.apply(guarded(one, login("ann", "blog", "shop"), login("cy", "shop", host="a.apps.test"), *others))
    expected = {"ann": 200, "root": 200, "bob": 403, "late": 302, "cy": 302, "": 302, cookie_digest("ann"): 302}
    assert {user: status(node, user) for user in expected} == expected
    assert [status(node, user, "/root") for user in ("ann", "root")] == [403, 200]
    assert [status(node, "cy", host=host) for host in ("a.apps.test", "b.apps.test")] == [200, 302]
    assert {status(node, "", path) for path in ("//admin", "/x/../admin", "/%61dmin", "/ADMIN")} == {400}

    shop = node.site("shop.test")
    assert shop.request("/admin?a=1&b").headers["location"] == f"{SITE_LOGIN_PATH}?back=%2Fadmin%3Fa%3D1%26b"
    assert shop.request("/admin", b"form").status == status(node, "", **{"Sec-Fetch-Mode": "cors"}) == 401
    origins = {"https://shop.test": 200, "https://blog.shop.test": 403, "http://shop.test": 403, "null": 403}
    assert {origin: status(node, "ann", Origin=origin) for origin in origins} == origins

    before = node.proxy.pid
    node.apply(guarded(one, login("bob", "shop")))
    assert (status(node, "ann"), status(node, "bob"), node.proxy.pid) == (302, 200, before)


def test_pages_of_named_origins_call_a_route_with_the_users_login(node: Node, one: int) -> None:
    app, other = "https://app.shop.test", "https://b.shop.test:8443"
    routes = f"shop.test,login=shop,allow-origin={app},allow-origin={other}", "shop.test/admin,login=shop"
    services = [service("a", *routes), service(CONSOLE_ID, "console.test")]
    node.apply(replace(snapshot(services, [task("a", "a1", one)]), logins=[login("ann", "shop"), login("bob", "blog")]))

    def call(method: str, origin: str, user: str = "", path: str = "/", **headers: str) -> http.client.HTTPResponse:
        sent = {"Origin": origin, "Cookie": f"{SITE_COOKIE}={user}", "Sec-Fetch-Mode": "cors"}
        sent |= {f"Access-Control-Request-{name}": value for name, value in headers.items()}
        with contextlib.closing(node.site("shop.test").connection()) as connection:
            connection.request(method, path, headers=sent)
            return connection.getresponse()

    def allowed(response: http.client.HTTPResponse, *names: str) -> tuple[object, ...]:
        return response.status, *(response.headers[f"access-control-allow-{name}"] for name in names)

    preflight = call("OPTIONS", app, Method="PUT", Headers="content-type,x-%[src]")
    expected = 204, app, "true", "PUT", "content-type,x-%[src]"
    assert allowed(preflight, "origin", "credentials", "methods", "headers") == expected
    assert allowed(call("OPTIONS", other, Method="DELETE"), "origin") == (204, other)
    assert call("OPTIONS", app).status == call("GET", app, Method="GET").status == 401
    for user, expected_status in (("ann", 200), ("bob", 403), ("", 401)):
        response = call("POST", app, user)
        assert allowed(response, "origin", "credentials") == (expected_status, app, "true")
        assert "origin" in response.headers.get_all("vary")
    assert allowed(call("POST", "https://shop.test", "ann"), "origin") == (200, None)
    strangers = f"{app}.test", f"{app}:8443", f"https://c.test, {app}", "http://app.shop.test", "null"
    for origin, path in (*((each, "/") for each in strangers), (app, "/admin")):
        assert allowed(call("OPTIONS", origin, path=path, Method="PUT"), "origin") == (401, None)
        assert allowed(call("POST", origin, "ann", path), "origin") == (403, None)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "reloads"), [("", False), ("", True), (",rate=100", False)])
def test_only_the_streams_of_an_ended_login_close(node: Node, one: int, options: str, reloads: bool) -> None:
    services = [service("a", f"shop.test,login=shop{options}"), service(CONSOLE_ID, "console.test")]
    ann, bob, shop = login("ann", "shop"), login("bob", "shop"), node.site("shop.test")

    def apply(*logins: ProxyLogin) -> None:
        node.apply(replace(snapshot(services, [task("a", "a1", one)]), logins=logins))

    def echoes(user: str) -> bool:
        try:
            sockets[user].send("hi")
            return sockets[user].recv() == "hi"
        except OSError, websocket.WebSocketConnectionClosedException:
            return False

    apply(ann, bob)
    with contextlib.ExitStack() as stack:
        sockets, events = {}, {}
        for user in ("ann", "bob"):
            cookie, tls = f"{SITE_COOKIE}={user}", stack.enter_context(shop.connect())
            sockets[user] = websocket.create_connection("wss://shop.test/", shop.timeout, socket=tls, cookie=cookie)
            sockets[user].recv()
            connection = stack.enter_context(contextlib.closing(shop.connection()))
            connection.request("GET", "/stream/1000", headers={"Cookie": cookie})
            events[user] = connection.getresponse()
        if reloads:
            services.append(service("b", "blog.test"))
            apply(ann, bob)
            node.stop_agent()
            node.start_agent()
        assert echoes("ann")

        apply(bob)
        eventually(lambda: not echoes("ann"))
        with pytest.raises(http.client.IncompleteRead) as cut:
            events["ann"].read()
        assert echoes("bob")
        assert events["bob"].read(len(cut.value.partial) + 10).startswith(cut.value.partial)


@pytest.mark.parametrize("route", ["shop.test,login=shop,rate=1", "shop.test,rate=1"])
@pytest.mark.parametrize("new_agent", [False, True])
def test_a_login_ends_while_reloads_fail(
    node: Node, one: int, route: str, new_agent: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def apply(route: str, *logins: ProxyLogin) -> None:
        services = [service("a", route), service(CONSOLE_ID, "console.test")]
        node.apply(replace(snapshot(services, [task("a", "a1", one)]), logins=logins))

    ann, bob, cy = (login(name, "shop") for name in ("ann", "bob", "cy"))
    apply("shop.test,login=shop", ann, bob, cy)
    monkeypatch.setattr(process, "start", AsyncMock(side_effect=InternalError("no memory")))
    with pytest.raises(InternalError, match="no memory"):
        apply(route, ann, bob, cy)
    with contextlib.closing(node.site("shop.test").connection()) as connection:
        connection.request("GET", "/stream/300", headers={"Cookie": f"{SITE_COOKIE}=ann"})
        events = connection.getresponse()
        if new_agent:
            node.stop_agent()
            node.start_agent()
        with pytest.raises(InternalError, match="no memory"):
            apply(route, bob, login("cy", "blog"))
        with pytest.raises(http.client.IncompleteRead):
            events.read()
    assert [status(node, user) for user in ("ann", "bob", "cy")] == [302, 200, 403]
    assert "no memory" in node.problems()


@pytest.fixture
def h2c(one: int, tmp_path: Path) -> Iterator[int]:
    """The port at which `one` speaks h2c."""
    lines = "global", "maxconn 50", "listen task", "mode http", "bind fd@0 proto h2", f"server one 127.0.0.1:{one}"
    with haproxy_task(tmp_path, "\n".join(lines) + "\n") as port:
        yield port


def test_closing_a_stream_of_an_h2c_task_spares_other_clients(node: Node, h2c: int) -> None:
    services = [service("a", "shop.test,login=shop,protocol=h2c"), service(CONSOLE_ID, "console.test")]
    routed, users = snapshot(services, [task("a", "a1", h2c)]), [login(name, "shop") for name in ("ann", "bob", "cy")]
    node.apply(replace(routed, logins=users))
    with contextlib.ExitStack() as stack:
        events = []
        for each in users:
            connection = stack.enter_context(contextlib.closing(node.site("shop.test").connection()))
            cookie = {"Cookie": f"{SITE_COOKIE}={each.user}"}
            connection.request("GET", "/", headers=cookie)  # HAProxy reuses no connection for a client's first request
            connection.getresponse().read()
            connection.request("GET", "/stream/1000", headers=cookie)
            events.append(connection.getresponse())
        node.apply(replace(routed, logins=users[1:]))
        with pytest.raises(http.client.IncompleteRead) as cut:
            events[0].read()
        for other in events[1:]:
            assert other.read(len(cut.value.partial) + 10).startswith(cut.value.partial)


def test_tasks_get_the_users_name_and_not_the_cookie(node: Node, one: int) -> None:
    ann = login("ann", "shop")
    ann.user = "änn: x;@example.com"
    node.apply(guarded(one, ann))
    cookies = {"{}": None, "{}; b=2": "b=2", "a=1; {}": "a=1", "a=1,x; {}; b=2": "a=1,x; b=2"}
    for path, user in (("/admin", "%C3%A4nn%3A%20x%3B@example.com"), ("/", None)):
        for sent, kept in cookies.items():
            headers = {"Cookie": sent.format(f"{SITE_COOKIE}=ann"), "X-Forwarded-User": "root"}
            seen = node.site("shop.test").request(path, headers=headers).json()["headers"]
            assert (seen.get("cookie"), seen.get("x-forwarded-user")) == (kept, user)


def test_the_route_is_closed_without_a_console(node: Node, one: int) -> None:
    whole = guarded(one, login("ann", "shop"))
    node.apply(replace(whole, services=whole.services[:1]))
    assert [status(node, "ann", path) for path in ("/admin", "/")] == [503, 200]


@pytest.mark.slow
async def test_the_console_runs_without_root_and_has_its_whole_domain(node: Node, one: int) -> None:
    services = [service("z", "console.test/login", "shop.test,login=shop"), service(CONSOLE_ID, "console.test")]
    wanted = snapshot(services, [task("z", "z1", one)])
    node.apply(wanted)
    console = ConsoleProcess(node.directory, lambda domain: ConsoleSettings(domain, [], 0, ""))
    console.follow(wanted)
    running = asyncio.create_task(console.run())
    try:
        pid = await until(lambda: console.pid)
        assert b"works once" in (await asyncio.to_thread(node.site("console.test").request, "/login?token=a")).body
        assert node.site("shop.test").request(SITE_LOGIN_PATH).headers["location"].startswith("https://console.test/")
        assert node.site("shop.test").request(f"{SITE_LOGIN_PATH}/x").status == 404
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
        assert {"Uid:" + f"\t{NOBODY}" * 4, f"CapPrm:\t{0:016}", "NoNewPrivs:\t1"} <= set(lines)
        os.kill(pid, signal.SIGKILL)
        with pytest.raises(InternalError, match="the console exited"):
            await running

        running = asyncio.create_task(console.run())
        pid = await until(lambda: console.pid)
        console.follow(None)
        await until(lambda: not Path(f"/proc/{pid}").exists())

        node.apply(None)  # as when the host shuts down
        console.follow(wanted)
        assert not (await asyncio.wait([running], timeout=0.2))[0]
    finally:
        await cancel_and_wait(running)


async def test_a_console_that_does_not_answer_in_time_is_a_failure(node: Node, one: int) -> None:
    node.apply(guarded(one))
    console = ConsoleProcess(node.directory, lambda domain: ConsoleSettings(domain, [], 0, ""), timeout=0)
    console.follow(guarded(one))
    with pytest.raises(DeadlineExceeded):
        await console.run()

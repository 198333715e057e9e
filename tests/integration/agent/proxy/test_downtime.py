"""The real HAProxy holds requests, and answers for a route in maintenance."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from swarm.specs.https.secrets import MAX_PAGE

from agent.proxy import configuration
from tests.support.https.proxy_node import USERS, Node, service, snapshot, task
from tests.support.waiting import eventually

pytestmark = pytest.mark.root

# HAProxy would act on these characters in its configuration, or in a format for logs.
PAGE = "<!DOCTYPE html>\r\n\r\n<p>Zurück um 5 ☕ %[src] ${HOME} \"' \\n # \0\nbackend x\n".encode()
ANN = {"Authorization": "Basic YW5uOnNlY3JldA=="}


def held(node: Node) -> int:
    return int(node.call(node.proxy.ask("show sess")).count("srv=wait"))


@pytest.mark.slow
def test_requests_wait_for_the_successor_up_to_a_limit(
    node: Node, one: int, two: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(configuration, "MAX_HELD", 2)
    shop, last = service("a", "shop.test,hold=60s", expects_tasks=True), task("a", "old", one)
    site = replace(node.site("shop.test"), timeout=90)
    last.leaving = True
    node.apply(snapshot([shop], [last]))
    pid = node.proxy.pid
    with ThreadPoolExecutor() as pool:
        first = pool.submit(site.request, "/echo", b"x" * 200_000)
        eventually(lambda: held(node) == 1)
        node.apply(snapshot([shop]))  # as in a restore
        second = pool.submit(site.request)
        eventually(lambda: held(node) == 2)
        assert site.request().status == 503
        node.apply(snapshot([shop], [task("a", "new", two)]))
        assert first.result().body == b"x" * 200_000
        assert second.result().headers["X-Version"] == "two"
        assert [each.status for each in pool.map(site.request, ["/slow/0.3"] * 4)] == [200] * 4
    assert node.proxy.pid == pid


def test_without_hold_the_last_task_serves_and_a_stopped_service_holds_nothing(node: Node, one: int) -> None:
    last = task("a", "old", one)
    last.leaving = True
    node.apply(snapshot([service("a", "a.test"), service("b", "b.test,hold=5m")], [last]))
    assert [node.site(domain).request().status for domain in ("a.test", "b.test")] == [200, 503]


@pytest.mark.parametrize("page", [PAGE, PAGE.ljust(MAX_PAGE, b"x")], ids=["short", "longest"])
def test_the_page_is_sent_unchanged_to_those_who_pass_the_guards(node: Node, one: int, page: bytes) -> None:
    routes = "shop.test,page=page,basic-auth=users", "plain.test", "www.test,redirect=shop.test"
    secrets, tasks, site = {"page": page, "users": USERS}, [task("a", "a1", one)], node.site("shop.test")
    node.apply(snapshot([service("a", *routes, maintenance=True)], tasks, secrets=secrets))
    response = site.request("/any", b"order", ANN)
    assert (response.status, response.body) == (503, page)
    assert response.headers["Content-Type"] == "text/html; charset=utf-8"
    assert site.request().status == 401
    assert b"maintenance" in node.site("plain.test").request().body
    assert node.site("www.test").request().status == 308

    node.apply(snapshot([service("a", *routes)], tasks, secrets=secrets))
    assert site.request(headers=ANN).status == 200
    node.apply(snapshot([service("a", *routes)], secrets=secrets))
    assert site.request(headers=ANN).body == page
    node.apply(snapshot([service("a", "shop.test")]))
    assert not list(node.directory.glob("*.page")) and not node.problems()


def test_one_route_can_be_closed_and_an_unusable_page_is_never_sent(node: Node, one: int) -> None:
    shop = service("a", "shop.test,page=users", "shop.test/admin,maintenance,page=users")
    node.apply(snapshot([shop], [task("a", "a1", one)]))
    assert node.site("shop.test").request().status == 200
    assert b"maintenance" in node.site("shop.test").request("/admin").body
    assert "must be HTML" in node.problems()

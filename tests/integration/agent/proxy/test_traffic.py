"""What the real HAProxy counts and logs, and what the agent makes of it."""

import asyncio
import json
import re
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.monitoring.exposition import Page
from swarm.rules.log_lines import Line
from swarm.rules.traffic import count, percentile
from swarm.v1.node_pb2 import AccessFilter
from swarm.v1.traffic_pb2 import ServiceTraffic, Traffic

from agent.logs.files import size_and_time
from agent.proxy import process
from agent.proxy.traffic.access_log import AccessLines, AccessLog
from agent.proxy.traffic.counters import CLOSED, Series, increase, without_dips
from agent.proxy.traffic.meter import Meter
from tests.support.clock import ManualClock
from tests.support.https.proxy_node import Node, reserved_port, service, snapshot, task
from tests.support.metrics import check_format, samples
from tests.support.monitoring.promtool import promtool
from tests.support.prometheus import grafana_queries
from tests.support.snapshots.findings import NOW, judged, running
from tests.support.waiting import eventually

pytestmark = pytest.mark.root

GOOD = 'swarm_route_responses_total{code="2xx",route="shop.test",service="shop"}'


class Metered:
    """A meter on a clock that moves by one second before each reading."""

    def __init__(self, node: Node) -> None:
        self.node, self.clock = node, ManualClock(0.0)
        self.meter = Meter(node.proxy, self.clock)

    def of(self, service_id: str, seconds: float = 60) -> ServiceTraffic:
        self.clock.advance(1)
        return self.node.call(self.meter.traffic(seconds)).services[service_id]

    def page(self) -> bytes:
        page = Page()
        self.clock.advance(1)
        self.node.call(self.meter.add_metrics(page))
        return page.text()


def statuses(node: Node, domain: str, *paths: str) -> list[int]:
    return [node.site(domain).request(path).status for path in paths]


@pytest.mark.slow
def test_responses_are_counted_by_route_task_and_revision(node: Node, one: int, two: int) -> None:
    metered = Metered(node)
    metered.clock.advance(3600)
    shop = service("shop", "shop.test", "name=shop.test,path=/slow,timeout=1s", "name=www.test,redirect=shop.test")
    others = service("empty", "empty.test"), service("closed", "name=closed.test,allow=192.0.2.1")
    node.apply(snapshot([shop, *others], [task("shop", "a", one)]))
    assert statuses(node, "shop.test", "/", "/", "/status/404", "/status/500") == [200, 200, 404, 500]
    assert statuses(node, "shop.test", "/slow/0.1", "/slow/30") == [200, 504]
    assert [statuses(node, f"{name}.test", "/") for name in ("www", "empty", "closed")] == [[308], [503], [403]]

    found = metered.of("shop")
    assert {name: dict(each.classes) for name, each in found.routes.items()} == {
        "shop.test": {2: 2, 4: 1, 5: 1},
        "shop.test/slow": {2: 1, 5: 1},
        "www.test": {3: 1},
    }
    assert found.tasks["a"].classes == {2: 3, 4: 1, 5: 2}, "the timeout is the task's error"
    assert found.revisions[str(one)] == found.tasks["a"]
    assert (percentile(found.routes["shop.test/slow"], 1) or 0) >= 0.1
    assert not any(metered.of(name).closed for name in ("shop", "empty", "closed"))
    assert metered.of("empty").routes["empty.test"].classes == {5: 1}
    assert metered.of("closed").routes["closed.test"].classes == {4: 1}

    metered.clock.advance(20)
    node.apply(snapshot([shop, *others], [task("shop", "b", two)]))
    metered.of("shop")
    statuses(node, "shop.test", "/")
    assert {id_: count(each) for id_, each in metered.of("shop").revisions.items()} == {str(one): 6, str(two): 1}
    assert set(metered.of("shop", seconds=10).revisions) == {str(two)}
    metered.clock.advance(300)
    assert not metered.of("shop", seconds=9999).routes


@pytest.mark.slow
def test_short_windows_are_exact_while_the_leader_asks_for_them(node: Node, one: int) -> None:
    metered = Metered(node)
    metered.clock.advance(3600)
    node.apply(snapshot([service("shop", "shop.test")], [task("shop", "a", one)]))
    for path in ("/status/500", "/status/500", "/status/500", "/", "/"):
        statuses(node, "shop.test", path)
        found = metered.of("shop", seconds=2)
    assert found.routes["shop.test"].classes == {2: 2}


@pytest.mark.slow
def test_requests_that_wait_in_vain_count_for_no_task_and_become_a_finding(node: Node) -> None:
    metered = Metered(node)
    metered.clock.advance(3600)
    with reserved_port() as closed, ThreadPoolExecutor(4) as visitors:
        node.apply(snapshot([service("db", "db.test")], [task("db", "t", closed)]))
        assert list(visitors.map(lambda _: statuses(node, "db.test", "/"), range(4))) == [[503]] * 4
    found = metered.of("db")
    assert set(found.tasks) <= {"t"}
    assert judged(running(str(closed)), Traffic(services={"db": found}), {}, NOW)["db"].requests.failed == 4


def test_requests_that_get_no_response_are_counted_apart(node: Node, one: int) -> None:
    metered = Metered(node)
    metered.clock.advance(3600)
    node.apply(snapshot([service("shop", "shop.test")], [task("shop", "a", one)]))
    for _ in range(3):  # with HTTP/1.1, only the first request of a connection would get a 502
        with closing(node.site("shop.test").connection()) as connection:
            connection.request("GET", "/")
            assert connection.getresponse().read()
            connection.request("GET", "/close")
            with pytest.raises(OSError):
                connection.getresponse()
    eventually(lambda: metered.of("shop").closed == 3)
    assert metered.of("shop").routes["shop.test"].classes == {2: 3}
    assert samples(metered.page())[GOOD] == 3 and b"0xx" not in metered.page()


def test_a_dip_in_the_closed_connections_counts_nothing() -> None:
    series = Series("shop", "", CLOSED)
    assert not increase({series: 9}, without_dips({series: 9}, {series: 8}))


def test_counters_survive_reloads_and_go_with_their_routes(node: Node, one: int, tmp_path: Path) -> None:
    metered, tasks = Metered(node), [task("shop", "a", one)]
    metered.clock.advance(3600)
    assert "swarm_proxy_up" not in samples(metered.page())
    for number in range(1, 4):
        node.apply(snapshot([service("shop", "shop.test", f"{number}.test")], tasks))
        statuses(node, "shop.test", "/", "/")
    page = metered.page()
    check_format(page)
    assert node.call(metered.meter.take_responses())["shop"].classes == {2: 6}
    assert not node.call(metered.meter.take_responses())
    assert samples(page)[GOOD] == 6 and samples(page)["swarm_proxy_up"] == 1
    assert samples(page)['swarm_route_latency_seconds_count{route="shop.test",service="shop"}'] == 6
    assert set(re.findall(r'route="(.*?)"', page.decode())) == {"shop.test", "3.test"}
    assert samples(page)['swarm_route_latency_seconds_count{route="3.test",service="shop"}'] == 0

    queries = [
        query for query in grafana_queries("shop", "", step=150) if re.search("route_(responses|latency)", query)
    ]
    test = {
        "input_series": [{"series": name, "values": f"0+{value:f}x5"} for name, value in samples(page).items()],
        "promql_expr_test": [
            {
                "expr": f"count(({query}) >= 0) > bool 0".replace("[1m]", "[3m]"),
                "eval_time": "5m",
                "exp_samples": [{"labels": "{}", "value": 1}],
            }
            for query in queries
        ],
        "interval": "1m",
    }
    (tmp_path / "grafana.json").write_text(json.dumps({"tests": [test]}))
    promtool("test", "rules", str(tmp_path / "grafana.json"))


def test_a_new_agent_does_not_count_old_responses_as_new(node: Node, one: int) -> None:
    wanted = snapshot([service("shop", "shop.test")], [task("shop", "a", one)])
    node.apply(wanted)
    statuses(node, "shop.test", "/status/500")
    node.stop_agent()
    node.start_agent()
    meter = Meter(node.proxy, ManualClock(0.0))
    node.apply(wanted)
    node.call(meter.read())
    statuses(node, "shop.test", "/")
    node.call(meter.read())
    assert node.call(meter.traffic(60)).services["shop"].routes["shop.test"].classes == {2: 1}


def test_a_counter_may_wrap_or_expire_and_only_errors_that_clients_saw_count() -> None:
    good, own, cause = Series("b", "t", 2, 5), Series("b", "", 5), Series("b", "t", 5)
    assert increase({good: 2**32 - 1}, {good: 2}) == {good: 3}
    assert increase({good: 100}, {good: 2}) == {good: 2}
    assert increase({}, {cause: 4}) == {}
    assert increase({own: 1}, {own: 2, cause: 4}) == {own: 1, cause: 1}


@contextmanager
def receiving(node: Node, directory: Path, **options: int) -> Iterator[AccessLog]:
    log = AccessLog(directory, node.directory / "root", lambda: node.proxy.snapshot, node.proxy.changed, **options)

    async def start() -> asyncio.Task[None]:
        return asyncio.create_task(log.run())

    running = node.call(start())
    try:
        yield log
    finally:
        node.call(cancel_and_wait(running))


def logged(node: Node, log: AccessLog, tail: int | None = None, **wanted: str) -> list[str]:
    async def read() -> list[Line]:
        return [
            line async for batch in AccessLines(log.path, AccessFilter(**wanted)).lines(tail=tail) for line in batch
        ]

    lines = (f"{line.source.task_name} {line.text.decode()}" for line in node.call(read()))
    return [re.sub(r" \d+ \d+(?= \S+ \S+$)", "", line) for line in lines]


@pytest.mark.slow
def test_the_access_log(node: Node, one: int, tmp_path: Path) -> None:
    services, tasks = [service("shop", "shop.test"), service("any", "*.app.test")], [task("shop", "a", one)]
    node.apply(snapshot(services, tasks, access_log=True))
    credentials = {"Authorization": "Bearer secret", "Cookie": "a=secret"}
    seen = node.site("shop.test").request("/?token=secret", headers=credentials).json()["headers"]
    with receiving(node, tmp_path / "access", limit=8000) as log:  # HAProxy has kept the line for it
        node.site("x.app.test").request("/", headers={"X-Request-Id": "a, b\x9b" + "c" * 3000})
        node.http("/a", {"Host": "a b\x9b[2J\t", "X-Request-Id": "own"})
        eventually(lambda: len(logged(node, log)) == 3)
        shop, wildcard, unknown = sorted(logged(node, log), reverse=True)
        assert shop == f"shop 127.0.0.1 GET shop.test / HTTP/1.1 200 a {seen['x-request-id']}"
        assert wildcard.endswith(" a,?b?".ljust(129, "c"))
        assert (
            unknown == "- 127.0.0.1 GET a?b?[2j /a HTTP/1.1 404 <NOSRV> own" or "<BADREQ> 400" in unknown
        )  # since 3.0
        assert unknown.isprintable()
        assert logged(node, log, 1, service_id="shop") == logged(node, log, domain="shop.test") == [shop]
        assert logged(node, log, domain="*.app.test") == logged(node, log, domain="x.app.test") == [wildcard]

    with receiving(node, tmp_path / "access", limit=8000) as log:  # the next agent
        # HAProxy 3.0 sends one more line to the previous agent, so a single request is not enough.
        eventually(lambda: node.http("/next", {"Host": "other.test"}) and len(logged(node, log)) > 3)
        assert len([line for line in logged(node, log) if " /next " not in line]) == 3
        node.apply(snapshot(services[:1], tasks, access_log=True))  # a reload
        eventually(lambda: not process.find(node.directory, process.RETIRED))
        for number in range(200):
            node.http(f"/{number}", {"Host": "other.test"})
        eventually(lambda: any(" /199 " in line for line in logged(node, log)))
        eventually(lambda: size_and_time(log.path)[0] <= 8000)

        node.apply(snapshot(services[:1], tasks))
        eventually(lambda: not log.path.parent.exists())


@pytest.mark.slow
def test_the_proxy_serves_while_nobody_reads_its_access_log(node: Node) -> None:
    node.apply(snapshot([service("shop", "shop.test")], access_log=True))
    requests = f"GET /{'x' * 1000} HTTP/1.1\r\nHost: other.test\r\n\r\n".encode() * 50
    with socket.create_connection(("127.0.0.1", node.host.ports[0]), 60) as client, client.makefile("rb") as answers:
        for _ in range(50):  # more than the ring buffer holds
            client.sendall(requests)
            assert len(list(islice((line for line in answers if line.startswith(b"No site")), 50))) == 50

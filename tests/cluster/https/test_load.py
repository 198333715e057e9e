"""The swarm changes and fails under clients that never retry: keep-alive, HTTP/2, POSTs and WebSockets."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from orchestrator.lab import hosts
from tests.support.https.application import GOING_AWAY
from tests.support.https.lab import HttpsLab
from tests.support.https.load import CLIENTS, Requests, load
from tests.support.waiting import eventually

# An open WebSocket delays the stop signal for the whole grace period.
SHOP = ("--domain=shop.test", "--replicas=2", "--stop-grace-period=3s")


def assert_none_lost(requests: Requests, step: str) -> None:
    requests.wait(3)
    assert requests.lost == [], step


def test_no_request_is_lost_in_updates_rollbacks_and_drains(https: HttpsLab) -> None:
    lab = https.lab
    https.deploy("shop", *SHOP, "--constraint=node.role==worker", "--update-order=stop-first")
    sites = https.sites("shop.test")[:2]
    steps = (
        "service update --quiet --env-add=VERSION=2 shop",
        "service rollback --quiet shop",
        # The new route reloads the proxies, so the clients' connections belong to old processes during the update.
        "service update --quiet --domain-add=new.test --env-add=VERSION=3 --update-order=start-first"
        " --update-parallelism=0 shop",
        "node drain w1",
    )

    def running() -> set[str]:
        return {task.id[:12] for task in lab.running("shop")}

    with load(*sites) as requests:
        for step, version in zip(steps, "2133", strict=True):
            before = running()
            requests.closed.clear()
            lab.swarmctl(*step.split(), timeout=180)
            eventually(lambda before=before: before != running(), timeout=120)
            lab.wait_consistent({"shop": 2}, timeout=120)
            assert_none_lost(requests, step)
            assert sites[0].request().json()["version"] == version
            # A WebSocket ends only if its own task is replaced, and it is the task that closes it.
            assert set(requests.closed) <= {(task, GOING_AWAY) for task in before - running()}, step
            assert requests.closed or step != steps[0]


def test_no_connection_is_lost_in_renewals_route_changes_and_without_daemons(https: HttpsLab) -> None:
    lab = https.lab
    https.deploy("shop", *SHOP)
    sites = https.sites("shop.test")[:2]
    with load(*sites) as requests:
        old = sites[0].certificate()
        lab.swarmctl("route", "renew", "shop.test")
        eventually(lambda: all(site.certificate() != old for site in sites), timeout=60)
        assert_none_lost(requests, "renewal")

        for domain in ("one.test", "two.test", "three.test"):
            lab.swarmctl("service", "update", "--detach", f"--domain-add={domain}", "shop")
            https.sites(domain)
        lab.swarmctl("service", "update", "--detach", "--domain-rm=one.test", "shop")
        assert_none_lost(requests, "route changes")

        lab.kill_daemon("m1")
        lab.start_daemon("m1")
        lab.swarmctl("service", "update", "--detach", "--domain-add=four.test", "shop")
        https.sites("four.test")
        assert_none_lost(requests, "restart of swarmd")

        for host in lab.layout.hosts:
            lab.kill_daemon(host.name)
        for host in lab.layout.managers:
            lab.kill_manager(host.name)
        eventually(lambda: not any(hosts.processes(host).manager for host in lab.layout.managers))
        assert_none_lost(requests, "all daemons are dead")

        with ThreadPoolExecutor() as pool:  # together, or the first managers would replace the last host's tasks
            list(pool.map(lab.start_daemon, [host.name for host in lab.layout.hosts]))
        lab.wait_ready()
        lab.swarmctl("service", "update", "--detach", "--domain-add=five.test", "shop")
        https.sites("five.test")
        assert_none_lost(requests, "the daemons are back")
    assert requests.closed == []


@pytest.mark.exclusive
def test_a_dead_node_costs_only_the_requests_on_its_open_connections(https: HttpsLab) -> None:
    lab = https.lab
    https.deploy("shop", *SHOP, "--constraint=node.role==worker")
    assert {task.node for task in lab.running("shop")} == {"w1", "w2"}
    with load(https.site("shop.test")) as requests:
        requests.wait(3)
        assert requests.lost == []
        lab.cut("w1")  # first, because a host without power closes no connection
        lab.kill("w1")
        eventually(lambda: lab.state("w1") == "down", timeout=120)
        eventually(lambda: [task.node for task in lab.running("shop")] == ["w2", "w2"], timeout=120)
        replaced = time.time()
        requests.wait()
    # The proxy has at most one connection to the task for each client. New connections fail, and go to the other task.
    assert len(requests.lost) <= len(CLIENTS), requests.lost
    assert [loss for loss in requests.lost if loss.began > replaced or "timed out" in loss.reason] == []

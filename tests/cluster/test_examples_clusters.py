"""compose-examples/etcd and compose-examples/queue go through releases, drains and faults while clients write.

`Clusters` judges each step. tests/cluster/servers/test_clusters.py has the rolling reboot.
"""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from orchestrator.lab import hosts, wiring
from tests.support.clusters import DEBIAN, ETCD, REDIS, SCHEDULER, TIMEOUT, WORKER, Clusters, base_image, write_project
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.production import edit
from tests.support.waiting import eventually

HOSTS = ("m1", "m2", "m3")


@pytest.fixture(scope="module")
def three_hosts() -> Iterator[TestLab]:
    with temporary_lab(3, 0, with_registry=False) as lab:
        isolate(lab, *HOSTS)  # the names of stopped tasks would be asked upstream
        lab.swarmctl("image", "import", "--quiet", str(base_image()), DEBIAN, timeout=600)
        yield lab


@pytest.fixture(scope="module")
def clusters(three_hosts: TestLab, tmp_path_factory: pytest.TempPathFactory) -> Clusters:
    made = Clusters(partial(three_hosts.run, timeout=TIMEOUT), tmp_path_factory.mktemp("clusters"))
    write_project(made.project)
    made.create()
    assert sorted(made.running(ETCD).values()) == list(HOSTS)
    return made


def release_both(clusters: Clusters) -> list[int]:
    """The exit codes of the two commands."""
    with ThreadPoolExecutor() as pool:
        done = list(pool.map(clusters.deploy, ("etcd", "queue")))
    print(*(each.stdout + each.stderr for each in done), sep="\n")  # for the report of a failure
    return [each.returncode for each in done]


def test_a_good_release_replaces_all_and_a_bad_one_stops_at_the_first_member(clusters: Clusters) -> None:
    settings, code = clusters.project / "etcd/compose.yaml", clusters.project / "queue/tasks.py"

    def tasks() -> set[str]:
        return {task for service in (ETCD, WORKER, SCHEDULER) for task in clusters.running(service)}

    before = tasks()
    with clusters.planned_step():
        edit(settings, "ETCD_NAME", "ETCD_SNAPSHOT_COUNT: 5000\n      ETCD_NAME")
        edit(code, '"Tick"', '"Tock"')
        assert release_both(clusters) == [0, 0]
    assert not before & tasks()

    members = set(clusters.running(ETCD))
    with clusters.planned_step():
        edit(settings, "5000", "many")
        edit(code, "import time", "import time, missing")
        assert all(release_both(clusters))
    assert len(members & set(clusters.running(ETCD))) == 2


def test_each_host_is_drained_and_the_members_are_separated_again(clusters: Clusters) -> None:
    for host in HOSTS:
        with clusters.planned_step():
            said = clusters.swarmctl("node", "drain", host)
            assert f"{ETCD} was down" not in said, "only a member was"
            assert host not in clusters.running(ETCD).values()
            clusters.swarmctl("node", "update", "--availability", "active", host)
    with clusters.planned_step():
        clusters.swarmctl("service", "rebalance", ETCD)
    assert sorted(clusters.running(ETCD).values()) == list(HOSTS)


def test_the_scheduler_is_cut_off(three_hosts: TestLab, clusters: Clusters) -> None:
    (host,) = clusters.running(SCHEDULER).values()
    with clusters.fault(host):
        three_hosts.cut(host)
        eventually(lambda: {task.node for task in three_hosts.running(SCHEDULER)} - {host}, timeout=TIMEOUT, period=2)
        other = min(set(HOSTS) - {host})  # a manager that is cut off still serves logs, but only its own
        Clusters(partial(three_hosts.run, node=other, timeout=TIMEOUT), clusters.project).wait_for_work()
        three_hosts.heal(host)


def test_the_host_of_the_queue_dies(three_hosts: TestLab, clusters: Clusters) -> None:
    lab, (host,) = three_hosts, clusters.running(REDIS).values()
    with clusters.fault(host):
        lab.cut(host)  # or its kernel would close the connections of the killed processes
        lab.kill(host)
        eventually(lambda: {task.node for task in lab.running(REDIS)} - {host}, timeout=TIMEOUT, period=2)
        clusters.wait_for_work()
        asyncio.run(wiring.wire_host(lab.layout, lab.host(host)))
        isolate(lab, host)  # before its daemon starts
        asyncio.run(hosts.start_daemon(lab.host(host)))

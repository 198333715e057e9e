"""Leases with real processes: a singleton never runs twice, and a planned stop takes its whole grace period."""

import secrets
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

ON_WORKERS = ("--constraint", "node.role==worker")


@pytest.fixture(scope="module")
def swarm(provide_web_image: Callable[[TestLab], None]) -> Iterator[TestLab]:
    with temporary_lab(1, 2) as lab:
        provide_web_image(lab)
        yield lab


def sleepers(seconds: str) -> set[int]:
    """The processes `sleep SECONDS` on all hosts."""
    found = set()
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if path.read_bytes() == f"sleep\0{seconds}\0".encode():
                found.add(int(path.parent.name))
    return found


def wait_for_successor(seconds: str, old: set[int], also: Callable[[], object] = lambda: None) -> set[int]:
    seen = []

    def is_replaced() -> bool:
        also()
        seen.append(sleepers(seconds))
        return bool(seen[-1] - old)

    eventually(is_replaced, timeout=120)
    assert max(map(len, seen)) == 1, "the singleton ran twice"
    return seen[-1]


def test_a_singleton_never_runs_twice(swarm: TestLab) -> None:
    seconds, said = str(10**8 + secrets.randbelow(10**8)), set()
    flags = (
        "--update-order",
        "start-first",
        "--stop-grace-period",
        "2s",
        "--stop-signal",
        "SIGTERM",
        "--entrypoint",
        "sleep",
        *ON_WORKERS,
    )
    swarm.swarmctl("service", "create", "--name", "beat", *flags, "web", seconds)
    running = sleepers(seconds)
    labelled = swarm.run("service", "update", "--detach", "--label-add", "swarm.singleton=true", "beat")
    assert "start-first has no effect" in " ".join(labelled.stderr.split())
    running = wait_for_successor(seconds, running)

    (task,) = swarm.wait_running("beat", 1)
    swarm.cut(task.node)
    running = wait_for_successor(seconds, running, lambda: said.add(" ".join(swarm.run("status").stdout.split())))
    assert any(f"until the lease of its old task on {task.node} has expired" in each for each in said), said
    swarm.heal(task.node)
    swarm.wait_ready()

    (task,) = swarm.wait_running("beat", 1)
    with swarm.paused(task.node, manager=False):
        wait_for_successor(seconds, running)
    swarm.wait_ready()
    eventually(lambda: "because its lease expired" in next(t for t in swarm.tasks("beat") if t.id == task.id).error)
    swarm.swarmctl("service", "rm", "beat")


def test_a_drain_with_failover_lets_a_long_job_finish_while_the_site_serves(swarm: TestLab) -> None:
    seconds = str(10**8 + secrets.randbelow(10**8))
    swarm.swarmctl("volume", "create", "--copies", "1", "--failover", "30s", "uploads")
    common = ("--mount", "src=uploads,dst=/data", *ON_WORKERS, "--entrypoint")
    job = "trap 'sleep 40; echo finished > /data/job; exit' TERM; while :; do sleep 1; done"
    stopping = ("--stop-grace-period", "2m", "--stop-signal", "SIGTERM")
    swarm.swarmctl("service", "create", "--name", "worker", *stopping, *common, "sh", "web", "-c", job)
    swarm.swarmctl("service", "create", "--name", "site", "--stop-grace-period", "1s", *common, "sleep", "web", seconds)
    (old,), site = swarm.wait_running("worker", 1), sleepers(seconds)
    swarm.swarmctl("node", "update", "--availability", "drain", old.node)
    eventually(lambda: not any(task.id == old.id for task in swarm.tasks("worker", desired="running")), timeout=120)
    assert sleepers(seconds) == site

    eventually(lambda: any(task.node != old.node for task in swarm.running("worker")), timeout=180)
    assert swarm.inside(swarm.running("worker")[0].id, "cat", "/data/job").strip() == "finished"

    # Without the site, the volume begins to leave at once, and only its lease keeps the job alive.
    swarm.swarmctl("service", "rm", "site")
    (second,) = swarm.running("worker")
    swarm.inside(second.id, "rm", "/data/job")
    swarm.swarmctl("node", "update", "--availability", "active", old.node)
    swarm.swarmctl("node", "update", "--availability", "drain", second.node)
    eventually(lambda: any(task.node == old.node for task in swarm.running("worker")), timeout=180)
    assert swarm.inside(swarm.running("worker")[0].id, "cat", "/data/job").strip() == "finished"


def test_an_update_survives_the_end_of_its_lease_while_the_manager_is_away(swarm: TestLab) -> None:
    """The guard kills the old task, and also the new container, which waits for that task to stop."""
    swarm.wait_ready()
    swarm.swarmctl("volume", "create", "--copies", "1", "--failover", "5m", "pages")
    seconds = str(10**8 + secrets.randbelow(10**8))
    flags = ("--mount", "src=pages,dst=/data", "--stop-grace-period", "5m", "--stop-signal", "SIGTERM", *ON_WORKERS)
    swarm.swarmctl("service", "create", "--name", "wiki", *flags, "--entrypoint", "sleep", "web", seconds)
    (old,) = swarm.running("wiki")
    swarm.swarmctl("service", "update", "--detach", "--env-add", "VERSION=2", "wiki")
    eventually(lambda: old.id not in [task.id for task in swarm.tasks("wiki", desired="running")])
    swarm.kill("m1")
    eventually(lambda: not sleepers(seconds))
    swarm.start("m1")
    swarm.wait_ready()

    def outcome() -> str:
        state = swarm.swarmctl("service", "inspect", "--format", "{{.UpdateStatus.State}}", "wiki").strip()
        assert state != "updating"
        return state

    assert eventually(outcome, timeout=120) == "completed"

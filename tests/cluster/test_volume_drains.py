"""A drain takes all volumes along, and says what stays."""

from functools import partial

from tests.support.lab import TestLab
from tests.support.waiting import eventually

QUICK = ("--init", "--update-monitor", "0s", "--stop-grace-period", "1s")
WRITE_ONCE = "[ -s /data/first ] || hostname > /data/first; exec sleep 1000"


def create(lab: TestLab, name: str, mount: str, *options: str) -> None:
    mounted = ("--mount", f"source={mount},target=/data")
    lab.swarmctl("service", "create", "--name", name, *QUICK, *mounted, *options, "web", "sh", "-c", WRITE_ONCE)


def first_lines(lab: TestLab, name: str, count: int = 1) -> dict[str, str]:
    """What the first task of each slot wrote, by the node of the slot's task."""
    tasks = lab.wait_running(name, count)
    return {task.node: eventually(partial(lab.inside, task.id, "cat", "/data/first")) for task in tasks}


def test_a_drain_moves_an_idle_volume_with_its_labels_and_names_what_stays(lab: TestLab) -> None:
    on_w2 = ("--constraint", "node.hostname==w2")
    create(lab, "user", "home,volume-label=owner=ann", *on_w2)
    (written,) = first_lines(lab, "user").values()
    lab.remove_services()
    create(lab, "pinned", "kept", *on_w2)
    lab.swarmctl("run", "--rm", "-v", "own:/data", "web", "touch", "/data/file", node="w2")
    done = lab.run("node", "drain", "w2", timeout=150)
    assert done.returncode == 10 and "volume home → " in done.stdout
    assert "Stays on w2: kept (no other node" in done.stderr and "Stays on w2: own (it belongs to" in done.stderr
    assert "home" in lab.swarmctl("volume", "ls", "-q", "--filter", "label=owner=ann")
    lab.swarmctl("node", "update", "--availability", "active", "w2")
    lab.swarmctl("volume", "move", "home", "w2", timeout=150)
    create(lab, "user", "home")
    assert first_lines(lab, "user") == {"w2": written}


def test_a_replica_takes_its_own_volume_of_a_shared_name_along(lab: TestLab) -> None:
    create(lab, "db", "data", "--replicas", "2", "--replicas-max-per-node", "1")
    before = first_lines(lab, "db", 2)
    source, other = sorted(before)
    stays = next(task.id for task in lab.running("db") if task.node == other)
    lab.swarmctl("node", "drain", source, timeout=150)
    after = first_lines(lab, "db", 2)
    assert source not in after and sorted(after.values()) == sorted(before.values())
    assert stays in [task.id for task in lab.running("db")]
    lab.swarmctl("node", "update", "--availability", "active", source)
    lab.swarmctl("service", "update", "--constraint-add", f"node.hostname!={other}", "db", timeout=150)
    after = first_lines(lab, "db", 2)
    assert other not in after and sorted(after.values()) == sorted(before.values())


def test_a_drain_returns_only_after_a_worker_has_finished_its_job(lab: TestLab) -> None:
    job = "trap 'sleep 8; echo finished; exit' TERM; echo started; while :; do sleep 0.2; done"
    options = (
        "--update-monitor",
        "0s",
        "--stop-signal=SIGTERM",
        "--stop-grace-period=2m",
        "--update-order=start-first",
    )
    lab.swarmctl("service", "create", "--name", "worker", *options, "web", "sh", "-c", job)
    (task,) = lab.wait_running("worker", 1)
    done = lab.run("node", "drain", task.node, timeout=120)
    assert done.returncode == 0 and "Waiting for worker.1 to stop (at most 2m" in done.stderr, done.stderr
    assert "finished" in lab.swarmctl("service", "logs", "--all", "worker")
    assert f"node {task.node} is drained and gets no tasks" in lab.run("status").stdout
    lab.swarmctl("node", "update", "--availability", "active", task.node)

"""A service and its sidecars are one unit. The charts in `charts/` run with the real Helm, Redis, nginx and Gunicorn."""

import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.lab import TestLab
from tests.support.labs.projects import stack
from tests.support.programs import program
from tests.support.waiting import eventually

CHARTS = Path(__file__).with_name("charts")
PORT = 30080
# The init container fails if it finds its file, as `git clone` would.
SCRATCH = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  minReadySeconds: 1
  template:
    spec:
      terminationGracePeriodSeconds: 0
      nodeSelector: {kubernetes.io/hostname: w1}
      initContainers:
        - name: fill
          image: web
          command: [sh, -c, 'test ! -e /scratch/log && echo init >/scratch/log']
          volumeMounts: &mounts [{name: scratch, mountPath: /scratch}]
      containers:
        - name: main
          image: web
          command: [sh, -c, 'echo main >>/scratch/log; exec busybox sleep 1000']
          volumeMounts: *mounts
        - name: side
          image: web
          command: [sh, -c, 'echo side >>/scratch/log; exec busybox sleep 1000']
          readinessProbe: {exec: {command: [sh, -c, 'test ! -e /scratch/unready']}, periodSeconds: 1, timeoutSeconds: 20}
          volumeMounts: *mounts
      volumes: [{name: scratch, emptyDir: {}}]
"""
# The sidecar fails if it starts before its partner is healthy.
COMPOSE = """
x-both: &both {image: tiny, environment: [RELEASE=%s], stop_grace_period: 0s, deploy: {replicas: 3}}
services:
  web:
    <<: *both
    healthcheck: {test: [CMD, /bin/true], interval: 1s, timeout: 20s}
  side:
    <<: *both
    command: [/bin/sh, -c, 'busybox wget -q -O /dev/null http://127.0.0.1/ && exec busybox httpd -f -p 81 -h /www']
    network_mode: service:web
    depends_on: {web: {condition: service_healthy}}
"""


@pytest.fixture
def kube(lab: TestLab) -> Iterator[None]:
    """Removes the stack of this name."""
    yield
    lab.run("stack", "rm", "kube", timeout=180)


def chart(name: str, home: Path, **values: object) -> str:
    command = [program("helm", "helm"), "template", CHARTS / name, *(f"--set={k}={v}" for k, v in values.items())]
    return subprocess.check_output(command, text=True, timeout=120, env={"HOME": str(home)})


def networks(lab: TestLab, service: str) -> dict[str, Path]:
    """The network namespaces of its tasks, by their slots."""
    tasks = ((task.name.rpartition(".")[2], lab.task_pid(task.id)[1]) for task in lab.running(service))
    return {slot: Path(f"/proc/{pid}/ns/net").readlink() for slot, pid in tasks}


@pytest.mark.usefixtures("kube")
def test_a_pod_is_ready_with_its_sidecar_and_its_empty_dir_outlives_crashes(lab: TestLab) -> None:
    def ids() -> list[str]:
        return [task.id for name in ("kube_app", "kube_app_side") for task in lab.running(name)]

    def crash(task_id: str) -> list[str]:
        lab.swarmctl("kill", task_id, node="w1")
        return eventually(lambda: len(now := ids()) == 2 and task_id not in now and now, timeout=90)

    def log() -> list[str]:
        return sorted(lab.inside(ids()[0], "cat", "/scratch/log").split())

    def message() -> str:
        return lab.swarmctl("service", "ps", "--no-trunc", "kube_app")

    stack(lab, "deploy", SCRATCH)
    main, side = ids()
    assert lab.inside(side, "busybox", "hostname") == lab.inside(main, "busybox", "hostname")
    lab.inside(main, "sh", "-c", ">/scratch/unready")
    eventually(lambda: "sidecar kube_app_side" in message(), timeout=60)
    lab.kill_daemon("w1")
    lab.start_daemon("w1")
    lab.inside(main, "busybox", "rm", "/scratch/unready")
    eventually(lambda: "not ready" not in message(), timeout=60)

    assert crash(side)[0] == main
    crash(main)
    eventually(lambda: log() == ["init", "main", "main", "side", "side", "side"])
    lab.swarmctl("service", "update", "--force", "kube_app_side", timeout=180)
    assert log() == ["init", "main", "side"]
    eventually(lambda: len(list((lab.host("w1").state_directory / "volumes").glob("*.shared-scratch"))) == 1)


@contextmanager
def under_load(lab: TestLab) -> Iterator[list[str]]:
    """Four clients request the site. The list gets each response or error."""
    results, done = list[str](), threading.Event()

    def request(host: str) -> None:
        while not done.wait(0.05):  # without a pause, they would take the CPU from the updates
            try:
                results.append(lab.get(host, PORT, "/", timeout=60))
            except OSError as error:
                results.append(f"failed: {host}: {error}")

    with ThreadPoolExecutor(4) as threads:
        clients = [threads.submit(request, host) for host in ("m1", "m2", "w1", "w2")]
        try:
            yield results
        finally:
            done.set()
    for client in clients:
        client.result()


@pytest.mark.usefixtures("examples", "kube")
def test_a_web_server_with_a_sidecar_is_updated_twenty_times_under_load(lab: TestLab, tmp_path: Path) -> None:
    releases = [(0, 0)]
    for number in range(1, 21):  # both containers, only the sidecar, only nginx
        nginx, application = releases[-1]
        releases.append(((number, number), (nginx, number), (number, application))[number % 3])
    stack(lab, "deploy", chart("web", tmp_path))
    for host in lab.layout.hosts:
        eventually(lambda name=host.name: lab.get(name, PORT, "/", timeout=20))
    with under_load(lab) as results:
        for nginx, application in releases[1:]:
            stack(lab, "deploy", chart("web", tmp_path, nginx=nginx, application=application))
    print(f"{len(results)} requests")
    assert [each for each in results if each.startswith("failed")] == []
    responses = [each.split() for each in results]
    assert set(releases[1:]) <= {(int(words[0]), int(words[3])) for words in responses} <= set(releases)
    assert all(words[1:3] == words[4:] for words in responses), "the containers of a pod have different names"


class Redis:
    def __init__(self, lab: TestLab) -> None:
        self.lab = lab
        self.keys = 0

    def ask(self, task_id: str, *words: str) -> list[str]:
        return self.lab.inside(task_id, "timeout", "60", "redis-cli", *words).split()

    def master(self, pods: int) -> str:
        """Waits until there is one, which all replicas follow and all Sentinels name. Returns the id of its task."""

        def agreed() -> str:
            roles = {task.id: self.ask(task.id, "role") for task in self.lab.running("kube_redis")}
            masters = [id_ for id_, role in roles.items() if role[0] == "master"]
            assert len(roles) == pods and len(masters) == 1, roles
            address = self.lab.inside(masters[0], "sh", "-c", "hostname -i").split()
            named = {self.ask(id_, "-p", "26379", "sentinel", "get-master-addr-by-name", "main")[0] for id_ in roles}
            followed = {role[1] for role in roles.values() if role[0] == "slave" and role[3] == "connected"}
            assert named == followed and len(named) == 1 and named <= set(address), (roles, named, address)
            # A Sentinel votes and promotes only among those that it has discovered.
            for id_ in roles:
                assert self.ask(id_, "-p", "26379", "sentinel", "ckquorum", "main")[:2] == ["OK", str(pods)]
            return masters[0]

        return eventually(agreed, timeout=240, period=1)

    def check(self, pods: int) -> str:
        """Adds keys, and finds all of them in each pod."""
        master, self.keys = self.master(pods), self.keys + 10
        self.ask(master, "mset", *(word for key in range(self.keys - 10, self.keys) for word in (str(key), "kept")))
        for task in self.lab.running("kube_redis"):
            eventually(lambda id_=task.id: self.ask(id_, "mget", *map(str, range(self.keys))) == ["kept"] * self.keys)
        return master


@pytest.mark.usefixtures("examples", "kube")
def test_redis_with_sentinels_has_one_master_and_keeps_its_keys(lab: TestLab, tmp_path: Path) -> None:
    redis = Redis(lab)
    stack(lab, "deploy", chart("redis", tmp_path))
    redis.check(3)
    before = {task.name: task for task in lab.running("kube_redis")}

    stack(lab, "deploy", chart("redis", tmp_path, release="second"))
    master = redis.check(3)
    for task in lab.running("kube_redis"):
        assert task.id != before[task.name].id and task.node == before[task.name].node
        name = f"redis-{int(task.name.rpartition('.')[2]) - 1}"
        assert lab.inside(task.id, "cat", "/data/redis.pods", "/data/sentinel.pods").split() == [name] * 4

    lost, _ = lab.task_pid(master)
    lab.kill(lost)
    try:
        eventually(lambda: lab.state(lost) == "down", timeout=90)
        redis.check(2)
    finally:
        lab.start(lost)
    redis.check(3)
    assert networks(lab, "kube_redis_sentinel") == networks(lab, "kube_redis")

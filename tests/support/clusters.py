"""compose-examples/etcd and compose-examples/queue, with a client on each of three hosts. They may be a lab's, or servers.

The containers' own logs are the evidence, so a short overlap counts too. All hosts share this machine's clock.
"""

import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from itertools import groupby, pairwise
from pathlib import Path
from subprocess import CompletedProcess
from typing import NamedTuple

from tests.support.examples import EXAMPLES, debian_image
from tests.support.production import edit
from tests.support.waiting import eventually

ETCD, WORKER, SCHEDULER, REDIS, CLIENT = "etcd_etcd", "queue_worker", "queue_scheduler", "queue_redis", "client"
REPLICAS = {ETCD: 3, WORKER: 2, SCHEDULER: 1, REDIS: 1, CLIENT: 3}
DEBIAN = "debian:13-slim"
TIMEOUT = 300
_STARTS, _SERVES, _STOPS = "starting an etcd server", "ready to serve client requests", "received signal; shutting down"
_REDIS_STAND_IN = """
FROM debian:13-slim
RUN apt-get update && apt-get install --yes --no-install-recommends redis-server
WORKDIR /data
"""
# It keeps all workers busy, with jobs that outlast the default grace period. A write may meet an election, so it is retried.
_CLIENT = """
import base64, contextlib, json, threading, time, urllib.request, uuid
import redis, tasks

def send_jobs():
    queue = redis.Redis("redis", socket_timeout=2)
    while True:
        with contextlib.suppress(Exception):
            if not queue.llen("celery"):
                tasks.report.delay(15)
        time.sleep(1)

def write(key):
    body = json.dumps({"key": base64.b64encode(key.encode()).decode()}).encode()
    for _ in range(5):
        time.sleep(0.5)
        with contextlib.suppress(Exception):
            return urllib.request.urlopen("http://etcd:2379/v3/kv/put", body, timeout=3).read()

threading.Thread(target=send_jobs).start()
while True:
    key = uuid.uuid4().hex
    print("confirmed" if write(key) else "failed", key, flush=True)
"""


class Line(NamedTuple):
    at: float
    slot: str
    task: str
    node: str
    text: str


def base_image() -> Path:
    return debian_image(*((EXAMPLES / name / "Dockerfile").read_text() for name in ("etcd", "queue")), _REDIS_STAND_IN)


def write_project(directory: Path) -> None:
    for name in ("etcd", "queue"):
        shutil.copytree(EXAMPLES / name, directory / name)
    edit(directory / "queue/tasks.py", '"schedule": 10', '"schedule": 1')
    (directory / "redis").mkdir()
    (directory / "redis/Dockerfile").write_text(_REDIS_STAND_IN)


class Clusters:
    def __init__(self, run: Callable[..., CompletedProcess[str]], project: Path) -> None:
        """`run` runs swarmctl where `project` is, and may fail. The swarm has `base_image`."""
        self.run, self.project = run, project

    def swarmctl(self, *words: str) -> str:
        done = self.run(*words)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def create(self) -> None:
        self.swarmctl("image", "build", "--quiet", "--tag", "redis:7", str(self.project / "redis"))
        for stack in ("etcd", "queue"):
            done = self.deploy(stack)
            assert done.returncode == 0, done.stdout + done.stderr
        flags = "--mode=global", "--network=etcd_default", "--network=queue_default", "--stop-signal=SIGKILL"
        self.swarmctl("service", "create", "--quiet", "--name", CLIENT, *flags, "queue", "python3", "-c", _CLIENT)
        self.wait_until_whole()

    def deploy(self, stack: str) -> CompletedProcess[str]:
        return self.run("stack", "deploy", "-c", str(self.project / stack / "compose.yaml"), stack)

    def running(self, service: str) -> dict[str, str]:
        """The node of each running task, by the task's id."""
        columns = "--format={{.ID}} {{.Node}} {{.CurrentState}}"
        rows = map(str.split, self.swarmctl("service", "ps", "--no-trunc", columns, service).splitlines())
        return {task: node for task, node, state, *_ in rows if state == "Running"}

    def _log(self, service: str, pattern: str, since: float = 0.0) -> list[Line]:
        """The matching lines of all tasks, oldest first. Those of a host that is down are missing."""
        done = self.run("service", "logs", "--all", "--timestamps", "--no-trunc", f"--grep={pattern}", service)
        found = re.findall(r"^(\S+Z) \w+\.(\w+)\.(\w+)@(\S+) +\| (.*)", f"{done.stdout}\n{done.stderr}", re.MULTILINE)
        lines = (Line(datetime.fromisoformat(at).timestamp(), *rest) for at, *rest in found)
        return sorted(line for line in lines if line.at >= since)

    def wait_for_work(self, workers: int = 1) -> None:
        """Waits for a new write, a new tick, and a new job on this many workers."""
        now = time.time()
        for service, pattern, tasks in (
            (CLIENT, "confirmed", 1),
            (SCHEDULER, "Sending due task", 1),
            (WORKER, "Started", workers),
        ):

            def has_worked(service=service, pattern=pattern, tasks=tasks) -> bool:
                assert len({line.task for line in self._log(service, pattern, now)}) >= tasks, f"{service} is idle"
                return True

            eventually(has_worked, timeout=TIMEOUT, period=2)

    def wait_until_whole(self) -> None:
        def is_whole() -> bool:
            assert {service: len(self.running(service)) for service in REPLICAS} == REPLICAS
            self.swarmctl("exec", f"{ETCD}.1", "etcdctl", "endpoint", "health", "--cluster")
            return True

        eventually(is_whole, timeout=TIMEOUT, period=2)
        self.wait_for_work(REPLICAS[WORKER])

    @contextmanager
    def planned_step(self) -> Iterator[None]:
        """In the block, only one member is away at a time, no write fails, and each worker finishes its jobs."""
        began, members, workers = time.time(), set(self.running(ETCD)), set(self.running(WORKER))
        yield
        self.wait_until_whole()
        absences = sorted(self._absences(began))
        assert len(absences) >= len(members - set(self.running(ETCD))), "the logs lack a restart"
        assert all(one[1] < following[0] for one, following in pairwise(absences)), f"two were away: {absences}"
        assert not self._log(CLIENT, "failed", began)
        jobs = self._log(WORKER, "Started|Finished")
        stopped = (workers | {line.task for line in jobs if line.at >= began}) - set(self.running(WORKER))
        for worker in stopped:
            started, finished = (
                {
                    re.findall(r"report\[.*\]", line.text)[0]
                    for line in jobs
                    if line.task == worker and word in line.text
                }
                for word in ("Started", "Finished")
            )
            assert started or worker not in workers, f"the logs lack the jobs of {worker}"
            assert started == finished, f"{worker} cut a job short"
        self._check_history()

    @contextmanager
    def fault(self, host: str) -> Iterator[None]:
        """In the block, the members of the other hosts keep running."""
        others = {task for task, node in self.running(ETCD).items() if node != host}
        assert len(others) == 2
        yield
        self.wait_until_whole()
        assert others < set(self.running(ETCD))
        self._check_history()

    def _absences(self, began: float) -> Iterator[tuple[float, float, str]]:
        """From when to when a member did not serve, and its slot. If it was killed, that may have been at `began`."""
        away: dict[str, float] = {}
        for line in self._log(ETCD, f"{_STARTS}|{_SERVES}|{_STOPS}", began):
            if _SERVES not in line.text:
                away.setdefault(line.slot, line.at if _STOPS in line.text else began)
            elif line.slot in away:
                yield away.pop(line.slot), line.at, line.slot
        assert not away

    def _check_history(self) -> None:
        """etcd has each confirmed write, no worker has crashed, and the ticks of two schedulers never alternate."""
        confirmed = {line.text.split()[-1] for line in self._log(CLIENT, "confirmed")}
        stored = self.swarmctl("exec", f"{ETCD}.1", "etcdctl", "get", "--prefix", "--keys-only", "")
        assert confirmed and confirmed <= set(stored.split())
        assert not self._log(WORKER, "Unrecoverable error")
        senders = [task for task, _ in groupby(line.task for line in self._log(SCHEDULER, "Sending due task"))]
        assert senders and len(senders) == len(set(senders)), f"two schedulers ran: {senders}"

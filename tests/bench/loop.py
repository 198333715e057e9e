"""From a changed line until all hosts serve it, for a client that reaches the swarm through ssh, 80 ms away.

Both swarms build on their manager, and replace the task of each host at once. Docker 26 runs `build`, `push` to a registry
on that manager, and `stack deploy`. Its ssh shares one login too. CPU time and written bytes are those of the whole machine,
so it must be idle.

With `--git`, both also deploy from a new clone, as in CI; cloning is not measured. Our swarm then follows a Gitea on this
machine, and the time of a push runs from its webhook. Docker has nothing like that, so that row repeats its fresh checkouts.
A worker builds the pushes, on a base of its own that all hosts store with the first push. The disk is still the manager's.
"""

import http.client
import os
import random
import shutil
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pyroute2 import netns

from tests.bench.docker_swarm import REGISTRY, DockerSwarm
from tests.bench.reporting import report, say
from tests.bench.scenarios import Figures
from tests.bench.subject import wait
from tests.support import docker26
from tests.support.gitea import PASSWORD, Repository, gitea
from tests.support.https.site import Site
from tests.support.https.visitor import enable_console
from tests.support.lab import SWARMCTL, TestLab, isolate, temporary_lab
from tests.support.labs.following import CONSOLE, wait_for
from tests.support.openssh import far_away, openssh
from tests.support.slow_link import SlowLink

LAYOUTS = {"whole": "COPY . .", "layered": "COPY vendor vendor\nCOPY src src"}
DOCKERFILE = 'FROM scratch\nCOPY busybox /\nWORKDIR /app\n{copies}\nCMD ["/busybox", "httpd", "-f", "-h", "src"]\n'
COMPOSE = """\
services:
  web:
    image: {image}
    build: .
    stop_signal: SIGKILL
    ports: [{{target: 80, published: {port}, mode: host}}]
    deploy:
      mode: global
      update_config: {{parallelism: 0, order: stop-first, monitor: 1s}}
"""
PORT = 8080
PAGE = "src/index.html"
TIMEOUT = 1800.0
REST = 2.0  # seconds for an update to end after the last host serves it
LONG_ROUND_TRIP = 0.5  # seconds

Values = dict[tuple[str, str], list[float]]  # by figure and swarm


class Host:
    """Watches a host from a thread in its network namespace."""

    def __init__(self, namespace: str, address: str) -> None:
        self._address = address
        self._inside = ThreadPoolExecutor(1, initializer=netns.setns, initargs=(namespace, 0))

    def page(self) -> str:
        return self._inside.submit(self._page).result()

    def _page(self) -> str:
        connection = http.client.HTTPConnection(self._address, PORT, timeout=0.2)
        with closing(connection), suppress(OSError, http.client.HTTPException):
            connection.request("GET", "/")
            return connection.getresponse().read().decode()
        return ""

    def received_bytes(self) -> int:
        devices = self._inside.submit(Path("/proc/thread-self/net/dev").read_text).result()
        return int(devices.partition(" eth0:")[2].split()[0])


@dataclass
class Swarm:
    name: str
    image: str
    client: Path
    deployment: Sequence[str]  # the client's commands
    environment: dict[str, str]
    link: SlowLink
    hosts: list[Host]  # the manager first
    store: Path  # of the manager, without a registry

    def run(self, project: Path, *lines: str) -> float:
        """The seconds that these commands take."""
        began = time.monotonic()
        for line in lines:
            done = subprocess.run(
                [self.client, *line.split()], cwd=project, env=self.environment, input="", capture_output=True, text=True,
                timeout=TIMEOUT, check=False,
            )  # fmt: skip
            assert done.returncode == 0, f"{self.name} {line}: {done.stderr}"
        return time.monotonic() - began


@contextmanager
def _ours(lab: TestLab) -> Iterator[Swarm]:
    with openssh() as login, far_away(login) as link:
        manager, hosts = lab.host("m1"), [Host(host.namespace, host.address) for host in lab.layout.hosts]
        environment = login.environment | {"SWARM_HOST": f"ssh://far{manager.run_directory}"}
        deployment = ["stack deploy --detach -c swarmctl.yaml shop"]
        yield Swarm("swarmctl", "shop", SWARMCTL, deployment, environment, link, hosts, manager.state_directory)


@contextmanager
def _docker(count: int) -> Iterator[Swarm]:
    swarm, image = DockerSwarm(count, 1, path=docker26.search_path()), f"{REGISTRY}/shop"
    with ExitStack() as stack:
        stack.callback(swarm.down)
        swarm.up()
        stack.enter_context(swarm.registry())
        client = docker26.Client("ssh://far", Path(stack.enter_context(tempfile.TemporaryDirectory())))
        program = Path(client.command[0])
        login = stack.enter_context(openssh(swarm.address(1), program))
        sharing = f"ControlMaster auto\nControlPath {login.directory}/master\nControlPersist 5m\n"
        link = stack.enter_context(far_away(login, sharing))
        hosts = [Host(namespace, address) for namespace, address in swarm.namespaces().items()]
        deployment = [f"build -t {image} .", f"push {image}", "stack deploy --detach -c docker.yaml shop"]
        environment = client.environment | login.environment
        yield Swarm("docker", image, program, deployment, environment, link, hosts, swarm.data_root(1))


def main(
    layouts: Sequence[str], *, hosts: int, files: int, megabytes: int, runs: int, vs_docker: bool, with_git: bool
) -> None:
    with ExitStack() as stack:
        project = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="swarm-bench-")))
        lab = stack.enter_context(temporary_lab(1, hosts - 1, with_registry=False))
        isolate(lab, *(host.name for host in lab.layout.hosts))
        swarms = [stack.enter_context(_ours(lab))]
        if vs_docker:
            swarms.append(stack.enter_context(_docker(hosts)))
        if with_git:
            repository = stack.enter_context(_repository(lab))
            project = repository.directory
        _write_project(project, swarms, files, megabytes)
        for layout in layouts:
            (project / "Dockerfile").write_text(DOCKERFILE.format(copies=LAYOUTS[layout]))
            values: Values = defaultdict(list)
            for number in range(runs + 1):
                (project / PAGE).write_text(line := f"{layout} {number}")
                for swarm in swarms:
                    figures = _release(swarm, line, partial(swarm.run, project, *swarm.deployment))
                    _note(values, "one line" if number else "first", swarm, figures)
            if with_git:
                lines = [f"{layout} commit {number}" for number in range(2 * runs + 1)]
                _from_checkouts(swarms, repository, lines[:runs], values)
                _by_pushes(lab, swarms[0], repository, lines[runs:], values)
                values["push: seconds", "docker"] = values["checkout: seconds", "docker"]
            report([swarm.name for swarm in swarms], values, title=layout)
            if with_git:
                _compare_with_working_copy(values, swarms[0])
        ours = swarms[0]
        for what, line in {"a list": "service ls", "an unchanged deployment": ours.deployment[0]}.items():
            print(f"round trips of {what}: {_round_trips(ours, project, line, runs):.1f}", flush=True)


@contextmanager
def _repository(lab: TestLab) -> Iterator[Repository]:
    enable_console(lab, CONSOLE)  # it takes the webhooks
    with gitea(lab.layout.gateway) as server:
        repository = server.repository("shop")
        repository.git("config", "gc.auto", "0")  # it would run during a measurement
        repository.git("config", "pack.window", "0")  # random files have no deltas
        (repository.directory / ".dockerignore").write_text(".git\n")
        yield repository


def _from_checkouts(swarms: Sequence[Swarm], repository: Repository, lines: Sequence[str], values: Values) -> None:
    for line in lines:
        repository.push({PAGE: line})
        with tempfile.TemporaryDirectory(prefix="swarm-bench-") as checkout:
            repository.git("clone", "--shared", ".", checkout)
            for swarm in swarms:
                figures = _release(swarm, line, partial(swarm.run, Path(checkout), *swarm.deployment))
                _note(values, "checkout", swarm, figures)


def _by_pushes(lab: TestLab, swarm: Swarm, repository: Repository, lines: Sequence[str], values: Values) -> None:
    flags = (*repository.https_flags, "--interval=1h", f"--compose-file={swarm.name}.yaml")
    followed = lab.run("stack", "follow", repository.https_url, *flags, stdin=PASSWORD, timeout=TIMEOUT)
    assert followed.returncode == 0, followed
    path = lab.swarmctl("source", "webhook", "shop").strip().removeprefix(f"https://{CONSOLE}")

    def call_webhook() -> None:
        assert Site(CONSOLE, lab.host("m1").address).request(path, b"").status == 202

    for number, line in enumerate(lines):
        commit = repository.push({PAGE: line})
        time.sleep(REST)  # Gitea still works on the push
        _note(values, "push" if number else "first push", swarm, _release(swarm, line, call_webhook))
        wait_for(lab, "shop", commit, "served")
    lab.swarmctl("source", "rm", "shop")


def _compare_with_working_copy(values: Values, swarm: Swarm) -> None:
    usual = statistics.median(values["one line: seconds", swarm.name])
    for way in ("checkout", "push"):
        ratio = statistics.median(values[f"{way}: seconds", swarm.name]) / usual
        print(f"a {way} takes {ratio:.1f} times as long as a working copy", flush=True)


def _note(values: Values, way: str, swarm: Swarm, figures: Figures) -> None:
    say(f"{way:11}{swarm.name:9}" + "".join(f"{value:9.2f}" for value in figures.values()))
    for figure, value in figures.items():
        values[f"{way}: {figure}", swarm.name].append(value)


def _write_project(project: Path, swarms: Sequence[Swarm], files: int, megabytes: int) -> None:
    """The dependencies are hexadecimal text, which compresses to about a half."""
    chance = random.Random(0)
    for number in range(files):
        file = project / f"vendor/{number // 20}/{number}.js"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(chance.randbytes(chance.randint(0, megabytes * 10**6 // files)).hex())
    (project / "src").mkdir()
    shutil.copy("/bin/busybox", project)
    for swarm in swarms:
        (project / f"{swarm.name}.yaml").write_text(COMPOSE.format(image=swarm.image, port=PORT))


def _release(swarm: Swarm, line: str, deploy: Callable[[], object]) -> Figures:
    os.sync()  # one swarm must not pay for the other's writes
    disk, before = _megabytes_in(swarm.store), _counters(swarm)
    began = time.monotonic()
    deploy()
    wait(lambda: all(host.page() == line for host in swarm.hosts), f"{swarm.name}: served", TIMEOUT)
    seconds = time.monotonic() - began
    time.sleep(REST)
    used = {figure: value - before[figure] for figure, value in _counters(swarm).items()}
    return {"seconds": seconds, **used, "MB of builder's disk": _megabytes_in(swarm.store) - disk}


def _counters(swarm: Swarm) -> Figures:
    user, nice, system, _, _, *interrupts = map(int, Path("/proc/stat").read_text().split()[1:8])
    memory = dict(line.split() for line in Path("/proc/vmstat").read_text().splitlines())
    return {
        "CPU seconds": (user + nice + system + sum(interrupts)) / os.sysconf("SC_CLK_TCK"),
        "MB over ssh": swarm.link.carried / 1e6,
        "MB to the manager": swarm.hosts[0].received_bytes() / 1e6,
        "MB to each worker": statistics.mean([host.received_bytes() for host in swarm.hosts[1:]] or [0]) / 1e6,
        "MB written": int(memory["nr_dirtied"]) * os.sysconf("SC_PAGE_SIZE") / 1e6,
    }


def _megabytes_in(directory: Path) -> float:
    words = ["du", "--summarize", "--block-size=1", "--exclude=merged", str(directory)]  # without containers' mounts
    return int(subprocess.run(words, capture_output=True, check=False).stdout.split()[0]) / 1e6  # files may vanish


def _round_trips(swarm: Swarm, project: Path, line: str, runs: int) -> float:
    """How many round trips a command waits for: the time that a long one adds, divided by its length."""

    def fastest(round_trip: float) -> float:
        swarm.link.round_trip = round_trip
        return min(swarm.run(project, line) for _ in range(runs))

    swarm.run(project, line)  # a build reads files again that were new at the last one
    return (fastest(LONG_ROUND_TRIP) - fastest(0)) / LONG_ROUND_TRIP

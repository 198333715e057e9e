"""The two swarms under comparison. Each has a manager and a worker without a default route, and Docker 26's client drives both.

Each host has a registry on its loopback address, where both products accept one without TLS. All registries share their files.
"""

import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, redirect_stdout, suppress
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from swarm.host.cgroups import members
from swarm.host.mount_table import read_mounts

from agent.host.layout import ContainerOwner
from agent.runtime.cgroups import MONITORS
from orchestrator.lab import hosts
from tests.bench.docker_swarm import DockerSwarm, UnixConnection
from tests.bench.everyday.inputs import REGISTRY, Inputs
from tests.bench.subject import Missed, wait
from tests.support import docker26
from tests.support.lab import SWARMCTL, TestLab, isolate, temporary_lab

MANAGER, WORKER = 0, 1
TIMEOUT = 300.0
IDLE_SECONDS = 5


@dataclass(frozen=True)
class Client:
    """A command line that talks to one host."""

    program: str
    environment: Mapping[str, str]

    def __call__(self, line: str) -> str:
        """The standard output. Raises Missed. Output goes to a file, so that our reading cannot slow the client down."""
        with tempfile.TemporaryFile() as output:
            try:
                subprocess.run(
                    [self.program, *shlex.split(line)], env=self.environment, stdin=subprocess.DEVNULL, stdout=output,
                    stderr=subprocess.PIPE, text=True, timeout=TIMEOUT, check=True,
                )  # fmt: skip
            except subprocess.CalledProcessError as error:
                raise Missed(f"`{line[:60]}` exited with {error.returncode}: {error.stderr.strip()[-300:]}") from error
            except subprocess.TimeoutExpired as error:
                raise Missed(f"`{line[:60]}` did not finish within {TIMEOUT:g} s") from error
            output.seek(0)
            return output.read().decode(errors="replace")


@dataclass(frozen=True)
class Host:
    address: str
    namespace: Path
    docker: Client
    swarmctl: Client | None = None

    @cached_property
    def node_id(self) -> str:
        return str(self.get("/info")["Swarm"]["NodeID"])

    def get(self, path: str) -> Any:
        """Asks Docker's API, which disturbs a measurement less than a client's start."""
        with closing(UnixConnection(Path(self.docker.environment["DOCKER_HOST"].removeprefix("unix://")))) as api:
            api.connect()
            api.sock.settimeout(TIMEOUT)
            api.request("GET", path)
            answer = api.getresponse()
            if answer.status != 200:
                raise Missed(f"GET {path}: {answer.read().decode().strip()}")
            return json.load(answer)


@dataclass(frozen=True)
class Side:
    name: str
    hosts: tuple[Host, ...]
    directory: Path  # for files that commands write
    cgroups: tuple[Path, ...]  # of the daemons, and of the containers' monitors if those have their own
    lab: TestLab | None = None
    idle_share: float = 0  # of a core, without containers

    def cpu(self) -> float:
        """Seconds of CPU time of the daemons and of all processes that they started, except containers."""
        return sum(map(_cpu, self.cgroups))

    def measure_idle_share(self) -> float:
        cpu = self.cpu()
        time.sleep(IDLE_SECONDS)
        return (self.cpu() - cpu) / IDLE_SECONDS

    def clear(self) -> None:
        """Removes everything that rows have made, even if they failed halfway."""
        docker = self.hosts[MANAGER].docker
        for kind, form in (("stack", "Name"), ("service", "ID"), ("secret", "ID"), ("config", "ID")):
            if names := docker(f"{kind} ls --format {{{{.{form}}}}}").split():
                docker(f"{kind} rm {' '.join(names)}")
        tasks = '/containers/json?filters={"label":["com.docker.swarm.task.id"]}'
        wait(lambda: not any(host.get(tasks) for host in self.hosts), "all tasks have stopped")
        for host in self.hosts:
            if containers := host.docker("ps -q").split():
                host.docker(f"rm -f {' '.join(containers)}")
            host.docker("system prune -af")
            host.docker("volume prune -af")
        for archive in self.directory.glob("*.tar"):
            archive.unlink()


@contextmanager
def both(inputs: Inputs) -> Iterator[tuple[Side, Side]]:
    """Ours and Docker's."""
    with ExitStack() as stack:
        ours, docker = _ours(stack, inputs.directory / "ours"), _docker(stack, inputs.directory / "docker")
        for host in (*ours.hosts, *docker.hosts):
            stack.enter_context(_registry(host, inputs))
        time.sleep(IDLE_SECONDS)  # Docker's daemons have only just started
        yield (
            replace(ours, idle_share=ours.measure_idle_share()),
            replace(docker, idle_share=docker.measure_idle_share()),
        )


def _ours(stack: ExitStack, directory: Path) -> Side:
    cgroup = stack.enter_context(_cgroup("ours"))
    with redirect_stdout(sys.stderr):
        lab = stack.enter_context(temporary_lab(1, 1, with_registry=False))
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
    found, monitors = [], []
    for host in lab.layout.hosts:
        isolate(lab, host.name)
        _move(hosts.processes(host).all, cgroup)
        monitors += [cgroup.parent / owner.cgroup_parent(host.cgroup).strip("/") / MONITORS for owner in ContainerOwner]
        swarmctl = Client(str(SWARMCTL), inherited | {"SWARM_LAB": lab.name, "SWARM_NODE": host.name})
        docker = _client(f"unix://{host.docker_socket}", directory)
        found.append(Host(host.address, host.namespace_path, docker, swarmctl))
    return Side("ours", tuple(found), directory, (cgroup, *set(monitors)), lab)


def _docker(stack: ExitStack, directory: Path) -> Side:
    cgroup = stack.enter_context(_cgroup("docker"))
    swarm = DockerSwarm(2, 1, path=docker26.search_path())
    stack.callback(swarm.down)
    swarm.up()
    for number in range(1, len(swarm.namespaces()) + 1):  # our hosts begin without images
        swarm.docker(number, "image", "rm", swarm.image)
    _move((pid for pids in swarm.daemons().values() for pid in pids), cgroup)
    found = (
        Host(address, Path("/run/netns", namespace), _client(swarm.address(number), directory))
        for number, (namespace, address) in enumerate(swarm.namespaces().items(), 1)
    )
    return Side("docker", tuple(found), directory, (cgroup,))


def _client(address: str, directory: Path) -> Client:
    client = docker26.Client(address, directory / "client")
    return Client(client.command[0], client.environment)


@contextmanager
def _cgroup(name: str) -> Iterator[Path]:
    """A cgroup counts microseconds, and also the time of helpers that have exited without a parent that waited for them."""
    root = next(mount.point for mount in read_mounts() if mount.kind == "cgroup2")
    group = Path(root, f"swarm-bench-{os.getpid()}-{name}")
    group.mkdir()
    try:
        yield group
    finally:
        wait(lambda: not members(group), f"the processes of {group} have exited")
        group.rmdir()


def _cpu(cgroup: Path) -> float:
    """0 until the cgroup exists."""
    try:
        counters = dict(line.split() for line in (cgroup / "cpu.stat").read_text().splitlines())
    except FileNotFoundError:
        return 0
    return int(counters["usage_usec"]) / 1e6


def _move(pids: Iterable[int], cgroup: Path) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            (cgroup / "cgroup.procs").write_text(str(pid))


@contextmanager
def _registry(host: Host, inputs: Inputs) -> Iterator[None]:
    file = inputs.directory / f"registry-{host.address}.yml"
    storage = {"filesystem": {"rootdirectory": str(inputs.registry)}}
    file.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}))
    inside = ("nsenter", f"--net={host.namespace}")
    with subprocess.Popen(
        [*inside, "docker-registry", "serve", file], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as registry:
        try:
            wait(
                lambda: REGISTRY in subprocess.check_output([*inside, "ss", "-ltn"], text=True), "the registry listens"
            )
            yield
        finally:
            registry.kill()

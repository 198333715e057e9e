"""A real Docker Swarm under measurement: Debian's docker.io, 3 managers and 2 workers, each a network namespace.

Its command line for commands, its HTTP API over the daemons' sockets for observations.
"""

import contextlib
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.parse
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from swarm.host.mount_table import read_mounts

from tests.bench.subject import resident, wait
from tests.bench.switch import Switch

DOCKER = "/usr/bin/docker"
IMAGE = "web:1"
REGISTRY = "198.51.100.1:5000"
PREFIX = f"bdk{os.getpid()}"  # of namespaces; other tests may run on this machine


class UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: Path) -> None:
        super().__init__("localhost", timeout=5)
        self._path = str(path)

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(5)
        self.sock.connect(self._path)


class DockerSwarm:
    image = IMAGE

    def __init__(self, hosts: int = 5, managers: int = 3, *, path: str = "", is_tuned: bool = False) -> None:
        """`path` is the PATH of another version's daemons. `is_tuned`: with a heartbeat of 1 s and no restart delay."""
        self.name = "docker, 1 s" if is_tuned else "docker"
        self._swarm_options = ("--dispatcher-heartbeat=1s",) if is_tuned else ()
        self._service_options = ("--restart-delay=0s",) if is_tuned else ()
        self._environment = {**os.environ, "PATH": path} if path else None
        self._hosts, self._managers = hosts, managers
        self._switch = Switch(f"{PREFIX}t" if is_tuned else PREFIX, hosts)
        self._directory = Path(tempfile.mkdtemp(prefix="bdk-", dir="/tmp"))
        self._daemons: dict[int, subprocess.Popen[bytes]] = {}
        self._cut: set[int] = set()

    # -------------------------------------------------------------------------------------------------- the hosts

    def up(self) -> None:
        self._switch.up()
        rootfs = self._directory / "image" / "bin"
        rootfs.mkdir(parents=True)
        shutil.copy("/bin/busybox", rootfs / "busybox")
        for program in ("sh", "sleep", "httpd", "wget"):
            (rootfs / program).symlink_to("busybox")
        for i in range(1, self._hosts + 1):
            directory = self._directory / str(i)
            (directory / "exec").mkdir(parents=True)
            _run("mount", "-t", "tmpfs", "tmpfs", str(directory / "exec"))  # as /run is, and as the other subject's
            with (directory / "log").open("wb") as log:
                self._daemons[i] = subprocess.Popen(
                    [*self._switch.inside(i), "unshare", "-m", "dockerd",
                     "--data-root", str(self.data_root(i)), "--exec-root", str(directory / "exec"),
                     "--insecure-registry", REGISTRY,
                     "--pidfile", str(directory / "pid"), "-H", f"unix://{directory}/docker.sock"],
                    stdout=log, stderr=log, stdin=subprocess.DEVNULL, start_new_session=True, env=self._environment,
                )  # fmt: skip
        for i in range(1, self._hosts + 1):
            wait(lambda i=i: self._get(i, "/info") is not None, f"dockerd {i}", 90)
            with subprocess.Popen(
                ["tar", "-C", str(self._directory / "image"), "-c", "."], stdout=subprocess.PIPE
            ) as tar:
                self.docker(i, "import", "-c", 'CMD ["/bin/sleep","100000"]', "-", IMAGE, stdin=tar.stdout)
        self.docker(1, "swarm", "init", "--advertise-addr", "198.51.100.1", *self._swarm_options)
        for i in range(2, self._hosts + 1):
            role = "manager" if i <= self._managers else "worker"
            token = self.docker(1, "swarm", "join-token", "-q", role).strip()
            self.docker(
                i, "swarm", "join", "--advertise-addr", f"198.51.100.{i}", "--token", token, "198.51.100.1:2377"
            )
        wait(self.healthy, "docker swarm healthy", 60)

    def down(self) -> None:
        for daemon in self._daemons.values():
            daemon.terminate()
        for daemon in self._daemons.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                daemon.wait(20)
        self._switch.down()
        time.sleep(0.5)
        mounts = [each.point for each in read_mounts()]
        for mount in sorted((m for m in mounts if m.startswith(str(self._directory))), key=len, reverse=True):
            subprocess.run(["umount", "-l", mount], capture_output=True, check=False)
        shutil.rmtree(self._directory, ignore_errors=True)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Pauses all daemons for the block. Containers and networks continue."""
        for daemon in self._daemons.values():
            daemon.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for daemon in self._daemons.values():
                daemon.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def registry(self) -> Iterator[None]:
        """Runs REGISTRY on the first host."""
        storage, file = {"rootdirectory": str(self._directory / "registry")}, self._directory / "registry.yml"
        file.write_text(json.dumps({"version": "0.1", "storage": {"filesystem": storage}, "http": {"addr": REGISTRY}}))
        inside = self._switch.inside(1)
        command = [*inside, "docker-registry", "serve", file]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                wait(lambda: REGISTRY in _output(*inside, "ss", "-ltn"), "the registry listens")
                yield
            finally:
                process.kill()

    def namespaces(self) -> dict[str, str]:
        """The address of each host, by its network namespace."""
        return {self._switch.namespace(i): self._switch.address(i) for i in self._switch.hosts}

    def data_root(self, i: int) -> Path:
        return self._directory / str(i) / "data"

    def _get(self, i: int, path: str) -> Any:
        connection = UnixConnection(self._directory / str(i) / "docker.sock")
        try:
            connection.request("GET", f"/v1.41{path}")
            answer = connection.getresponse()
            return json.loads(answer.read()) if answer.status == 200 else None
        except OSError, ValueError, http.client.HTTPException:
            return None
        finally:
            connection.close()

    def address(self, i: int) -> str:
        """For `docker --host`."""
        return f"unix://{self._directory}/{i}/docker.sock"

    def docker_host(self) -> str:
        return self.address(self._hosts)

    def docker(self, i: int, *arguments: str, stdin: Any = None) -> str:
        done = self._try(i, *arguments, stdin=stdin)
        if done.returncode != 0:
            raise RuntimeError(f"docker {' '.join(arguments)}: {done.stderr.strip()}")
        return done.stdout

    def _try(self, i: int, *arguments: str, stdin: Any = None) -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "DOCKER_HOST": self.address(i)}
        return subprocess.run(
            [DOCKER, *arguments], stdin=stdin, capture_output=True, text=True, env=environment, timeout=120, check=False
        )

    def _manager(self) -> int:
        return next(i for i in range(1, self._managers + 1) if i not in self._cut)

    # ---------------------------------------------------------------------------------------------- the operations

    def create(self, service: str, replicas: int, *, network: str = "") -> None:
        extra = ("--network", network) if network else ()
        self.docker(
            self._manager(), "service", "create", "-d", "--no-resolve-image", "--stop-signal", "KILL", "--name", service,
            "--replicas", str(replicas), *self._service_options, *extra, IMAGE,
        )  # fmt: skip

    def _tasks(self, service: str) -> list[Any]:
        filters = urllib.parse.quote(json.dumps({"service": [service], "desired-state": ["running"]}))
        tasks = self._get(self._manager(), f"/tasks?filters={filters}") or []
        return [task for task in tasks if task["Status"]["State"] == "running"]

    def running(self, service: str) -> int:
        return len(self._tasks(service))

    def remove(self, service: str) -> None:
        self.docker(self._manager(), "service", "rm", service)

    def containers(self) -> int:
        return sum(len(self._get(i, "/containers/json") or []) for i in range(1, self._hosts + 1))

    def create_network(self, network: str) -> None:
        self.docker(self._manager(), "network", "create", "-d", "overlay", network)

    def update(self, service: str, *, parallelism: int, monitor: float) -> None:
        self.docker(
            self._manager(), "service", "update", "-d", "--no-resolve-image", "--force",
            "--update-parallelism", str(parallelism), "--update-monitor", f"{monitor:g}s", service,
        )  # fmt: skip

    def updated(self, service: str) -> bool:
        found = self._get(self._manager(), f"/services/{service}") or {}
        return bool(found.get("UpdateStatus", {}).get("State") == "completed")

    def cut_worker(self) -> str:
        self._switch.link(self._hosts, up=False)
        return str(self._hosts)

    def running_elsewhere(self, service: str, worker: str) -> int:
        nodes = {node["ID"]: node["Status"]["Addr"] for node in self._get(self._manager(), "/nodes") or []}
        return sum(nodes.get(task.get("NodeID")) != f"198.51.100.{worker}" for task in self._tasks(service))

    def cut_leader(self) -> str:
        leader = next(
            node["Status"]["Addr"].rsplit(".", 1)[1]
            for node in self._get(self._manager(), "/nodes") or []
            if node.get("ManagerStatus", {}).get("Leader")
        )
        self._cut.add(int(leader))
        self._switch.link(int(leader), up=False)
        return str(leader)

    def heal(self, host: str) -> None:
        self._switch.link(int(host), up=True)
        self._cut.discard(int(host))

    def write(self, name: str) -> bool:
        return self._try(self._manager(), "network", "create", "-d", "overlay", name).returncode == 0

    def healthy(self) -> bool:
        nodes = self._get(self._manager(), "/nodes") or []
        return len(nodes) == self._hosts and all(
            node["Status"]["State"] == "ready"
            and node.get("ManagerStatus", {"Reachability": "reachable"}).get("Reachability") == "reachable"
            for node in nodes
        )

    def daemons(self) -> dict[str, list[int]]:
        found = {}
        for i in range(1, self._hosts + 1):
            daemon = int((self._directory / str(i) / "pid").read_text())
            children = [int(pid) for pid in _output("pgrep", "-P", str(daemon)).split()]
            containerd = [pid for pid in children if Path(f"/proc/{pid}/comm").read_text().strip() == "containerd"]
            found[str(i)] = [daemon, *containerd]
        return found

    def monitor_memory(self) -> list[int]:
        found = []
        for i in range(1, self._hosts + 1):
            for pid in self._switch.processes(i):
                with contextlib.suppress(OSError):
                    if Path(f"/proc/{pid}/comm").read_text().startswith("containerd-shim"):
                        found.append(resident(pid))
        return found


def _run(*arguments: str) -> None:
    subprocess.run(arguments, check=True, stdout=sys.stderr)


def _output(*arguments: str) -> str:
    return subprocess.run(arguments, capture_output=True, text=True, check=False).stdout

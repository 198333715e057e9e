"""A real Nomad under measurement. Each host runs tasks, and the first ones are servers too.

Its command line for commands, its HTTP API for observations. It has its default timeouts. Its probes for clouds and its
update check are off, and its hosts have no way out."""

import contextlib
import http.client
import json
import os
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from pyroute2 import netns

from tests.bench.subject import TIMEOUT, resident, wait
from tests.bench.switch import Switch
from tests.support.programs import program

DIFFERENCES = """\
For a task, swarmctl mounts an image, and creates namespaces, cgroups, a system
call filter, a network interface and a log monitor. Its hosts use mutual TLS.
Nomad's driver `exec` fills a chroot with one file, and creates namespaces,
cgroups, an executor and a log monitor. It has no image and no TLS, and uses the
host's network, also in the rows of the overlay. Both have default timeouts, and
a task counts as running when a manager's API says so."""
_SETTINGS = """
name = "{host}"
data_dir = "{directory}/{host}"
disable_update_check = true
advertise {{ http = "{address}", rpc = "{address}", serf = "{address}" }}
consul {{ auto_advertise = false, server_auto_join = false, client_auto_join = false }}
server {{
  enabled = {is_server}
  bootstrap_expect = {managers}
  server_join {{ retry_join = {servers}, retry_interval = "1s" }}
  default_scheduler_config {{ scheduler_algorithm = "spread" }}
}}
client {{
  enabled = true
  servers = {servers}
  network_interface = "eth0"
  cpu_total_compute = 8000
  chroot_env {{ "/bin/busybox" = "/bin/busybox" }}
  options {{
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist" = "exec"
  }}
}}
"""
_API_PORT = 4646
_SLEEP = ["sleep", str(1_000_000 + os.getpid())]  # the number tells our tasks from other processes
_TASK = {
    "Name": "sleep",
    "Driver": "exec",
    "KillSignal": "SIGKILL",
    "Config": {"command": "/bin/busybox", "args": _SLEEP},
    "Resources": {"CPU": 100, "MemoryMB": 32},
}


class Nomad:
    name = "nomad"

    def __init__(self, hosts: int = 5, managers: int = 3) -> None:
        self._program = program("nomad", "nomad")
        self._switch = Switch(f"bnm{os.getpid()}", hosts)
        self._servers = self._switch.hosts[:managers]
        self._directory = Path(tempfile.mkdtemp(prefix="bnm-", dir="/tmp"))
        self._environment = {"PATH": os.environ["PATH"], "HOME": str(self._directory), "CHECKPOINT_DISABLE": "1"}
        self._agents: dict[int, subprocess.Popen[bytes]] = {}
        self._threads: dict[int, ThreadPoolExecutor] = {}  # each in the namespace of its host
        self._replicas: dict[str, int] = {}
        self._cut: set[int] = set()
        self._other_cgroups = _cgroups()

    def up(self) -> None:
        switch = self._switch
        switch.up()
        self._directory.chmod(0o755)  # tasks run as `nobody`
        for host in switch.hosts:
            settings = _SETTINGS.format(
                host=host,
                directory=self._directory,
                address=switch.address(host),
                is_server=json.dumps(host in self._servers),
                managers=len(self._servers),
                servers=json.dumps([switch.address(each) for each in self._servers]),
            )
            (file := self._directory / f"{host}.hcl").write_text(settings)
            command = [*switch.inside(host), "unshare", "--mount", self._program, "agent", f"-config={file}"]
            with file.with_suffix(".log").open("wb") as log:
                self._agents[host] = subprocess.Popen(command, stdout=log, stderr=log, env=self._environment)
            self._threads[host] = ThreadPoolExecutor(1, initializer=netns.setns, initargs=(switch.namespace(host), 0))
        wait(self.healthy, "nomad healthy")
        self.create("warm", switch.count)
        wait(lambda: self.running("warm") == switch.count, "nomad runs tasks")
        self.remove("warm")
        wait(lambda: self.containers() == 0, "no task left")

    def down(self) -> None:
        for thread in self._threads.values():
            thread.shutdown()
        for agent in self._agents.values():
            agent.kill()
            agent.wait()
        self._switch.down()
        wait(lambda: self.containers() == 0, "no task left")
        for cgroup in sorted(_cgroups() - self._other_cgroups, reverse=True):
            with contextlib.suppress(OSError):
                cgroup.rmdir()
        shutil.rmtree(self._directory, ignore_errors=True)

    def _server(self) -> int:
        return next(host for host in self._servers if host not in self._cut)

    def _get(self, path: str) -> Any:
        def get() -> Any:
            connection = http.client.HTTPConnection("127.0.0.1", _API_PORT, timeout=5)
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.request("GET", f"/v1/{path}")
                response = connection.getresponse()
                return json.load(response) if response.status == 200 else None
            return None

        return self._threads[self._server()].submit(get).result()

    def _run(self, *words: str, stdin: str = "", check: bool = True) -> bool:
        command = [*self._switch.inside(self._server()), self._program, *words]
        done = subprocess.run(
            command, input=stdin, env=self._environment, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        assert done.returncode == 0 or not check, f"nomad {' '.join(words)}: {done.stderr}"
        return done.returncode == 0

    def _submit(self, service: str, **group: object) -> None:
        job = {"ID": service, "TaskGroups": [{"Name": "all", "Count": self._replicas[service], **group}]}
        self._run("job", "run", "-detach", "-json", "-", stdin=json.dumps({"Job": job}))

    def create(self, service: str, replicas: int, *, network: str = "") -> None:
        self._replicas[service] = replicas
        self._submit(service, Tasks=[_TASK])

    def _tasks(self, service: str) -> list[Any]:
        tasks = self._get(f"job/{service}/allocations?stale") or []
        return [task for task in tasks if (task["DesiredStatus"], task["ClientStatus"]) == ("run", "running")]

    def running(self, service: str) -> int:
        return len(self._tasks(service))

    def remove(self, service: str) -> None:
        self._run("job", "stop", "-detach", "-purge", service)

    def containers(self) -> int:
        return sum(_arguments(process) == _SLEEP for process in Path("/proc").glob("[0-9]*"))

    def create_network(self, network: str) -> None:
        """Nomad has no overlays."""

    def update(self, service: str, *, parallelism: int, monitor: float) -> None:
        pace = {"MaxParallel": parallelism, "HealthCheck": "task_states", "MinHealthyTime": round(monitor * 1e9)}
        self._submit(service, Tasks=[_TASK | {"Env": {"UPDATED": "1"}}], Update=pace)

    def updated(self, service: str) -> bool:
        deployment = self._get(f"job/{service}/deployment?stale")
        return bool(deployment and deployment["JobVersion"] and deployment["Status"] == "successful")

    def _cut_off(self, host: int) -> str:
        self._cut.add(host)
        self._switch.link(host, up=False)
        return str(host)

    def cut_worker(self) -> str:
        return self._cut_off(self._switch.count)

    def running_elsewhere(self, service: str, worker: str) -> int:
        return sum(task["NodeName"] != worker for task in self._tasks(service))

    def cut_leader(self) -> str:
        address = self._get("status/leader").partition(":")[0]
        return self._cut_off(next(host for host in self._servers if self._switch.address(host) == address))

    def heal(self, host: str) -> None:
        self._switch.link(int(host), up=True)
        self._cut.discard(int(host))

    def write(self, name: str) -> bool:
        return self._run("namespace", "apply", name, check=False)

    def healthy(self) -> bool:
        ready = sum(node["Status"] == "ready" for node in self._get("nodes") or [])
        servers = (self._get("operator/autopilot/health") or {}).get("Servers") or []
        voters = sum(each["Healthy"] and each["Voter"] for each in servers)
        return (ready, voters) == (self._switch.count, len(self._servers))

    def daemons(self) -> dict[str, list[int]]:
        return {str(host): [agent.pid] for host, agent in self._agents.items()}

    def monitor_memory(self) -> list[int]:
        """Each task has two processes."""
        pids = [pid for host in self._switch.hosts for pid in self._switch.processes(host)]
        executors = [pid for pid in pids if "executor" in _arguments(Path(f"/proc/{pid}"))]
        loggers = [pid for pid in pids if "logmon" in _arguments(Path(f"/proc/{pid}"))]
        return [resident(executor) + resident(logger) for executor, logger in zip(executors, loggers, strict=False)]


def _arguments(process: Path) -> list[str]:
    try:
        return (process / "cmdline").read_text(errors="replace").split("\0")[1:-1]
    except OSError:
        return []


def _cgroups() -> set[Path]:
    """Nomad leaves them behind."""
    return {path for pattern in ("*/nomad/**/", "nomad.slice/**/") for path in Path("/sys/fs/cgroup").glob(pattern)}

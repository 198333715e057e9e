"""A lab for tests: runs `swarmctl` like a user, sends requests to published ports, causes faults, and waits with a
timeout."""

import asyncio
import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import urllib.request
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarm.network.addresses import join_address
from swarm.network.subnets import DEFAULT_POOL, site_of
from swarm.v1 import control_pb2

from orchestrator.lab import amounts, faults, hosts, lab
from orchestrator.lab.formation import CALL_TIMEOUT, ask_managers
from orchestrator.lab.layout import STATE_ROOT, Fault, LabHost, LabLayout, LabOptions, load
from orchestrator.lab.outside import machine
from orchestrator.lab.quickstart import BUSYBOX, EXAMPLE
from tests.support import commands, daemon_logs, inventory, strays
from tests.support.waiting import TIMEOUT, eventually

SWARMCTL = Path(sys.executable).parent / "swarmctl"
# How long commands watch new tasks for failures. The default of 5 s would be a third of the time of all tests.
MONITOR = ("--update-monitor", "500ms", "--rollback-monitor", "500ms")
# A node may be silent for three periods. With the default of 1 s, an agent that restarts on a busy machine loses its tasks.
HEARTBEAT = "5s"
LOGS = "*/logs/*.log"
kept: set[str] = set()  # the names of the labs that `--keep-lab` has chosen
_numbers = itertools.count()


class CommandFailed(AssertionError):
    def __init__(self, done: subprocess.CompletedProcess[str]) -> None:
        super().__init__(f"{' '.join(map(str, done.args))}: exit {done.returncode}\n{done.stdout}\n{done.stderr}")
        self.done = done


@dataclass(frozen=True)
class Task:
    """One line of `service ps`."""

    id: str
    name: str
    node: str
    state: str
    error: str
    message: str
    is_node_down: bool = False


class TestLab:
    """One running lab."""

    __test__ = False

    def __init__(self, layout: LabLayout, *, forks: bool = True) -> None:
        """`forks`: commands run in forks of one process, which is faster than starting `swarmctl`."""
        self.layout = layout
        self._forks = forks

    @property
    def name(self) -> str:
        return self.layout.name

    def host(self, name: str) -> LabHost:
        return self.layout.host(name)

    # ------------------------------------------------------------------------------------------------- commands

    def run(
        self, *arguments: str, node: str = "", timeout: float = 90, stdin: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Runs `swarmctl` like a user. New services have a short monitor period, unless `arguments` has another one."""
        if arguments[:2] == ("service", "create") and not any(word.endswith("-job") for word in arguments):
            arguments = (*arguments[:2], *MONITOR, *arguments[2:])
        environment = {**os.environ, "SWARM_LAB": self.name, "NO_COLOR": "1", "COLUMNS": "250"}
        environment.pop("SWARM_HOST", None)
        if node:
            environment["SWARM_NODE"] = node
        if self._forks:
            return commands.swarmctl(arguments, environment, stdin, timeout)
        return subprocess.run(
            [str(SWARMCTL), *arguments],
            capture_output=True,
            text=True,
            timeout=timeout,
            env=environment,
            check=False,
            input=stdin,
        )

    def swarmctl(self, *arguments: str, node: str = "", timeout: float = 90) -> str:
        """The standard output of a command. Raises CommandFailed if it fails."""
        done = self.run(*arguments, node=node, timeout=timeout)
        if done.returncode != 0:
            raise CommandFailed(done)
        return done.stdout

    def outside(self, certificate: Path, *managers: str) -> dict[str, str]:
        """The environment of a machine that is not in the swarm and has only a certificate, which is issued here."""
        self.swarmctl("cert", "issue", certificate.name, "--output", str(certificate))
        away = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
        addresses = ",".join(join_address(self.host(name).address, 2378) for name in managers)
        return away | {"SWARM_HOST": addresses, "SWARM_TLS": str(certificate)}

    def shell(self, line: str, *, node: str = "") -> str:
        """Like `swarmctl`, but a shell runs the line, so it may contain redirections."""
        environment = {**os.environ, "SWARM_LAB": self.name, "SWARM_NODE": node}
        done = subprocess.run(
            f"{SWARMCTL} {line}", shell=True, capture_output=True, text=True, timeout=90, env=environment, check=False
        )
        if done.returncode != 0:
            raise CommandFailed(done)
        return done.stdout

    def json(self, *arguments: str, node: str = "") -> Any:
        """The JSON output of a command with all our fields. The format `json` of lists and `inspect` has Docker's."""
        form = ["--format", "full" if {"ls", "ps", "df"} & set(arguments) else "json"]
        is_default = "inspect" in arguments and "snapshot" not in arguments  # older releases have no name for it
        return json.loads(self.swarmctl(*arguments, *([] if is_default else form), node=node))

    def refused(self, *arguments: str, node: str = "") -> tuple[int, str]:
        """Runs a command that must fail without a traceback. Returns its exit code and error message."""
        done = self.run(*arguments, node=node)
        assert done.returncode != 0, f"{arguments} was accepted: {done.stdout}"
        said = done.stderr.strip()
        assert said, f"{arguments} failed silently"
        assert "Traceback" not in said + done.stdout, said
        return done.returncode, said

    # ------------------------------------------------------------------------------------------------- looking

    def tasks(self, service: str, *, desired: str = "") -> list[Task]:
        """The tasks in `service ps`, optionally only those with one desired state."""
        chosen = ("--filter", f"desired-state={desired}") if desired else ()
        return [
            Task(
                id=task["id"],
                name=task["names"]["task"],
                node=task["names"]["node"],
                state=task["status"]["state"],
                error=task["status"]["error"],
                message=task["status"]["message"],
                is_node_down=bool(task["names"].get("node_problem")),
            )
            for task in self.json("service", "ps", service, *chosen)
        ]

    def running(self, service: str) -> list[Task]:
        wanted = self.tasks(service, desired="running")
        return [task for task in wanted if task.state == "running" and not task.is_node_down]

    def services(self) -> dict[str, dict[str, Any]]:
        return {summary["service"]["spec"]["name"]: summary for summary in self.json("service", "ls")}

    def wait_running(self, service: str, count: int, *, timeout: float = TIMEOUT) -> list[Task]:
        def check() -> list[Task]:
            found = self.running(service)
            assert len(found) == count, found
            return found

        return eventually(check, timeout=timeout) if count else []

    def nodes(self, asked: str = "") -> dict[str, dict[str, Any]]:
        return {node["description"]["hostname"]: node for node in self.json("node", "ls", node=asked)}

    def managers_reachable(self) -> bool:
        """Whether the leader reaches all managers."""
        nodes = self.nodes()
        return all(nodes[host.name].get("manager_status") in ("Leader", "Reachable") for host in self.layout.managers)

    def state(self, host: str) -> str:
        return str(self.nodes()[host]["status"]["state"])

    def leader(self, asked: str = "") -> str:
        leaders = [name for name, node in self.nodes(asked).items() if node.get("manager_status") == "Leader"]
        assert leaders, "no manager leads at the moment"
        return leaders[0]

    def lead(self, name: str) -> None:
        """Makes this manager the leader."""
        eventually(self.managers_reachable)
        self.swarmctl("node", "lead", name)

    def get(self, host: str, port: int, path: str = "/cgi-bin/whoami", timeout: float = 3.0) -> str:
        return self.fetch(f"http://{join_address(self.host(host).address, port)}{path}", timeout)

    @staticmethod
    def fetch(url: str, timeout: float = 3.0) -> str:
        """The response to a request from this machine."""
        with urllib.request.urlopen(url, timeout=timeout) as response:
            return str(response.read().decode().strip())

    def who(self, host: str, port: int) -> str:
        """The id of the container that responds."""
        found = re.match(r"container (\S+)", self.get(host, port))
        assert found is not None
        return found[1]

    def containers(self) -> set[str]:
        """The tasks whose containers run on any host, found by their monitors. The managers' view does not matter."""
        found = set()
        for host in self.layout.hosts:
            for pid in hosts.processes(host).all:
                with contextlib.suppress(OSError):
                    words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                    if Path(words[0]).name == "conmon" and "--cid" in words:
                        found.add(words[words.index("--cid") + 1])
        return found

    def wait_consistent(self, replicas: dict[str, int], *, timeout: float = TIMEOUT) -> None:
        """Waits until each service has this many running tasks, and exactly these tasks have containers."""

        def check() -> bool:
            wanted: set[str] = set()
            for service, count in replicas.items():
                running = {task.id for task in self.running(service)}
                assert len(running) == count, f"{service}: {len(running)} of {count} running"
                wanted |= running
            assert self.containers() == wanted
            return True

        eventually(check, timeout=timeout, period=0.3)

    def task_pid(self, task_id: str) -> tuple[str, int]:
        """(host, process id) of a running task's first process. Its cgroup may have others, such as a health check."""
        found = []
        for host in self.layout.hosts:
            for pid in hosts.processes(host).all:
                with contextlib.suppress(OSError):
                    cgroup = Path(f"/proc/{pid}/cgroup").read_text()
                    if f"{host.cgroup}/" in cgroup and task_id in cgroup and "conmon" not in _comm(pid):
                        found.append((_start_time(pid), host.name, pid))
        assert found, f"no process of task {task_id}"
        return min(found)[1:]

    def inside(self, task_id: str, *command: str, timeout: float = 60) -> str:
        """Runs a busybox command in the namespaces of a running task."""
        _, pid = self.task_pid(task_id)
        done = subprocess.run(
            ["nsenter", f"--target={pid}", "--net", "--mount", "--uts", "--pid", *command],
            capture_output=True, text=True, timeout=timeout, check=False,
        )  # fmt: skip
        if done.returncode != 0:
            raise CommandFailed(done)
        return done.stdout

    def resolve(self, task_id: str, name: str) -> list[str]:
        """The addresses that a name has inside a task's container. Uses nslookup, because a statically linked
        busybox cannot use the C library's resolver."""
        return re.findall(r"Address\S*:?\s+(10\.\S+)", self.inside(task_id, "nslookup", name))

    def fetch_inside(self, task_id: str, *urls: str) -> str:
        """Sends requests from a task's network namespace, one after another. Uses our own Python, because the image's
        statically linked wget crashes in the C library's resolver."""
        return self.fetch_beside(self.task_pid(task_id)[1], *urls)

    @staticmethod
    def fetch_beside(pid: int, *urls: str) -> str:
        """Sends requests from the network namespace of a process, as `fetch_inside` does."""
        program = (
            "import sys, urllib.request as r\nfor u in sys.argv[1:]: print(r.urlopen(u, timeout=3).read().decode())"
        )
        done = subprocess.run(
            ["nsenter", f"--target={pid}", "--net", sys.executable, "-c", program, *urls],
            capture_output=True, text=True, timeout=60, check=False,
        )  # fmt: skip
        if done.returncode != 0:
            raise CommandFailed(done)
        return done.stdout

    # -------------------------------------------------------------------------------------------------- faults

    def cut(self, host: str) -> None:
        asyncio.run(lab.cut(self.layout, self.host(host)))

    def break_hosts(self, fault: str, *names: str) -> None:
        """Like `lab break`, with a fault such as `loss=5%`. Without names, it breaks all hosts."""
        broken = [self.host(name) for name in names] or self.layout.hosts

        async def together() -> None:
            await asyncio.gather(*(lab.break_host(self.layout, host, *amounts.parse(fault)) for host in broken))

        asyncio.run(together())
        self.reload()

    def gap(self, seconds: float, *names: str) -> None:
        """Interrupts the links of these hosts, or of all, and waits until the gap is over."""
        self.break_hosts(f"gap={seconds:.3f}s", *names)
        eventually(lambda: all(Fault.GAP not in faults.current(one) for one in self.layout.hosts), timeout=seconds + 30)

    def new_address(self, host: str) -> str:
        """Gives the host, or its router, another address until `heal`. Returns that address."""
        self.break_hosts("new-address", host)
        return self.host(host).switch_address

    def heal(self, host: str) -> None:
        self.reload()
        asyncio.run(lab.heal(self.layout, self.host(host)))
        self.reload()

    def reload(self) -> None:
        """Call it after a command has changed the lab's hosts or their addresses."""
        self.layout = load(self.name)

    def kill(self, host: str) -> None:
        asyncio.run(lab.kill(self.layout, self.host(host)))

    def start(self, host: str) -> None:
        asyncio.run(lab.start(self.layout, self.host(host)))

    def add(self, host: str, *flags: str) -> None:
        self.swarmctl("lab", "add", *flags, host, timeout=300)
        self.reload()

    def remove(self, host: str) -> None:
        self.swarmctl("lab", "rm", host)
        self.reload()

    def wait_ready(self, *names: str, timeout: float = 60) -> None:
        asyncio.run(lab.wait_ready(self.layout, set(names) or {host.name for host in self.layout.hosts}, timeout))

    def kill_daemon(self, host: str) -> None:
        """Kills only `swarmd` with SIGKILL. Its containers and the manager continue."""
        pid = hosts.processes(self.host(host)).daemon
        assert pid is not None
        hosts.kill([pid], signal.SIGKILL)
        eventually(lambda: hosts.processes(self.host(host)).daemon != pid)

    def use_default_heartbeat(self) -> None:
        """From now on a node is down after 3 s, as in production. Only `exclusive` tests can rely on that."""
        self.swarmctl("swarm", "update", "--dispatcher-heartbeat", "0s")

    @contextlib.contextmanager
    def paused(self, host: str, *, manager: bool) -> Iterator[None]:
        """Pauses the manager or the daemon of a host for the block (SIGSTOP)."""
        found = hosts.processes(self.host(host))
        pid = found.manager if manager else found.daemon
        assert pid is not None
        hosts.kill([pid], signal.SIGSTOP)
        try:
            yield
        finally:
            hosts.kill([pid], signal.SIGCONT)

    @contextlib.contextmanager
    def small_disk(self, host: str, spare: int) -> Iterator[Path]:
        """Moves the host's state to a small file system with `spare` bytes left, and yields its directory. Restarts
        the host twice."""
        state = self.host(host).state_directory
        aside = state.with_name(f"{state.name}.aside")

        self.kill(host)
        state.rename(aside)
        state.mkdir()
        used = sum(path.lstat().st_blocks * 512 + 4096 for path in aside.rglob("*"))
        _run("mount", "-t", "tmpfs", "-o", f"size={used + spare}", "tmpfs", str(state))
        _run("cp", "-a", f"{aside}/.", str(state))
        shutil.rmtree(aside)
        self.start(host)
        self.wait_ready(host)
        try:
            yield state
        finally:
            while found := hosts.processes(self.host(host)).all:
                hosts.kill(found)
            for rootfs in (state / "rootfs").iterdir():
                subprocess.run(["umount", "-l", str(rootfs / "merged")], capture_output=True, check=False)
            _run("cp", "-a", f"{state}/.", str(aside))
            self.kill(host)  # also unmounts the small disk and everything below it
            state.rmdir()
            aside.rename(state)
            self.start(host)
            self.wait_ready(host)

    def kill_manager(self, host: str) -> None:
        """Kills only the manager process with SIGKILL. `swarmd` starts it again."""
        pid = hosts.processes(self.host(host)).manager
        assert pid is not None
        hosts.kill([pid], signal.SIGKILL)

    def stop_manager(self, host: str) -> None:
        """Stops only the manager process with SIGTERM, like a planned stop, and waits until it has exited. `swarmd`
        starts it again."""
        pid = hosts.processes(self.host(host)).manager
        assert pid is not None
        hosts.kill([pid], signal.SIGTERM)
        eventually(lambda: hosts.processes(self.host(host)).manager != pid)

    def start_daemon(self, host: str) -> None:
        asyncio.run(hosts.start_daemon(self.host(host)))

    # -------------------------------------------------------------------------------------------------- images

    def build_web(self, tag: str = "web") -> None:
        """Builds the example image on the first host and pushes it to the lab's registry."""
        with tempfile.TemporaryDirectory(prefix="swarm-test-") as directory:
            context = Path(directory) / "web"
            shutil.copytree(EXAMPLE, context)
            shutil.copy(BUSYBOX, context / "busybox")
            self.swarmctl("image", "build", "-t", tag, str(context), timeout=120)

    def import_busybox(self, tag: str, *programs: str) -> None:
        """Makes an image that has only these programs of busybox. It needs neither a build nor a registry."""
        with tempfile.NamedTemporaryFile(suffix=".tar") as file:
            with tarfile.open(file.name, "w") as archive:
                for program in programs:
                    archive.add(BUSYBOX, f"bin/{program}")
            self.swarmctl("image", "import", file.name, tag, timeout=600)

    def log_tails(self, lines: int) -> dict[str, str]:
        """The last lines of all daemons' logs, by HOST/LOG."""
        logs = daemon_logs.files(self.layout.state_directory, LOGS)
        return {name: "\n".join(text.splitlines()[-lines:]) for name, text in logs.items()}

    # ------------------------------------------------------------------------------------------------- cleanup

    def remove_services(self) -> None:
        """Removes every service and waits until all are gone."""

        def names() -> list[str]:
            listed = self.ask(lambda stub: stub.ListServices(control_pb2.ListRequest(), timeout=CALL_TIMEOUT))
            return [summary.service.spec.name for summary in listed.services]

        if found := names():
            self.swarmctl("service", "rm", *found)
            eventually(lambda: not names())

    def ask(self, call: Callable[[Any], Awaitable[Any]]) -> Any:
        """Gives `call` a stub of the control API, and repeats it after an error. A command would cost 0.1 s."""
        return asyncio.run(ask_managers(self.layout, call, 60))


@contextlib.contextmanager
def lab_name() -> Iterator[str]:
    """A lab name that no other test process uses. Afterwards the lab is removed, and must leave nothing behind."""
    name = f"t{os.getpid()}-{next(_numbers)}"
    try:
        with daemon_logs.watching(lambda: daemon_logs.files(STATE_ROOT / name, LOGS)):
            yield name
    finally:
        if name not in kept:
            asyncio.run(lab.down(name, print))
            inventory.assert_gone(name)


@contextlib.contextmanager
def temporary_lab(
    managers: int,
    workers: int,
    *,
    with_registry: bool = True,
    encrypted: bool = False,
    nat: int = 0,
    random_ports: bool = False,
    ipv6: bool = False,
    disks: bool = False,
) -> Iterator[TestLab]:
    """A new lab for the block, with a long heartbeat period. The keywords are those of `lab up`."""
    options = LabOptions(
        encrypted=encrypted or nat > 0 or ipv6, nat=nat, random_ports=random_ports, ipv6=ipv6, disks=disks
    )
    with lab_name() as name:
        new = TestLab(asyncio.run(lab.up(name, managers, workers, print, with_registry=with_registry, options=options)))
        new.swarmctl("swarm", "update", "--dispatcher-heartbeat", HEARTBEAT)
        of_machine = map(site_of, asyncio.run(machine.read()).networks)
        with strays.watching(new.layout.switch_namespace, "uplink", [DEFAULT_POOL], of_machine):
            yield new


def isolate(lab: TestLab, *names: str) -> None:
    """Removes the default route, so that no host can ask Docker Hub."""
    for name in names:
        command = ["nsenter", f"--net={lab.host(name).namespace_path}", "ip", "route", "flush", "exact", "0.0.0.0/0"]
        subprocess.run(command, check=True, timeout=30)


def _comm(pid: int) -> str:
    return Path(f"/proc/{pid}/comm").read_text()


def _start_time(pid: int) -> int:
    """In clock ticks since the boot."""
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, timeout=60)


def fill(directory: Path) -> Path:
    """Fills the file system that is mounted at `directory`. Removing the returned file frees the space again."""
    assert directory.is_mount(), f"{directory} is on a file system that others need"
    filler = directory / "filler"
    with filler.open("wb", buffering=0) as stream, contextlib.suppress(OSError):
        while True:
            stream.write(bytes(4096))
    return filler

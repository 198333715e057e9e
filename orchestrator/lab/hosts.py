"""Manages the processes of one host: starts its daemon, finds its processes and simulates a power loss.

A process belongs to a host under one of these conditions. No other process is ever signalled.

* Its network namespace is that of the host or of one of the host's containers.
* It is in the host's cgroup.
* It was started with the host's run directory.
"""

import asyncio
import contextlib
import os
import secrets
import shutil
import signal
import subprocess
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import grpc
from swarm.basics.errors import DeadlineExceeded, InternalError, SwarmError, from_rpc
from swarm.host.cgroups import members
from swarm.host.durable import write_atomically
from swarm.host.labs import IN_LAB, MEMORY
from swarm.host.python import python
from swarm.rpc.channels import open_local
from swarm.v1 import node_pb2, node_pb2_grpc

from orchestrator.lab import wiring
from orchestrator.lab.disks import Disk
from orchestrator.lab.layout import LabHost

SOCKET_TIMEOUT = 300.0  # seconds in which a started daemon must respond; it is slow if many hosts share few cores
KILL_ROUNDS = 50
# Other programs fill the machine's disk. A host without a disk of its own would keep emptying its build cache in vain.
_ON_SHARED_DISK = ("--image-gc-high-threshold", "99", "--image-gc-low-threshold", "98")
WIREGUARD_SOCKETS = Path("/run/wireguard")  # of wireguard-go; all hosts share the directory


@dataclass(frozen=True)
class HostProcesses:
    """The process ids of a host."""

    daemon: int | None
    manager: int | None
    all: frozenset[int]


def spawn(
    arguments: list[str],
    *,
    namespace: Path,
    log: Path,
    environment: Mapping[str, str] | None = None,
    pass_fds: Collection[int] = (),
) -> subprocess.Popen[bytes]:
    """Starts a daemon in a network namespace and in its own session. Its output is appended to `log`."""
    log.parent.mkdir(parents=True, exist_ok=True)
    with log.open("ab") as output:
        return subprocess.Popen(
            ["nsenter", f"--net={namespace}", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            env={**os.environ, **(environment or {})},
            cwd="/",
            pass_fds=pass_fds,
        )


async def start_daemon(
    host: LabHost, *options: str, log_level: str = "info", variables: Mapping[str, str] | None = None
) -> None:
    """Starts the host's `swarmd` with additional `options` and `variables`, and waits until it responds on its socket."""
    await wiring.provide_run_directory(host.run_directory)
    host.state_directory.mkdir(parents=True, exist_ok=True)
    if not host.metrics_token.exists():
        write_atomically(host.metrics_token, f"{secrets.token_hex()}\n".encode())
    arguments = [
        *python("-m", "agent.main"),
        "--state-dir", str(host.state_directory),
        "--run-dir", str(host.run_directory),
        "--cgroup-parent", host.cgroup,
        *(() if host.state_directory.is_mount() else _ON_SHARED_DISK),
        "--hostname", host.name,
        "--log-level", log_level,
        "--metrics-token", str(host.metrics_token),
        "--docker-socket", str(host.docker_socket),
        *options,
    ]  # fmt: skip
    environment = {IN_LAB: "1", MEMORY: str(host.memory), **(variables or {})}
    daemon = spawn(arguments, namespace=host.namespace_path, log=host.log, environment=environment)
    try:
        async with asyncio.timeout(SOCKET_TIMEOUT):
            while await daemon_state(host) is None:
                if daemon.poll() is not None:
                    raise InternalError(f"swarmd of {host.name} exited at startup: {last_lines(host.log)}")
                await asyncio.sleep(0.05)
    except TimeoutError as error:
        raise DeadlineExceeded(
            f"swarmd of {host.name} does not respond on {host.node_socket} after {SOCKET_TIMEOUT:g} s: {last_lines(host.log)}"
        ) from error


async def daemon_state(host: LabHost, timeout: float = 5.0) -> node_pb2.LocalState | None:
    """The state that the host's daemon reports, or None if it does not respond."""
    if not host.node_socket.exists():
        return None
    async with open_local(host.node_socket) as channel:
        try:
            return await node_pb2_grpc.LocalNodeStub(channel).GetState(node_pb2.GetStateRequest(), timeout=timeout)
        except grpc.RpcError:
            return None


async def initialize(host: LabHost, request: node_pb2.InitRequest, timeout: float) -> node_pb2.InitResponse:
    """Runs `swarm init` on the host. Raises the daemon's SwarmError."""
    async with open_local(host.node_socket) as channel:
        try:
            return await node_pb2_grpc.LocalNodeStub(channel).Init(request, timeout=timeout)
        except grpc.RpcError as error:
            raise from_rpc(error, host.name) from error


async def join(host: LabHost, token: str, addresses: list[str], timeout: float) -> None:
    """Runs `swarm join` on the host. Raises the daemon's SwarmError."""
    request = node_pb2.LocalJoinRequest(
        token=token, addresses=addresses, advertise_address=host.address, behind_nat=host.behind_nat
    )
    async with open_local(host.node_socket) as channel:
        try:
            await node_pb2_grpc.LocalNodeStub(channel).Join(request, timeout=timeout)
        except grpc.RpcError as error:
            raise from_rpc(error, host.name) from error


def processes(host: LabHost) -> HostProcesses:
    """All current processes of the host. Raises InternalError."""
    namespaces = {_inode(host.namespace_path)}
    containers = host.run_directory / "netns"
    if containers.is_dir():
        namespaces |= {_inode(path) for path in containers.iterdir()}
    namespaces.discard(None)
    try:
        in_cgroup = {pid for directory in wiring.cgroups_of(host.cgroup) for pid in members(directory)}
    except OSError as error:
        raise InternalError(f"the cgroups of {host.name} cannot be read: {error}") from error
    found: set[int] = set()
    daemon = manager = None
    run_directory = str(host.run_directory)
    for pid in _pids():
        command = _read(f"/proc/{pid}/cmdline").split("\0")
        mine = run_directory in command or pid in in_cgroup
        if not mine and _inode(f"/proc/{pid}/ns/net") not in namespaces:
            continue
        found.add(pid)
        if "agent.main" in command and "nsenter" not in command[0]:
            daemon = pid
        elif "orchestrator.manager" in command and "run" in command:
            manager = pid
    found.discard(os.getpid())
    return HostProcesses(daemon, manager, frozenset(found))


def daemon_variables(host: LabHost) -> dict[str, str]:
    """The environment of the host's daemon. Empty if that does not run."""
    pid = processes(host).daemon
    return dict(pair.partition("=")[::2] for pair in _read(f"/proc/{pid}/environ").split("\0") if pair) if pid else {}


def processes_with_argument(file: Path) -> Iterator[int]:
    """The processes that were started with this file as an argument."""
    return (pid for pid in _pids() if str(file) in _read(f"/proc/{pid}/cmdline").split("\0"))


def process_with_argument(file: Path) -> int | None:
    return next(processes_with_argument(file), None)


async def power_off(host: LabHost, disk: Disk | None = None) -> None:
    """Simulates a power loss. It kills every process and removes everything that a real host keeps in memory:
    namespaces, mounts and the run directory. Its files stay, except for the unsynced writes to its own `disk`."""
    await Disk(host.state_directory).thaw()  # a process that waits for a frozen disk survives SIGKILL
    sockets: set[Path] = set()
    for _ in range(KILL_ROUNDS):
        alive = processes(host).all
        if not alive:
            break
        sockets |= _wireguard_sockets(alive)
        kill(alive)
        wiring.thaw_cgroups(host.cgroup)
        await asyncio.sleep(0.05)
    else:
        raise SwarmError(f"processes of {host.name} survive SIGKILL: {sorted(processes(host).all)}")
    for socket in sockets:
        socket.unlink(missing_ok=True)
    if disk is not None:
        await disk.cut_power()
    await wiring.unmount_below(host.run_directory, host.state_directory)
    await wiring.unwire_host(host)
    wiring.remove_cgroups(host.cgroup)
    shutil.rmtree(host.run_directory, ignore_errors=True)


def _wireguard_sockets(pids: Iterable[int]) -> set[Path]:
    """The control sockets of the wireguard-go among these processes. Its last argument is the name of its device."""
    commands = (_read(f"/proc/{pid}/cmdline").rstrip("\0").split("\0") for pid in pids)
    return {
        WIREGUARD_SOCKETS / f"{words[-1]}.sock" for words in commands if Path(words[0]).name.startswith("wireguard")
    }


def kill(pids: Iterable[int], signal_number: int = signal.SIGKILL) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal_number)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, os.WNOHANG)


def last_lines(log: Path, count: int = 3) -> str:
    """The end of a log, for an error message."""
    lines = _read(log).strip().splitlines()
    return " | ".join(lines[-count:]) if lines else f"nothing was written to {log}"


def _pids() -> list[int]:
    return [int(entry.name) for entry in os.scandir("/proc") if entry.name.isdigit()]


def _inode(path: Path | str) -> int | None:
    try:
        return os.stat(path).st_ino  # noqa: PTH116 - called for every process, and pathlib is slow
    except OSError:
        return None


def _read(path: Path | str) -> str:
    try:
        with open(path, "rb", buffering=0) as file:  # noqa: PTH123 - as in `_inode`
            return file.read().decode(errors="replace")
    except OSError:
        return ""

"""Replaces every long-lived process that runs other code than this `swarmd`.

The children of `swarmd` inherit the variable MARK, which names its code. A process with another value is outdated. So is one
whose program or libraries were replaced, except a manager with autolock, which would stay locked.

* The manager and Docker's API are stopped. `swarmd` starts them again, and their clients wait meanwhile.
* The resolver and the lease guard must never be missing, so a successor starts first. It can do so because the predecessor's
  lock file is removed. This needs no help from the predecessor, so it works with every release.
* The IPv6 relay closes its ports, and exits when its connections have ended. `swarmd` starts another one.

Each step may be repeated if `swarmd` is killed in between.
"""

import asyncio
import logging
import os
import signal
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.host.paths import exists
from swarm.host.python import python
from swarm.identity.peers import TlsFiles
from swarm.version import VERSION

from agent.host import processes
from agent.network.dns import protocol
from agent.network.ipv6.listeners import MODULE as RELAY
from agent.node import manager_process
from agent.volumes import guard

log = logging.getLogger(__name__)

MARK = "SWARMD_CODE"
THIS_CODE = f"{VERSION} {Path(__file__).parents[3]}"
OLD_LIBRARIES = "old libraries"
MANAGER, API = "orchestrator.manager", "orchestrator.docker_api"
RESOLVER, GUARD = protocol.MODULE, guard.MODULE
START_TIMEOUT = 60.0  # seconds
DRAIN_TIMEOUT = 2.0  # seconds for open queries and requests; streams such as `docker events` never end by themselves
DRAIN_INTERVAL = 0.01  # seconds

type Succeed = Callable[[processes.Handle], Awaitable[None]]


async def replace_outdated(run: Path, state: Path) -> None:
    """Replaces the long-lived processes that run another version.

    A failure is only logged: an outdated process beats none."""
    run, start = run.absolute(), python()
    running = await asyncio.to_thread(_running, run, exists(TlsFiles(state / "certificates").locked_manager))

    async def replace(module: str, succeed: Succeed | None, stop_timeout: float) -> None:
        marks = running.get(module, {})
        has_successor = os.environ.get(MARK) in marks.values()
        for pid, mark in marks.items():
            if mark == os.environ.get(MARK):
                continue
            try:
                process = processes.find(pid, lambda each: _module_of(each, run) == module)
                if process is None:
                    continue
                with process:
                    log.info("%s (process %d) is outdated and is replaced", module, pid)
                    if module == RELAY:
                        process.send(signal.SIGTERM)
                        continue
                    if succeed is None:
                        await process.terminate(stop_timeout)
                        continue
                    if not has_successor:
                        await succeed(process)
                        has_successor = True
                    process.send(signal.SIGKILL)  # after SIGTERM it would stay, or remove its successor's files
                    await process.exited()
            except (SwarmError, OSError) as error:
                log.error("%s (process %d) stays on another version: %s", module, pid, error)

    await asyncio.gather(
        replace(MANAGER, None, manager_process.STOP_TIMEOUT),
        replace(API, None, DRAIN_TIMEOUT),
        replace(RELAY, None, 0),
        replace(RESOLVER, partial(_succeed_resolver, start, run, state / "logs" / "resolver.log"), 0),
        replace(GUARD, partial(_succeed_guard, start, run, state / "logs" / "guard.log"), 0),
    )


async def _succeed_guard(start: tuple[str, ...], run: Path, log_path: Path, _: processes.Handle) -> None:
    (run / guard.LOCK).unlink(missing_ok=True)
    (await processes.start([*start, "-m", GUARD, str(run)], log_path, timeout=START_TIMEOUT)).close()


async def _succeed_resolver(start: tuple[str, ...], run: Path, log_path: Path, old: processes.Handle) -> None:
    """Returns when the successor answers, and the predecessor has no open query."""
    resolv_conf = processes.options_of(old.pid).get("--resolv-conf")
    if resolv_conf is None:  # it has just exited, and the agent starts a new one
        return
    with ExitStack() as stack:
        listening, lasting = [], set()
        for name, sock in old.copy_sockets():
            stack.enter_context(sock)
            if _is_listening(sock):
                listening.append(sock.fileno())
            if _is_listening(sock) or sock.family == socket.AF_UNIX:
                lasting.add(name)
        command = [*start, "-m", RESOLVER, "--run-dir", str(run), "--resolv-conf", resolv_conf]
        command += ["--sockets", " ".join(map(str, listening))]
        (run / protocol.PID).unlink(missing_ok=True)
        try:
            (await processes.start(command, log_path, timeout=START_TIMEOUT, pass_fds=listening)).close()
        except SwarmError, OSError:
            (run / protocol.PID).write_text(f"{old.pid}\n")
            raise
    with suppress(TimeoutError):
        async with asyncio.timeout(DRAIN_TIMEOUT):
            # A query that waits for an upstream server has a socket of its own.
            while set(old.sockets().values()) - lasting or not processes.is_asleep(old.pid):  # noqa: ASYNC110
                await asyncio.sleep(DRAIN_INTERVAL)


def _is_listening(sock: socket.socket) -> bool:
    """Whether containers send their queries to this socket."""
    if sock.family != socket.AF_INET or sock.getsockname() != (protocol.RESOLVER_ADDRESS, protocol.RESOLVER_PORT):
        return False
    return sock.type == socket.SOCK_DGRAM or bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))


def _running(run: Path, has_autolock: bool) -> dict[str, dict[int, str | None]]:
    """The long-lived processes of this run directory: module → pid → the value of MARK, or OLD_LIBRARIES."""
    found: dict[str, dict[int, str | None]] = {}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(SwarmError, OSError):  # it has exited, or belongs to another user
            if module := _module_of(int(path.name), run):
                variables = os.fsdecode((path / "environ").read_bytes()).split("\0")
                marks = (each.removeprefix(f"{MARK}=") for each in variables if each.startswith(f"{MARK}="))
                is_old = processes.replaced_files(int(path.name)) and not (module == MANAGER and has_autolock)
                found.setdefault(module, {})[int(path.name)] = OLD_LIBRARIES if is_old else next(marks, None)
    return found


def _module_of(pid: int, run: Path) -> str:
    """The module of one of our long-lived processes, or "". Those of other users and of containers may look the same."""
    words = processes.command_line(pid)
    module = next((word for word in words[:5] if word in (MANAGER, API, RESOLVER, GUARD, RELAY)), "")
    if not module or str(run) not in words or (module == MANAGER and "run" not in words):
        return ""
    is_ours = f"\nUid:\t{os.getuid()}\t" in Path(f"/proc/{pid}/status").read_text(errors="replace")
    return module if is_ours and Path(f"/proc/{pid}/ns/pid").samefile("/proc/self/ns/pid") else ""

"""Docker's socket on this host.

`swarmd` opens the socket, and starts the process that serves it (`python -m orchestrator.docker_api`) at the first
connection, so hosts without Docker's clients pay nothing. The process then stays, because its start takes as long as thirty
commands. While it starts or is replaced, clients wait in the kernel's queue.

Containers such as Traefik mount the socket's file. If a new `swarmd` made a new file, they would lose the API. So a process
that only sleeps keeps the socket open, and the next `swarmd` takes it from there.
"""

import asyncio
import logging
import os
import random
import shutil
import signal
import socket
import subprocess
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.concurrency.retry import Backoff
from swarm.concurrency.task_groups import first_failure, first_of
from swarm.concurrency.timers import sleep_about
from swarm.host.labs import give_to_owner
from swarm.host.paths import is_dir
from swarm.host.python import python
from swarm.identity.peers import TlsFiles
from swarm.network.addresses import split_address

from agent.host import processes
from agent.node.options import Options

log = logging.getLogger(__name__)

GROUP = "docker"  # may use the socket, which means to be root on this host
BACKLOG = 1024  # clients that may wait for the process
START_TIMEOUT = 120.0  # seconds, on a slow host
STOP_TIMEOUT = 5.0
KEEPER, SERVER = "docker-socket.pid", "docker-api.pid"  # in the run directory
KEEPER_CHECK_INTERVAL = 2.0  # seconds
_KEEP = ("sleep", "infinity")
_BACKOFF = Backoff(first=0.2, maximum=15.0)


class DockerSocket:
    """Serves the API at `path` while `run` runs. Afterwards the process keeps serving its open connections."""

    def __init__(self, options: Options, program: Sequence[str] = python("-m", "orchestrator.docker_api")) -> None:
        self._options = options
        self._program = tuple(program)
        self._was_on = False

    async def run(self) -> None:
        path = self._options.docker_socket
        if path is None:
            self._dismiss_server()
            return
        try:
            listening = self._inherit(path) or self._inherit_from_server(path)
            if listening is None:
                listening = self._open(path)
                self._dismiss_server()
        except (SwarmError, OSError) as error:
            if self._was_on:  # the kept socket still takes clients, which would wait forever
                raise
            log.warning("Docker's API is off: %s", error)
            return
        self._was_on = True
        with suppress(LookupError, OSError):  # also for a kept socket, which may be older than the group
            give_to_owner(path)
            shutil.chown(path, group=GROUP)
        log.info("Docker's clients find this host at %s", path)
        over_tls = self._choose_tcp_socket(self._open_tcp())
        with listening, over_tls or nullcontext():
            async with first_failure() as group:
                group.create_task(self._replace_keepers(listening))
                await self._serve(listening, over_tls)

    def leave_stand_in(self) -> None:
        """Starts the process that responds to clients if no `swarmd` follows this one (`stand_in`)."""
        path, options = self._options.docker_socket, self._options
        try:
            listening = self._inherit(path) if path is not None else None
            if listening is not None:
                with listening:
                    words = str(options.state), str(options.run), str(listening.fileno())
                    _detach(python("-m", "agent.node.stand_in", *words), listening)
        except (SwarmError, OSError) as error:
            log.warning("Docker's clients will wait until swarmd runs again: %s", error)

    async def stop(self) -> None:
        """Stops the processes that outlive `run`."""
        for process in (self.server(), self.keeper()[0]):
            await processes.stop(process, STOP_TIMEOUT)

    async def _serve(self, listening: socket.socket, over_tls: socket.socket | None) -> None:
        delays = _BACKOFF.delays(random.Random())
        while True:
            process = self.server()
            if process is None:
                await _first_client(listening, over_tls)
                try:
                    process = await self._start(listening, over_tls)
                except (SwarmError, OSError) as error:
                    wait = next(delays)
                    log.error("Docker's API did not start (%s; see docker-api.log); retrying in %.1f s", error, wait)
                    await asyncio.sleep(wait)
                    continue
                delays = _BACKOFF.delays(random.Random())
            with process:
                how = await process.exited()
            if how != "exit code 0":
                log.warning("the process of Docker's API exited: %s", how or "it was not our child")

    async def _start(self, listening: socket.socket, over_tls: socket.socket | None) -> processes.Handle:
        options, passed = self._options, [listening.fileno()]
        command = [*self._program, "--run-dir", str(options.run), "--socket-fd", str(listening.fileno())]
        if over_tls is not None:
            passed.append(over_tls.fileno())
            command += ["--tls-fd", str(over_tls.fileno()), "--tls", self._tls_directory]
            command += ["--authority", str(TlsFiles(options.certificates).ca)]
        log_path = options.state / "logs" / "docker-api.log"
        process = await processes.start(command, log_path, timeout=START_TIMEOUT, pass_fds=passed)
        (self._options.run / SERVER).write_text(str(process.pid))
        return process

    @property
    def _tls_directory(self) -> str:
        return str(self._options.docker_tls or self._options.certificates)

    def _choose_tcp_socket(self, opened: socket.socket | None) -> socket.socket | None:
        """The TCP socket to use. The process of an earlier `swarmd` would not accept connections on a new one.

        If that process serves the same address with the same certificate, its socket replaces `opened`. Otherwise it only
        finishes its requests, and a new process gets the next clients."""
        process = self.server()
        if process is None:
            return opened
        with process:
            given = processes.options_of(process.pid)
            if opened is None and "--tls" not in given:
                return None
            if opened is not None and given.get("--tls") == self._tls_directory:
                theirs = _copy_socket(process, int(given["--tls-fd"]))
                if theirs is not None and theirs.getsockname() == opened.getsockname():
                    opened.close()
                    return theirs
                if theirs is not None:
                    theirs.close()
        self._dismiss_server()
        return opened

    def _dismiss_server(self) -> None:
        """Lets the process of an earlier `swarmd` finish its requests and exit, because it listens at the wrong place."""
        if (process := self.server()) is not None:
            with process:
                process.send(signal.SIGTERM)
            (self._options.run / SERVER).unlink(missing_ok=True)

    def server(self) -> processes.Handle | None:
        """The process that an earlier `swarmd` started."""
        return processes.adopt(processes.read_pid(self._options.run / SERVER), self._options.run)

    # -------------------------------------------------------------------------------------------------------- the socket

    def _open(self, path: Path) -> socket.socket:
        """A new socket. Raises FailedPrecondition if another process serves the path, or if its directory does not exist."""
        if not is_dir(path.parent):
            raise FailedPrecondition(f"there is no directory {path.parent}")
        if path.is_socket():
            with socket.socket(socket.AF_UNIX) as probe:
                if probe.connect_ex(str(path)) == 0:
                    raise FailedPrecondition(f"another program, such as Docker's own daemon, serves {path}")
            path.unlink()
        listening = socket.socket(socket.AF_UNIX)
        before = os.umask(0o177)  # closed to others from the start
        try:
            listening.bind(str(path))
            path.chmod(0o660)
            listening.listen(BACKLOG)
            self._keep(listening)
        except OSError:
            listening.close()
            raise
        finally:
            os.umask(before)
        return listening

    def _open_tcp(self) -> socket.socket | None:
        """The network address at which the API is served too, if there is one."""
        address = self._options.docker_address
        if not address:
            return None
        host, port = split_address(address)
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            # The process that an earlier `swarmd` started may still listen there.
            listening = socket.create_server((host, port), family=family, backlog=BACKLOG, reuse_port=True)
        except OSError as error:
            log.warning("Docker's API is not served at %s: %s", address, error.strerror or error)
            return None
        log.info("Docker's clients with a certificate find this host at %s", address)
        return listening

    def _keep(self, listening: socket.socket) -> None:
        """Starts the process that keeps the socket."""
        (self._options.run / KEEPER).write_text(f"{_detach(_KEEP, listening)} {listening.fileno()}")

    async def _replace_keepers(self, listening: socket.socket) -> None:
        """Starts another keeper if the last one was killed."""
        while True:
            await sleep_about(KEEPER_CHECK_INTERVAL)
            try:
                keeper, _ = self.keeper()
                if keeper is not None:
                    with keeper:
                        await keeper.exited()
                else:
                    self._keep(listening)
            except OSError as error:
                log.warning("nothing keeps Docker's socket for the next swarmd: %s", error)

    def keeper(self) -> tuple[processes.Handle | None, int]:
        """The process that keeps the socket, and its descriptor there."""
        try:
            pid, descriptor = map(int, (self._options.run / KEEPER).read_text().split())
        except FileNotFoundError, ValueError:
            return None, 0
        return processes.find(pid, lambda each: processes.command_line(each)[:2] == list(_KEEP)), descriptor

    def _inherit(self, path: Path) -> socket.socket | None:
        """The socket that an earlier `swarmd` opened at this path. Closes one at another path."""
        keeper, descriptor = self.keeper()
        if keeper is None:
            return None
        with keeper:
            found = _socket_at(path, keeper, descriptor)
            if found is None:
                keeper.send(signal.SIGKILL)
        return found

    def _inherit_from_server(self, path: Path) -> socket.socket | None:
        """The socket of a running API process, in case the keeper was killed together with `swarmd`."""
        process = self.server()
        if process is None:
            return None
        with process:
            descriptor = processes.options_of(process.pid).get("--socket-fd")
            found = _socket_at(path, process, int(descriptor)) if descriptor else None
        if found is not None:
            self._keep(found)
        return found


def _detach(command: Sequence[str], listening: socket.socket) -> int:
    """Starts a process that has the socket and outlives us. Returns its pid."""
    process = subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
        pass_fds=(listening.fileno(),),
        cwd="/",
    )
    process.returncode = 0  # without this, Popen warns
    return process.pid


async def _first_client(*sockets: socket.socket | None) -> None:
    """Waits until a client connects."""
    await first_of(*(processes.readable(each.fileno()) for each in sockets if each is not None))


def _socket_at(path: Path, owner: processes.Handle, descriptor: int) -> socket.socket | None:
    """A copy of another process's socket, if it is the one at `path`."""
    found = _copy_socket(owner, descriptor)
    if found is None or (found.getsockname() == str(path) and path.is_socket()):
        return found
    found.close()
    return None


def _copy_socket(owner: processes.Handle, descriptor: int) -> socket.socket | None:
    """A copy of another process's socket. None if the kernel refuses."""
    try:
        return owner.copy_socket(descriptor)
    except OSError as error:
        log.warning("the former socket of Docker's API cannot be taken over: %s", error.strerror)
        return None

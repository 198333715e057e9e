"""Keeps keepalived running with the newest election, and knows which floating addresses this node holds.

Its files are in the proxy's directory, which is in memory. One of them is the election itself. So a new `swarmd` continues
without a manager, and knows which of the host's addresses it may remove.
"""

import asyncio
import contextlib
import hashlib
import logging
import os
import shutil
import signal
import socket
from collections.abc import Callable, Mapping
from ipaddress import IPv4Interface
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InternalError, SwarmError
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import sleep_about
from swarm.host.durable import write_atomically
from swarm.v1.proxy_pb2 import Election
from swarm.v1.types_pb2 import HostProblem

from agent.host import processes
from agent.host.disk import text_or_empty
from agent.network.host import devices
from agent.network.host.notifications import discard_unread, has_unread, subscribe_to_interfaces
from agent.network.ipv6 import addresses as ipv6
from agent.network.kernel import iproute, rtnetlink
from agent.network.kernel.netlink import NetlinkSocket
from agent.proxy.floating.configuration import (
    CLAIM,
    CLAIM_LOG,
    CLAIM_PID,
    CLAIM_RESULT,
    MAIN,
    SHELL,
    TOKENS,
    Interfaces,
    files_of,
)

log = logging.getLogger(__name__)

FLOATING = "floating-address"  # the kind of its host problems
INTERVAL = 1.0  # seconds between two looks at the host's addresses
IDLE_INTERVALS = 20  # between two looks while the election is settled, and no interface changes
START_PERIOD = 0.5  # seconds; keepalived exits sooner if it refuses its configuration
STOP_TIMEOUT = 5.0  # seconds
LEAVING_PERIOD = 10.0  # seconds in which a former candidate is still heard, so that it can finish its requests
MAX_LOG_BYTES = 1 << 20
PID, CHILD_PID, LOG = "keepalived.pid", "vrrp.pid", "keepalived.log"
_ELECTION = "election"
_APPLIED = "applied"  # the digest of the files that keepalived was last told to read
_ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}


def read_interfaces() -> Interfaces:
    """Reads the host's addresses and uplinks. Blocks. Raises OSError."""
    names = dict(socket.if_nameindex())
    with NetlinkSocket() as netlink:
        listed = rtnetlink.list_addresses(netlink)
    found = [(names[index], IPv4Interface(cidr)) for index, cidr in listed if index in names]
    return Interfaces([*found, *ipv6.all_addresses()], devices.uplinks("")[0])


class FloatingAddresses:
    """Takes part in the election for the floating addresses.

    `held` and `problems` are the results of the last look. The next one applies `hears_nobody`."""

    def __init__(self, proxy_directory: Path) -> None:
        self._path = proxy_directory / "floating"
        self._lock = asyncio.Lock()
        self._wanted: Election | None = None  # None: no manager has said it yet
        self._leaving: dict[str, float] = {}  # former candidates, and until when they are heard
        self._is_withdrawn = False
        self._is_silent = False
        self._pid = 0  # of a process that may not have written its pid file yet
        self._attempted = Pulse()
        self.hears_nobody = False
        self.held: list[str] = []
        self.problems: list[HostProblem] = []

    async def apply(self, election: Election, own_address: str) -> None:
        """Takes the election from the managers. It is empty if the swarm has no floating address."""
        wanted = Election()
        if own_address in election.candidates:
            wanted.CopyFrom(election)
            wanted.own_address = own_address
        if wanted != self._wanted:
            now = asyncio.get_running_loop().time()
            for each in set(self._wanted.candidates if self._wanted else ()).difference(wanted.candidates):
                self._leaving[each] = now + LEAVING_PERIOD
            self._wanted = wanted
            await self._attempt()

    async def withdraw(self, is_withdrawn: bool) -> None:
        """Leaves the election, or returns to it. An active proxy that leaves tells the others, which take over at once."""
        self._is_withdrawn = is_withdrawn
        await self._attempt()

    async def stop(self) -> None:
        """Removes keepalived, the addresses and the files. Raises OSError and InternalError."""
        self._wanted = Election()
        async with self._lock:
            await run_shielded(self._reconcile())
            self.problems = []

    async def run(self, report: Callable[[], None]) -> None:
        """Calls `report` when `held` has changed."""
        reported: list[str] | None = None

        async def restore() -> None:
            nonlocal reported
            await self._attempt()
            if reported != self.held:
                reported = self.held
                report()

        async def due() -> None:
            """Waits until the next check is due. Most swarms have no floating address, and nothing to look at."""
            await self._attempted.wait_until(lambda: self._has_work or reported != self.held)
            for _ in range(IDLE_INTERVALS):
                await sleep_about(INTERVAL)
                if has_unread(changes) or reported != self.held or not self._is_settled:
                    break
            discard_unread(changes)

        with subscribe_to_interfaces() as changes:
            await processes.keep_alive(restore, self._find, retry=INTERVAL, due=due)

    @property
    def _is_settled(self) -> bool:
        """Whether only a change of an interface or the exit of keepalived needs another look."""
        if self._wanted is None or self.problems or (self.held and self._wanted.command):
            return False
        return not self._leaving and self._is_silent == (self.hears_nobody and bool(self.held))

    @property
    def _has_work(self) -> bool:
        return self._wanted is None or bool(self._wanted.addresses or self.problems)

    async def _attempt(self) -> None:
        async with self._lock:
            try:
                await run_shielded(self._reconcile())
            except (SwarmError, OSError) as error:
                problem = f"cannot take the floating address: {error}"
                self.problems = [HostProblem(kind=FLOATING, problem=problem, advice="swarmd keeps trying")]
            else:
                self.problems = self._command_problems()
            finally:
                self._attempted.beat()

    async def _reconcile(self) -> None:
        now = asyncio.get_running_loop().time()
        self._leaving = {each: until for each, until in self._leaving.items() if until > now}
        stored = self._stored()
        wanted = stored if self._wanted is None else self._wanted
        if self._is_withdrawn or not wanted.addresses:
            if stored.addresses:
                await self._release(stored)
            if not wanted.addresses:
                shutil.rmtree(self._path, ignore_errors=True)
            return
        interfaces = await asyncio.to_thread(read_interfaces)
        self._note_held([address for address in stored.addresses if interfaces.having(address)])
        process = self._find()
        with process or contextlib.nullcontext():
            if process is None:
                await self._release(stored)  # a killed keepalived leaves its addresses
            for address in set(wanted.addresses).difference(stored.addresses):
                if name := interfaces.having(address):  # keepalived would remove it, and might cut the host off
                    raise FailedPrecondition(f"{address} is already on its interface {name}; remove it there")
            # Any other node would become active without its peers.
            self._is_silent = self.hears_nobody and bool(self.held)
            files = {_ELECTION: wanted.SerializeToString()}
            files |= files_of(wanted, interfaces, self._path, leaving=list(self._leaving), is_silent=self._is_silent)
            if process is None or text_or_empty(self._path / _APPLIED) != _digest(files):
                await self._load(files, process)
        if self.held and wanted.command:
            self._keep_claiming()
        if (self._path / LOG).stat().st_size > MAX_LOG_BYTES:
            os.truncate(self._path / LOG, 0)

    async def _load(self, files: Mapping[str, bytes], process: processes.Handle | None) -> None:
        if not self._path.parent.is_mount():  # the secret must not reach a disk
            raise FailedPrecondition("its proxy has no directory")
        self._path.mkdir(mode=0o700, exist_ok=True)
        for name, data in files.items():
            write_atomically(self._path / name, data, synced=False)
        if process is None:
            await self._start()
        else:
            await self._end_claiming()
            process.send(signal.SIGHUP)
        write_atomically(self._path / _APPLIED, _digest(files).encode(), synced=False)

    async def _start(self) -> None:
        program = shutil.which("keepalived") or shutil.which("keepalived", path=_ENVIRONMENT["PATH"])
        if program is None:
            raise FailedPrecondition("keepalived is not installed; run `apt-get install keepalived` there")
        options = ("--vrrp", "--dont-fork", "--log-console", "--no-syslog")
        files = ("-f", self._path / MAIN, "-p", self._path / PID, "-r", self._path / CHILD_PID)
        with self._spawn(program, *options, *files) as process, contextlib.suppress(TimeoutError):
            self._pid = process.pid
            ending = await asyncio.wait_for(process.exited(), START_PERIOD)
            raise InternalError(f"keepalived did not start ({ending}); {self._path / LOG} says why")
        log.info("keepalived started (pid %d)", self._pid)

    async def _release(self, stored: Election) -> None:
        """Stops keepalived and the command. No floating address is left on the host."""
        await self._end_claiming()
        await processes.stop(self._find(), STOP_TIMEOUT)
        await processes.stop(self._adopt(CHILD_PID, MAIN), STOP_TIMEOUT)
        for name in (PID, CHILD_PID):
            (self._path / name).unlink(missing_ok=True)
        if stored.addresses:
            for interface, own in (await asyncio.to_thread(read_interfaces)).addresses:
                if str(own.ip) in (*stored.addresses, *TOKENS.values()) and own.network.num_addresses == 1:
                    await asyncio.to_thread(iproute.remove_address, interface, str(own))
        self._note_held([])

    def _keep_claiming(self) -> None:
        """Starts the script that claims the addresses, unless it runs.

        keepalived starts the script only for a new active proxy, and not for a new command."""
        (self._adopt(CLAIM_PID, CLAIM) or self._spawn(SHELL, self._path / CLAIM)).close()

    async def _end_claiming(self) -> None:
        if (script := self._adopt(CLAIM_PID, CLAIM)) is not None:
            with script:
                script.send(signal.SIGSTOP)  # or it would start the next command
                processes.kill_descendants(script.pid)
                script.send(signal.SIGKILL)
                await script.exited()
        (self._path / CLAIM_RESULT).unlink(missing_ok=True)

    def _command_problems(self) -> list[HostProblem]:
        """Reports a failed --proxy-address-command.

        The command's output stays on the host, because it may contain the secret."""
        code = text_or_empty(self._path / CLAIM_RESULT).strip() if self.held else ""
        if code in ("", "0"):
            return []
        problem = f"holds the floating address, but the --proxy-address-command failed with exit code {code}"
        return [HostProblem(kind=FLOATING, problem=problem, advice=f"{self._path / CLAIM_LOG} there has its output")]

    def _note_held(self, held: list[str]) -> None:
        if held != self.held:
            log.info("this node holds %s", ", ".join(held) or "no floating address")
            self.held = held

    def _stored(self) -> Election:
        try:
            return Election.FromString((self._path / _ELECTION).read_bytes())
        except FileNotFoundError:
            return Election()

    def _spawn(self, *arguments: str | Path) -> processes.Handle:
        with (self._path / LOG).open("ab") as output:
            return processes.spawn(arguments, output.fileno(), env=_ENVIRONMENT)

    def _find(self) -> processes.Handle | None:
        return self._adopt(PID, MAIN) or processes.adopt(self._pid, self._path / MAIN)

    def _adopt(self, pid_file: str, argument: str) -> processes.Handle | None:
        return processes.adopt(processes.read_pid(self._path / pid_file), self._path / argument)


def _digest(files: Mapping[str, bytes]) -> str:
    return hashlib.sha256(repr(sorted(files.items())).encode()).hexdigest()

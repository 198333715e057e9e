"""Keeps HAProxy running with the configuration of the newest snapshot.

The files are written first. Then commands of the runtime API make the same change in the running process. A reload
is the answer to everything else: a change that has no command, a command that fails, and an adopted process whose
state is not known. While reloads fail, the running process still gets the changes of tasks.
"""

import asyncio
import contextlib
import errno
import logging
import pwd
import signal
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InternalError, SwarmError, Unavailable
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import about, sleep_about
from swarm.v1.types_pb2 import HostProblem

from agent.host import processes
from agent.network.kernel.listeners import find_programs
from agent.proxy import logins, process, streams
from agent.proxy.commands import ProxyCommand, commands_between, update_map
from agent.proxy.configuration import CLOSING, BackendServer, Configuration, ProxyHost, configuration_of
from agent.proxy.directory import ProxyDirectory, usable_pem
from agent.proxy.floating import handover
from agent.proxy.floating.keeper import FloatingAddresses
from agent.proxy.sites import sites_of
from agent.proxy.snapshot import ProxySnapshot

log = logging.getLogger(__name__)

PROXY = "proxy"  # the kind of its host problems
PROXY_DIRECTORY = "proxy"  # in RUN
INTERVAL = 2.0  # seconds between two retries, and between two rounds of clean-up
IDLE_INTERVALS = 10  # between two rounds while nothing is left to retry or to clean up
GRACE_PERIOD = 5.0  # seconds for open requests when the proxy stops
MAX_RETIRED = 32  # replaced processes that still have connections; beyond that, the oldest is stopped
_NOBODY = 65534
_FAIL_HEALTH_CHECKS = f"experimental-mode on; set var {CLOSING} bool({{}})"  # HAProxy 2.6 needs the mode
_UNANSWERED = ("4", "7")  # srv_check_status: a connection failed and the check still waits, or it timed out


class PortTaken(FailedPrecondition):
    pass


_ADVICE: Mapping[type[Exception], str] = {
    PortTaken: "free the port, or choose other nodes with `swarmctl swarm update --proxy-constraint-add`",
    process.NotInstalled: "install it on that host: `apt-get install haproxy`",
}


def this_host() -> ProxyHost:
    """The account and the listening addresses for HAProxy on this host. HAProxy runs as the user that its package creates."""
    try:
        account = pwd.getpwnam("haproxy")
        uid, gid = account.pw_uid, account.pw_gid
    except KeyError:
        uid = gid = _NOBODY
    return ProxyHost(uid, gid, [address for address in ("0.0.0.0", "::") if _bind(address, 0) == 0])


def _bind(address: str, port: int) -> int:
    """Tries to bind a socket. Returns 0 if a process could listen there, or else the errno."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as trying:
            trying.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if ":" in address:
                trying.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            trying.bind((address, port))
    except OSError as error:
        return error.errno or errno.EINVAL
    return 0


def _stop_surplus(retired: Sequence[process.Process]) -> None:
    for oldest in retired[:-MAX_RETIRED]:
        log.warning("too many replaced HAProxy processes still have connections; stopping pid %d", oldest.pid)
        oldest.send(signal.SIGTERM)


async def _none_published() -> Mapping[int, str]:
    return {}


class Proxy:
    """Keeps HAProxy running with the node's routes.

    `published` maps the TCP ports that containers get by NAT on this host to their owners, as in `service web`."""

    def __init__(
        self,
        directory: Path,
        published: Callable[[], Awaitable[Mapping[int, str]]] = _none_published,
        *,
        host: Callable[[], ProxyHost] = this_host,
        interval: float = INTERVAL,
        grace_period: float = GRACE_PERIOD,
    ) -> None:
        self._directory = ProxyDirectory(directory.absolute())
        self.floating = FloatingAddresses(self._directory.path)
        self._published = published
        self._host = host
        self._interval = interval
        self._grace_period = grace_period
        self._lock = asyncio.Lock()
        self._process: process.Process | None = None
        self._wanted: Configuration | None = None
        self._applied: Configuration | None = None  # None: the state of the process is not known
        self._retired: dict[str, BackendServer] = {}  # disabled servers that may still have connections
        self._pems: dict[bytes, str] = {}
        self._closing = False
        self._is_unfit = False
        self._is_health_set = False  # HAProxy may have the setting of an earlier `swarmd`
        self._has_login_routes = False
        self._is_tidy = False  # the last attempt was a clean-up that left no work
        self._has_work = Pulse()
        self._error: SwarmError | None = None
        self._left_out: Sequence[str] = ()
        self.snapshot: ProxySnapshot | None = None
        self.changed = Pulse()  # the snapshot or the files may have changed
        self.before_reload: list[Callable[[], Awaitable[None]]] = []  # also before servers are deleted

    @property
    def pid(self) -> int:
        """The id of the process that has the ports, or 0."""
        return self._process.pid if self._process else 0

    def is_running(self) -> bool:
        """Whether HAProxy runs, also before its process is adopted. Raises InternalError."""
        return bool(self._process or process.find(self._directory.path, process.ACTIVE))

    def problems(self) -> list[HostProblem]:
        if self._error is not None:
            text = f"cannot {'update' if self._process else 'run'} its proxy: {self._error}"
            advice = _ADVICE.get(type(self._error), "the log of swarmd on that host says more; swarmd keeps trying")
        elif self._left_out:
            more = f" (and {len(self._left_out) - 1} more)" if self._left_out[1:] else ""
            text = f"has a proxy that cannot use {self._left_out[0]}{more}"
            advice = "correct it with `swarmctl service update`; the other routes work"
        else:
            return []
        is_down = self._error is not None and not self._process
        cause = HostProblem.CAUSE_NO_PROXY if is_down else HostProblem.CAUSE_STALE_PROXY
        return [HostProblem(kind=PROXY, problem=text, advice=advice, cause=cause)]

    async def ask(self, command: str) -> str:
        """The answer of HAProxy's runtime API. Raises Unavailable."""
        if self._process is None:
            raise Unavailable("this node runs no proxy")
        return await self._process.ask(command)

    async def apply(self, snapshot: ProxySnapshot | None) -> None:
        """Makes the proxy serve the routes of `snapshot`.

        On return, no further request goes to a task that does not serve in `snapshot`. None stops the proxy.

        Raises SwarmError if a running proxy could not be changed. If none can start, `problems` says why."""
        async with self._lock:
            if snapshot is None:
                async with self._drained():
                    await self._stop()
                return
            self._wanted = await asyncio.to_thread(self._configure, snapshot)
            self.snapshot = snapshot
            await run_shielded(self._attempt())
            if self._error is not None and self._process is not None:
                raise self._error

    async def fail_health_checks(self, failing: bool = True) -> None:
        """Makes outer load balancers send no further clients here, and hands the floating addresses over. Requests
        are still served."""
        async with self._lock:
            async with self._drained() if failing else contextlib.nullcontext():
                await self.floating.withdraw(failing)
            self._closing = failing  # not earlier, or keepalived would move the addresses during the drain
            await self._set_health()

    async def set_unfit(self, is_unfit: bool) -> None:
        """Fails the health path of an unfit node. Takes no lock, because its holder may wait for a hung disk."""
        if is_unfit != self._is_unfit or not self._is_health_set:
            self._is_unfit = is_unfit
            await self._set_health()

    async def _set_health(self) -> None:
        self._is_health_set = False
        try:
            for active in process.find(self._directory.path, process.ACTIVE):
                await active.ask(_FAIL_HEALTH_CHECKS.format(int(self._closing or self._is_unfit)))
        except Unavailable as error:
            log.warning("the proxy's health path cannot be changed: %s", error)
        else:
            self._is_health_set = True

    async def run(self) -> None:
        """Adopts HAProxy, restarts it and retries what failed. Until the first snapshot, it keeps its configuration."""

        async def restore() -> None:
            async with self._lock:
                await run_shielded(self._attempt(clean_up=True))

        def find() -> processes.Handle | None:
            handle = self._process.handle() if self._process else None
            if self._process and handle is None:
                self._is_tidy = False  # it has just exited
            return handle

        async def due() -> None:
            await self._has_work.wait_until(lambda: not self._is_tidy, about((IDLE_INTERVALS - 1) * self._interval))
            await sleep_about(self._interval)

        await processes.keep_alive(restore, find, retry=self._interval, due=due)

    @contextlib.asynccontextmanager
    async def _drained(self) -> AsyncIterator[None]:
        """Lets connections to the floating addresses finish, and delays new ones until the block has moved them."""
        if not self.floating.held:
            yield
            return
        async with handover.new_connections_delayed(self.floating.held):
            try:
                await run_shielded(self._renew())  # the old process closes each connection after its next response
            except (SwarmError, OSError) as error:
                log.warning("the proxy cannot close its connections before the floating addresses move: %s", error)
            await asyncio.sleep(handover.DRAIN_PERIOD)
            yield

    def _configure(self, snapshot: ProxySnapshot) -> Configuration:
        known, self._pems = self._pems, {}

        def checked_once(data: bytes) -> str:
            return self._pems.setdefault(data, known.get(data) or self._pems.get(data) or usable_pem(data))

        sites = sites_of(snapshot, checked_once)
        for problem in set(sites.problems).difference(self._left_out):
            log.warning("the proxy cannot use %s", problem)
        self._left_out = sites.problems
        self._has_login_routes = any(site.route.login for site in sites.routes.values())
        return configuration_of(sites, snapshot.settings.spec, self._host())

    async def _attempt(self, *, clean_up: bool = False) -> None:
        self._expect_work()
        retired: Sequence[process.Process] = ()
        try:
            try:
                await self._reconcile()
            finally:
                await self._update_logins()
                if clean_up:
                    retired = process.find(self._directory.path, process.RETIRED)
                    _stop_surplus(retired)
                    await self._close_ended_streams(retired)
            if clean_up:
                await self._delete_retired_servers()
                self._is_tidy = not (retired or self._retired or self._has_login_routes)
                await self._follow_upgrade()
        except (SwarmError, OSError) as failure:
            error = failure if isinstance(failure, SwarmError) else InternalError(str(failure))
            if str(error) != str(self._error):
                log.error("the proxy is not up to date, retrying: %s", error)
            self._error = error
        else:
            self._error = None
        self.changed.beat()

    def _expect_work(self) -> None:
        self._is_tidy = False
        self._has_work.beat()

    async def _reconcile(self) -> None:
        await process.finish_start(self._directory.path)
        active = process.find(self._directory.path, process.ACTIVE)
        if [one.pid for one in active] != [self.pid]:
            if self._process is not None and not active:
                log.warning("HAProxy (pid %d) has exited", self.pid)
            self._process, self._applied, self._retired = active[-1] if active else None, None, {}
        wanted, applied = self._wanted, self._applied
        if wanted is None:
            if len(active) != 1 and self._directory.has_configuration():
                await self._reload(active)
            return
        if wanted is applied or wanted == applied:
            self._applied = wanted
            return
        files = wanted.files()
        if applied is None and len(active) == 1 and self._directory.is_applied(self.pid, files):
            self._applied = wanted
            return
        await self._change(applied, wanted, files)

    async def _change(self, applied: Configuration | None, wanted: Configuration, files: Mapping[str, str]) -> None:
        self._applied, running = None, self._process
        await asyncio.to_thread(self._directory.write, files)
        commands = commands_between(applied, wanted, self._retired) if applied else None
        if applied and commands is not None and await self._execute(commands):
            current = {**self._retired, **applied.servers}
            self._retired = {path: server for path, server in current.items() if path not in wanted.servers}
        else:
            try:
                await self._reload(process.find(self._directory.path, process.ACTIVE))
            except SwarmError, OSError:
                untouched = commands is None and self._process is running
                if applied and untouched and (partial := applied.with_tasks_of(wanted)) != wanted:
                    await self._change(applied, partial, partial.files())  # also restores files that HAProxy can load
                raise
        self._directory.mark_applied(self.pid, files)
        self._applied = wanted

    async def _execute(self, commands: Sequence[ProxyCommand]) -> bool:
        """Sends the commands to HAProxy until one fails, and returns whether all succeeded."""
        for command in commands:
            try:
                answer = await self.ask(command.text)
                if command.succeeded(answer):
                    continue
            except Unavailable as error:
                answer = str(error)
            # The lines after the first may hold a private key.
            log.warning("reloading HAProxy, because `%s` failed: %s", command.text.partition("\n")[0], answer.strip())
            return False
        return True

    async def _reload(self, active: Sequence[process.Process]) -> None:
        self._expect_work()
        if active and not await active[-1].answers():
            log.warning("HAProxy (pid %d) does not answer and is killed", active[-1].pid)
            for one in active:
                one.send(signal.SIGKILL)
                await one.exited(self._grace_period)
            active = ()
        if not active:
            self._process = None
            await self._check_ports()
        started = await process.start(self._directory.path, active[-1] if active else None)
        if self._closing or self._is_unfit:
            await started.ask(_FAIL_HEALTH_CHECKS.format(1))
        if active:
            await self._notify()
        self._process, self._retired = started, {}
        for one in active:
            with contextlib.suppress(Unavailable):  # its earlier record remains
                await streams.record(one)
            await one.retire()
        log.info("HAProxy %s (pid %d)", "was reloaded" if active else "started", started.pid)

    async def _check_ports(self) -> None:
        """Raises PortTaken if a port of the proxy is published or in use."""
        host, published = self._host(), await self._published()
        for port in host.ports:
            if port in published:
                raise PortTaken(f"port {port} is published by {published[port]}")
            if any(_bind(address, port) == errno.EADDRINUSE for address in host.addresses):
                programs = await asyncio.to_thread(find_programs, {("tcp", port)})
                raise PortTaken(f"port {port} is used by {programs.get(('tcp', port), 'another program')}")

    async def _notify(self) -> None:
        for callback in self.before_reload:
            await callback()

    async def _follow_upgrade(self) -> None:
        """Reloads HAProxy if it or a library was upgraded, or security fixes would wait for a change of the routes."""
        if self._process is not None and processes.replaced_files(self.pid):
            await self._renew()

    async def _renew(self) -> None:
        """Reloads HAProxy with the same configuration."""
        if self._process is not None and self._applied is not None:
            await self._reload([self._process])
            self._directory.mark_applied(self.pid, self._applied.files())

    async def _update_logins(self) -> None:
        """Updates only the map of logins in the running HAProxy.

        Logins must end even in a process whose state is unknown, and that cannot be reloaded."""
        if self._applied is None and self._wanted is not None:
            with contextlib.suppress(Unavailable):
                current = logins.parse_map(await self.ask(f"show map {logins.MAP}"))
                for command in update_map(logins.MAP, current, self._wanted.maps[logins.MAP]):
                    await self.ask(command.text)

    async def _close_ended_streams(self, retired: Sequence[process.Process]) -> None:
        if self._wanted is None:
            return
        active = [self._process] if self._process else []
        # After a failed reload, the process may still have routes with `login` that are no longer wanted.
        if active and (self._has_login_routes or self._applied is not self._wanted):
            await streams.record(active[0])
        for one in (*active, *retired):
            await streams.close_ended(one, self._wanted.maps[logins.MAP].values())

    async def _delete_retired_servers(self) -> None:
        if self._retired:
            await self._notify()
        for path in list(self._retired):
            if "Server deleted" in await self.ask(f"del server {path}"):  # refused while it has connections
                del self._retired[path]
            elif await self._timed_out(path):
                # Its node died. Requests that went into open connections would wait 15 minutes for TCP to give up.
                await self.ask(f"shutdown sessions server {path}")

    async def _timed_out(self, path: str) -> bool:
        """Whether the last health check of the server got no answer at all."""
        backend, name = path.split("/")
        rows = map(str.split, (await self.ask(f"show servers state {backend}")).splitlines())
        return any(row[3:4] == [name] and row[10] in _UNANSWERED for row in rows)

    async def _stop(self) -> None:
        self.snapshot = self._wanted = self._applied = self._process = self._error = None
        self._left_out, self._pems, self._retired = (), {}, {}
        path = self._directory.path
        try:
            await self.floating.stop()
            await process.finish_start(path)
            running = process.find(path, process.ACTIVE) + process.find(path, process.RETIRED)
            for number in (signal.SIGUSR1, signal.SIGKILL):
                await asyncio.gather(*(one.exited(self._grace_period) for one in running if one.send(number)))
            self._directory.remove()
        except OSError as error:
            raise InternalError(f"the proxy cannot be removed: {error}") from error
        finally:
            self.changed.beat()

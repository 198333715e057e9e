"""The node's role: its certificate, and its manager process if it is a manager.

The certificate decides the role. If the managers want another role, the node requests a new certificate. Then it starts
or stops its manager.
"""

import asyncio
import logging
import shutil
from collections.abc import Awaitable, Callable, Sequence

from swarm.basics.clock import timestamp
from swarm.basics.errors import SwarmError, Unauthenticated, Unavailable
from swarm.basics.names import CLUSTER_PORT, ENROLMENT_PORT
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.retry import Backoff, keep_trying
from swarm.concurrency.timers import sleep_about
from swarm.enrolment.renewal import Renewal
from swarm.host.paths import exists
from swarm.identity.peers import Peer, Role, TlsFiles
from swarm.network.addresses import join_address, split_address
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import LocalState

from agent.node.manager_process import ManagerProcess
from agent.node.parts import NodeParts
from agent.node.record import NodeRecord
from agent.session.client import SessionClient

log = logging.getLogger(__name__)


EXPIRED = "this node's certificate has expired; if the clock is right, run `swarmctl swarm rejoin`"
DATE_CHECK_INTERVAL = 30.0  # seconds
_REFUSED = Backoff(first=1.0, maximum=300.0)  # used after a manager said that this node is no member


class NodeRole:
    """Follows the node's role. `run` keeps the certificate and the manager process in the state that the managers want."""

    def __init__(
        self, parts: NodeParts, tls: TlsFiles, record: Callable[[], NodeRecord], session: SessionClient
    ) -> None:
        self._parts = parts
        self._tls = tls
        self._record = record
        self._session = session
        self.renewal = Renewal(tls, self._managers, clock=parts.clock, rng=parts.new_rng(), on_renewed=self._renewed)
        self.manager: ManagerProcess | None = None
        self._may_start_manager = True
        self._changed = asyncio.Event()
        # What was already requested or reported in this session:
        self._roles_asked: tuple[Role, Role] | None = None
        self._ca_asked = b""
        self._reported: tuple[str, Role] | None = None

    @property
    def current(self) -> Role:
        """The role in the certificate. A locked manager counts as a manager, although its agent has a worker's
        certificate. Raises SwarmError if the certificate is unreadable."""
        return Role.MANAGER if exists(self._tls.locked_manager) else self._tls.peer().role

    @property
    def has_expired(self) -> bool:
        """Whether this node's certificate has expired. False if it is unreadable, which the renewal reports."""
        try:
            return self._tls.peer().expires_at <= self._parts.clock.wall()
        except SwarmError:
            return False

    async def run(self) -> None:
        await self._parts.supervisor.run(
            {
                "certificate renewal": self._keep_certificate,
                "certificate date": self._keep_date,
                "role": self._keep_manager,
            }
        )

    # ------------------------------------------------------------------------------------------- what managers want

    def describe(self, description: types.NodeDescription) -> None:
        """Adds the role and the CA of our certificate, for the managers. If they change, a new session reports them."""
        self._reported = authority, role = self._tls.read().peer.authority, self.current
        description.certificate_authority = authority
        description.certificate_expires_at.CopyFrom(timestamp(self._tls.read().peer.expires_at))
        description.role = types.NODE_ROLE_MANAGER if role is Role.MANAGER else types.NODE_ROLE_WORKER

    def _report_role(self) -> None:
        if self._reported != (self._tls.read().peer.authority, self.current):
            self._session.reopen()

    def settings(self, settings: dispatcher.SessionSettings) -> None:
        """Requests a new certificate if the managers want another role or other CA certificates."""
        if isinstance(self.renewal.failed, Unavailable):  # the managers are back, and its backoff may last minutes
            self.renewal.request()
        if settings.node.id:
            self._compare_roles(settings.node)
        if settings.ca_pem not in (b"", self._ca_asked) and settings.ca_pem != self._tls.read().ca:
            log.info("the managers want this node to trust other CA certificates")
            self._ca_asked = settings.ca_pem
            self.renewal.request()

    def _compare_roles(self, node: types.Node) -> None:
        """Requests a new certificate if the managers want another role.

        A demoted manager first leaves the log. Until then, the managers would only renew its certificate as it is."""
        roles = (_role(node.spec.desired_role or node.role), _role(node.role or node.spec.desired_role))
        leaves_log = roles == (Role.WORKER, Role.MANAGER)
        if roles == (Role.WORKER, Role.WORKER) and exists(self._tls.locked_manager):  # it was demoted while locked
            self._tls.locked_manager.unlink()
            self._changed.set()
            self._report_role()
        is_due = {self.current} != set(roles) and not leaves_log
        if self._may_start_manager and is_due and roles != self._roles_asked:
            log.info("the managers want this node to be a %s", roles[0].value)
            self._roles_asked = roles
            self.renewal.request()

    def session_over(self) -> None:
        self._roles_asked = None
        self._ca_asked = b""

    # -------------------------------------------------------------------------------------------------- certificate

    def _managers(self) -> Sequence[str]:
        connected = [self._session.connected_to] if self._session.connected_to else []
        return list(dict.fromkeys([*connected, *self._record().managers]))

    async def _renewed(self, _: Peer) -> None:
        self._session.describe()
        self._changed.set()
        self._report_role()

    async def _keep_certificate(self) -> None:
        """Keeps renewing, even if a manager says that this node is no member: that manager may lag behind. The
        session finds out whether the node was really removed."""

        def refused(error: Exception) -> None:
            log.error("the certificate was not renewed and will be tried again: %s", error)
            self.renewal.request()

        await keep_trying(
            self.renewal.run,
            refused,
            rng=self._parts.rng,
            backoff=_REFUSED,
            on=(Unauthenticated,),
            sleep=self._parts.sleep,
        )

    async def _keep_date(self) -> None:
        """Replaces a certificate that a leader has dated in the future. On a manager, the manager process does that."""
        while True:
            await sleep_about(DATE_CHECK_INTERVAL)
            for address in self._managers():
                try:
                    if self.current is Role.MANAGER or not self._tls.read().peer.is_premature(self._parts.clock.wall()):
                        break
                    from swarm.enrolment.rejoining import redate  # few nodes ever need it

                    await redate(join_address(split_address(address)[0], ENROLMENT_PORT), self._tls)
                    await self._renewed(self._tls.read().peer)
                except SwarmError as error:
                    raise_if_cancelled()
                    log.info("the date of the certificate was not corrected: %s", error)

    # ------------------------------------------------------------------------------------------------------ manager

    async def _keep_manager(self) -> None:
        """Runs the manager process while the certificate says that this node is a manager."""
        while True:
            self._changed.clear()
            if await self._is_manager() and self._may_start_manager:
                await self._run_manager()
            await self._changed.wait()

    async def _run_manager(self) -> None:
        manager = self._new_manager()
        self._set_manager(manager)
        running = asyncio.create_task(self._parts.supervisor.supervise("manager process", manager.run))
        try:
            while await self._is_manager():
                await self._changed.wait()
                self._changed.clear()
                await self._keep_trying(manager.follow, "the manager cannot get its new addresses; trying again: %s")
            await self._stop(manager)
            await asyncio.to_thread(shutil.rmtree, self._parts.options.state / "manager", True)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
        self._set_manager(None)

    def _set_manager(self, manager: ManagerProcess | None) -> None:
        self.manager = manager
        self._parts.summary.withdraw()

    async def _is_manager(self) -> bool:
        """Retries while the certificate is unreadable. Everything else continues."""

        async def check() -> bool:
            return self.current is Role.MANAGER

        return await self._keep_trying(check, "cannot find out whether this node is a manager; trying again: %s")

    async def _stop(self, manager: ManagerProcess) -> None:
        await self._keep_trying(manager.stop, "the manager cannot be stopped; trying again: %s")

    async def _keep_trying[T](self, operation: Callable[[], Awaitable[T]], message: str) -> T:
        return await keep_trying(
            operation, lambda error: log.error(message, error), rng=self._parts.rng, sleep=self._parts.sleep
        )

    def record_changed(self) -> None:
        self._changed.set()

    def hold_manager(self, held: bool = True) -> None:
        """Prevents a leaving node from starting a manager. The swarm would lose that manager at once, and maybe its
        quorum."""
        self._may_start_manager = not held
        self._changed.set()

    async def stop_manager(self) -> None:
        """Stops the manager permanently. This includes one from an earlier daemon that was not adopted yet."""
        self._may_start_manager = False
        await self._stop(self.manager or self._new_manager())

    def _new_manager(self) -> ManagerProcess:
        parts = self._parts
        return ManagerProcess(
            parts.options, self._arguments, parts.new_rng(), program=parts.manager_program, addresses=self._addresses
        )

    def _addresses(self) -> LocalState:
        record = self._record()
        return LocalState(address=record.address, managers=record.managers)

    def _arguments(self) -> list[str]:
        """The options for `orchestrator.manager run` on this node."""
        options, record = self._parts.options, self._record()
        own = cluster_address(record.address)
        return [
            "--state-dir", str(options.state),
            "--run-dir", str(options.run),
            "--listen", record.listen_address,
            "--advertise", record.address,
            "--join", ",".join(address for address in record.managers if address != own),
            "--log-level", options.log_level,
            "--metrics", options.manager_metrics,
            *(("--metrics-token", str(options.metrics_token)) if options.metrics_token is not None else ()),
        ]  # fmt: skip


def _role(role: types.NodeRole.ValueType) -> Role:
    return Role.MANAGER if role == types.NODE_ROLE_MANAGER else Role.WORKER


def cluster_address(address: str) -> str:
    """The address (HOST:PORT) of the cluster port of the manager at `address`."""
    return join_address(address, CLUSTER_PORT)

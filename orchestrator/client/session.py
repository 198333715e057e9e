"""Connects a command to the managers or to a node daemon. If there is none, the error explains why."""

from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from swarm.basics.errors import FailedPrecondition, SwarmError, Unavailable
from swarm.network.addresses import split_address

from orchestrator.client import labs
from orchestrator.client.caller import Caller
from orchestrator.client.failover import FAILOVER_TIMEOUT, Effects, Policy
from orchestrator.client.target import THIS_HOST, Endpoint, Endpoints

if TYPE_CHECKING:
    from swarm.identity.peers import Peer
    from swarm.v1.control_pb2_grpc import ControlStub, ManagerLockStub
    from swarm.v1.inside_pb2_grpc import InsideStub
    from swarm.v1.node_pb2 import LocalState
    from swarm.v1.node_pb2_grpc import ImagesStub, LocalNodeStub
    from swarm.v1.overview_pb2_grpc import OverviewStub
    from swarm.v1.system_pb2_grpc import SystemStub

    from orchestrator.client.aio import AsyncCaller

_MANAGER, _DAEMON = "manager", "node daemon"


def feature_level(managers: ControlStub, timeout: float) -> int:
    """The feature level up to which all managers of the swarm know the fields of requests."""
    from swarm.v1.control_pb2 import GetClusterRequest

    return managers.GetCluster(GetClusterRequest(), timeout=timeout).cluster.feature_level


class Session:
    """Opens the connections of one command when they are needed. Call `close` at the end."""

    def __init__(
        self,
        endpoints: Endpoints,
        *,
        failover_timeout: float = FAILOVER_TIMEOUT,
        effects: Effects = Effects(),
        on_retry: Callable[[str], None] | None = None,
    ) -> None:
        """`on_retry` gets a notice for the user if a call has to wait."""
        self._endpoints = endpoints
        self._policy = Policy(failover_timeout=failover_timeout)
        if endpoints.lab:
            self._policy = replace(self._policy, hint=_restart_hint(endpoints.lab))
        self._effects = effects
        self._on_retry = on_retry
        self._callers: list[Caller[Any]] = []
        self._controls: dict[bool, Caller[ControlStub]] = {}  # by `stale`
        self._images: Caller[ImagesStub] | None = None

    def control(self, *, stale: bool = False) -> Caller[ControlStub]:
        """The caller for the managers' Control service.

        With `stale`, any manager may serve reads from its replica. Raises the errors of `managers`.

        Repeated calls return the same caller, so a command connects once."""
        from swarm.v1.control_pb2_grpc import ControlStub

        if stale not in self._controls:
            managers = self._managers()
            self._controls[stale] = self._caller(managers, ControlStub, _MANAGER, stale=stale, level=feature_level)
        return self._controls[stale]

    def overview(self) -> Caller[OverviewStub]:
        """A caller for events and findings."""
        from swarm.v1.overview_pb2_grpc import OverviewStub

        return self.managers(OverviewStub)

    def inside(self) -> Caller[InsideStub]:
        """A caller for requests that the managers forward to running tasks."""
        from swarm.v1.inside_pb2_grpc import InsideStub

        return self.managers(InsideStub)

    def system(self) -> Caller[SystemStub]:
        """A caller for requests that the managers forward to the nodes."""
        from swarm.v1.system_pb2_grpc import SystemStub

        return self.managers(SystemStub)

    def peer(self) -> Peer:
        """This client as the managers see it. Asks them for the rights of a user who logged in."""
        from swarm.identity.peers import LOCAL_PEER
        from swarm.identity.users import holding
        from swarm.v1.users_pb2 import WhoAmIRequest
        from swarm.v1.users_pb2_grpc import UsersStub

        tls = next((manager.material() for manager in self._endpoints.control), None)
        peer = tls.peer if tls else LOCAL_PEER
        if not peer.session:
            return peer
        with closing(self.managers(UsersStub)) as users:
            return holding(peer, [users.call(lambda stub: stub.WhoAmI, WhoAmIRequest()).rights])

    def may_change(self) -> bool:
        """Whether the managers accept changes from this user. They refuse them from viewers."""
        from swarm.identity.authorization import Action, allowed

        return allowed(self.peer(), Action.CHANGE)

    def manager_hosts(self) -> list[str]:
        """The names or addresses by which this client reaches managers over the network."""
        from orchestrator.client import ssh

        hosts = [
            split_address(each.address)[0] if each.tls else ssh.parse(each.name).hostname()
            for each in self._endpoints.control
            if each.tls or each.name.startswith("ssh://")
        ]
        return [host for host in hosts if host]

    def manager_lock(self) -> Caller[ManagerLockStub]:
        """A caller for the manager of one host, which may be locked. Raises FailedPrecondition if there are several."""
        from swarm.v1.control_pb2_grpc import ManagerLockStub

        if len(managers := self._managers()) > 1:
            names = ", ".join(manager.name for manager in managers)
            raise FailedPrecondition(f"there are several managers; choose one with --node: {names}")
        return self.managers(ManagerLockStub, at_most_once=True)

    def local(self) -> Caller[LocalNodeStub]:
        """A caller for the node daemon of one host. Raises FailedPrecondition if there are several."""
        from swarm.v1.node_pb2_grpc import LocalNodeStub

        if len(daemons := self._daemons()) > 1:
            names = ", ".join(daemon.name for daemon in daemons)
            raise FailedPrecondition(
                f"the lab {self._endpoints.lab!r} has several hosts; choose one with --node: {names}"
            )
        return self.daemon(LocalNodeStub, at_most_once=True)

    def images(self) -> Caller[ImagesStub]:
        """A caller for the images of this host, or of the first lab host that is up.

        For a remote client, the managers choose the
        host. Repeated calls return the same caller."""
        from swarm.v1.node_pb2_grpc import BuildHostStub, ImagesStub

        if self._images is None:
            if self._endpoints.remote:
                self._images = self.managers(cast(Any, BuildHostStub), at_most_once=True)
            else:
                self._images = self._caller(self._daemons(), ImagesStub, _DAEMON, at_most_once=True)
        return self._images

    def without_retries(self) -> Session:
        """A session whose calls try each endpoint at most once."""
        return Session(self._endpoints, failover_timeout=0.0, effects=self._effects)

    def with_request_id(self, request_id: str) -> Session:
        """A session whose writes all have this id. The managers apply equal requests with one id only once."""
        effects = replace(self._effects, new_id=lambda: request_id)
        return Session(self._endpoints, failover_timeout=self._policy.failover_timeout, effects=effects)

    @property
    def has_daemon(self) -> bool:
        """Whether the command runs on a host with a node daemon, or could not reach anything else."""
        return bool(self._endpoints.daemons) or not self._endpoints.control

    @property
    def is_local(self) -> bool:
        """Whether the node daemon that the command calls runs on this machine."""
        return any(not daemon.name.startswith("ssh://") for daemon in self._endpoints.daemons)

    @property
    def is_remote(self) -> bool:
        """Whether the command reaches managers through their network port, and not through the sockets of a host."""
        return self._endpoints.remote

    @property
    def is_this_host(self) -> bool:
        """Whether the command is meant for this host's own swarmd, even if that is down."""
        endpoints = self._endpoints
        return not endpoints.lab and all(one.name == THIS_HOST for one in (*endpoints.control, *endpoints.daemons))

    @property
    def has_managers(self) -> bool:
        return bool(self._endpoints.control)

    def daemon[StubT](self, make_stub: Callable[[Any], StubT], *, at_most_once: bool = False) -> Caller[StubT]:
        """A caller for a service of this host's node daemon, or of the first host of the lab. See `Policy.at_most_once`."""
        return self._caller(self._daemons()[:1], make_stub, _DAEMON, at_most_once=at_most_once)

    def managers[StubT](self, make_stub: Callable[[Any], StubT], *, at_most_once: bool = False) -> Caller[StubT]:
        """A caller for a service of the managers.

        Raises FailedPrecondition if this host is not a manager or not in a swarm, and
        Unavailable if its manager is down."""
        return self._caller(self._managers(), make_stub, _MANAGER, at_most_once=at_most_once)

    def async_managers(self) -> AsyncCaller:
        """A caller of the managers for the running event loop. Close it after use. Raises the errors of `managers`."""
        from orchestrator.client.aio import AsyncCaller

        managers = self._managers()
        return AsyncCaller(lambda: managers, self._policy, self._effects)

    def states(self) -> list[LocalState]:
        """Returns the `LocalState` of each daemon that responds."""
        from swarm.v1.node_pb2 import GetStateRequest
        from swarm.v1.node_pb2_grpc import LocalNodeStub

        found = []
        for daemon in self._endpoints.daemons:
            caller = self._caller((daemon,), LocalNodeStub, _DAEMON)
            with suppress(Unavailable):
                found.append(caller.call(lambda node: node.GetState, GetStateRequest(), timeout=3.0))
        return found

    def close(self) -> None:
        for caller in self._callers:
            caller.close()

    def _caller[StubT](
        self,
        endpoints: tuple[Endpoint, ...],
        make_stub: Callable[[Any], StubT],
        server: str,
        *,
        at_most_once: bool = False,
        **options: Any,
    ) -> Caller[StubT]:
        policy = replace(self._policy, server=server, at_most_once=at_most_once)
        caller = Caller(endpoints, make_stub, policy, effects=self._effects, on_retry=self._on_retry, **options)
        self._callers.append(caller)
        return caller

    def _managers(self) -> tuple[Endpoint, ...]:
        if not self._endpoints.control:
            raise self._no_manager()
        return self._endpoints.control

    def _daemons(self) -> tuple[Endpoint, ...]:
        if self._endpoints.daemons:
            return self._endpoints.daemons
        if self._endpoints.remote:
            raise FailedPrecondition(
                "this command works with the node daemon of a host, which has no network port for users; "
                "run it on that host"
            )
        if self._endpoints.lab:
            raise self._no_lab_host()
        raise FailedPrecondition(
            f"swarmd does not run on this host; start it, or try a lab with `{labs.command('up')}`"
        )

    def _no_lab_host(self) -> SwarmError:
        """The error if neither a manager nor a daemon of the lab responds."""
        lab, host = self._endpoints.lab, self._endpoints.host
        if host:
            return labs.not_running(lab, host)
        return Unavailable(f"no host of the lab {lab!r} is running; {_restart_hint(lab)}")

    def _no_manager(self) -> SwarmError:
        if self._endpoints.lab and not self._endpoints.daemons:
            return self._no_lab_host()
        states = self.states()
        if not states:
            if self._endpoints.daemons:
                return Unavailable("swarmd of this host does not answer, and no manager runs here; is swarmd running?")
            return FailedPrecondition(
                "there is no swarm on this host: swarmd does not run here. Start it, choose a swarm with --host or "
                "`swarmctl context use`, accept an invitation with `swarmctl user login`, "
                f"set up servers with `swarmctl swarm init --ssh`, or try a lab with `{labs.command('up')}`"
            )
        if self._endpoints.lab and not self._endpoints.host and any(one.state == "active" for one in states):
            # The user did not choose a host, so describe the whole lab instead of one host.
            starting = any(one.control_socket for one in states)
            advice = " yet; try again in a moment" if starting else f"; {_restart_hint(self._endpoints.lab)}"
            return Unavailable(f"no manager of the lab {self._endpoints.lab!r} is running{advice}")
        return _membership(next((one for one in states if one.state != "inactive"), states[0]))


def _restart_hint(lab: str) -> str:
    return f"`{labs.up_command(lab)}` restarts the stopped hosts"


def _membership(state: LocalState) -> SwarmError:
    """Explains why commands cannot be sent to the host with this state."""
    managers = ", ".join(state.managers) or "none known"
    if state.state == "inactive":
        return FailedPrecondition(
            "this host is not part of a swarm; create one with `swarmctl swarm init` or join one with `swarmctl swarm join`"
        )
    if state.state != "active":
        message = f": {state.message}" if state.message else ""
        return Unavailable(f"this host's membership is {state.state}{message}; managers: {managers}")
    if not state.control_socket:
        return FailedPrecondition(f"this host is a worker; run this command on a manager ({managers})")
    others = ", ".join(manager for manager in state.managers if split_address(manager)[0] != state.address)
    advice = f"other managers: {others}" if others else "if it is starting, try again"
    return Unavailable(f"the manager of this host is not running; {advice}")

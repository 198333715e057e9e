"""Connects a command to the managers or to a node daemon. If there is none, the error explains why."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

from swarm.errors import FailedPrecondition, SwarmError, Unavailable

from orchestrator.client import labs
from orchestrator.client.caller import PATIENCE, Caller, Shell, StubT
from orchestrator.client.target import Endpoint, Places

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub, ManagerLockStub
    from swarm.v1.inside_pb2_grpc import InsideStub
    from swarm.v1.node_pb2 import LocalState
    from swarm.v1.node_pb2_grpc import ImagesStub, LocalNodeStub
    from swarm.v1.overview_pb2_grpc import OverviewStub
    from swarm.v1.system_pb2_grpc import SystemStub


def feature_level(managers: ControlStub, timeout: float) -> int:
    """The feature level up to which all managers of the swarm know the fields of requests."""
    from swarm.v1.control_pb2 import GetClusterRequest

    return managers.GetCluster(GetClusterRequest(), timeout=timeout).cluster.feature_level


class Session:
    """Opens the connections of one command when they are needed. Call `close` at the end."""

    def __init__(self, places: Places, *, patience: float = PATIENCE, shell: Shell | None = None) -> None:
        self._places = places
        self._patience = patience
        self._shell = shell
        self._callers: list[Caller[Any]] = []

    def control(self, *, stale: bool = False) -> Caller[ControlStub]:
        """Returns the caller for the managers. With `stale`, any manager may answer reads from its replica. Raises
        FailedPrecondition if this host is not a manager, or not in a swarm."""
        from swarm.v1.control_pb2_grpc import ControlStub

        if not self._places.control:
            raise self._no_manager()
        how = self._how("manager")
        return self._made(
            Caller[ControlStub](self._places.control, ControlStub, stale=stale, level=feature_level, **how)
        )

    def overview(self) -> Caller[OverviewStub]:
        """The managers, for events and for what is not well. Raises as `control`."""
        from swarm.v1.overview_pb2_grpc import OverviewStub

        return self.managers(OverviewStub)

    def inside(self) -> Caller[InsideStub]:
        """Returns the caller for requests that managers pass on to running tasks. Raises the same errors as `control`."""
        from swarm.v1.inside_pb2_grpc import InsideStub

        return self.managers(InsideStub)

    def system(self) -> Caller[SystemStub]:
        """Returns the caller for requests that managers pass on to the nodes. Raises the same errors as `control`."""
        from swarm.v1.system_pb2_grpc import SystemStub

        return self.managers(SystemStub)

    def may_change(self) -> bool:
        """Whether the managers accept changes from this user. They refuse them from viewers."""
        from swarm.identity.authorization import Action, allowed
        from swarm.identity.peers import TlsFiles, peer_from_certificate

        directories = {manager.tls for manager in self._places.control if manager.tls is not None}
        return all(
            allowed(peer_from_certificate(TlsFiles(directory).certificate.read_bytes()), Action.CHANGE)
            for directory in directories
        )

    def manager_lock(self) -> Caller[ManagerLockStub]:
        """Returns the caller for the manager of one host, which may be locked. Raises the same errors as `control`, and
        an error if the command does not name one host."""
        from swarm.v1.control_pb2_grpc import ManagerLockStub

        managers = self._places.control
        if not managers:
            raise self._no_manager()
        if len(managers) > 1:
            names = ", ".join(manager.name for manager in managers)
            raise FailedPrecondition(f"several managers could be meant; say which with --node: {names}")
        return self._made(Caller[ManagerLockStub](managers, ManagerLockStub, **self._how("manager", final=True)))

    def local(self) -> Caller[LocalNodeStub]:
        """Returns the caller for the node daemon of one host. Raises an error if the command does not name one host."""
        from swarm.v1.node_pb2_grpc import LocalNodeStub

        daemons = self._daemons()
        if len(daemons) > 1:
            names = ", ".join(daemon.name for daemon in daemons)
            raise FailedPrecondition(f"the lab {self._places.lab!r} has several hosts; say which with --node: {names}")
        return self._made(Caller[LocalNodeStub](daemons, LocalNodeStub, **self._how("node daemon", final=True)))

    def images(self) -> Caller[ImagesStub]:
        """Returns the caller for the images of this host, or of the first lab host that answers. From outside the swarm, the
        managers choose the host."""
        from swarm.v1.node_pb2_grpc import BuildHostStub, ImagesStub

        if self._places.remote:
            how = self._how("manager", final=True)
            return self._made(Caller[ImagesStub](self._places.control, cast(Any, BuildHostStub), **how))
        return self._made(Caller[ImagesStub](self._daemons(), ImagesStub, **self._how("node daemon", final=True)))

    def at_once(self) -> Session:
        """A session whose callers do not repeat anything, and so have nothing to tell meanwhile."""
        return Session(self._places, patience=0.0, shell=self._shell)

    @property
    def has_daemon(self) -> bool:
        """Whether the command runs on a host with a node daemon, or could not reach anything else."""
        return bool(self._places.daemons) or not self._places.control

    @property
    def has_managers(self) -> bool:
        return bool(self._places.control)

    def daemon(self, make_stub: Callable[[Any], StubT], *, final: bool = False) -> Caller[StubT]:
        """Returns the caller for a service of this host's node daemon, or of the first host of the lab."""
        return self._made(Caller(self._daemons()[:1], make_stub, **self._how("node daemon", final)))

    def managers(self, make_stub: Callable[[Any], StubT], *, final: bool = False) -> Caller[StubT]:
        """Returns the caller for another service of the managers. Raises the same errors as `control`."""
        if not self._places.control:
            raise self._no_manager()
        return self._made(Caller(self._places.control, make_stub, **self._how("manager", final)))

    def states(self) -> list[LocalState]:
        """Returns the `LocalState` of each daemon that answers."""
        from swarm.v1.node_pb2 import GetStateRequest
        from swarm.v1.node_pb2_grpc import LocalNodeStub

        found = []
        for daemon in self._places.daemons:
            caller = self._made(Caller[LocalNodeStub]((daemon,), LocalNodeStub, **self._how("node daemon")))
            with suppress(Unavailable):
                found.append(caller.call(lambda node: node.GetState, GetStateRequest(), timeout=3.0))
        return found

    def close(self) -> None:
        for caller in self._callers:
            caller.close()

    def _how(self, what: str, final: bool = False) -> dict[str, Any]:
        how: dict[str, Any] = {"what": what, "final": final, "patience": self._patience, "shell": self._shell}
        if self._places.lab:
            how["hint"] = f"`{labs.up_command(self._places.lab)}` starts again what is dead of the lab"
        return how

    def _made(self, caller: Caller[StubT]) -> Caller[StubT]:
        self._callers.append(caller)
        return caller

    def _daemons(self) -> tuple[Endpoint, ...]:
        if self._places.daemons:
            return self._places.daemons
        if self._places.remote:
            raise FailedPrecondition(
                "this command works with the node daemon of a host, which has no network port for people; "
                "run it on that host"
            )
        if self._places.lab:
            raise self._no_lab_host()
        raise FailedPrecondition("swarmd does not run on this host; start it, or try a lab with `swarmctl lab up`")

    def _no_lab_host(self) -> SwarmError:
        """The error if neither a manager nor a daemon of the lab answers."""
        lab, host = self._places.lab, self._places.host
        if host:
            return labs.not_running(lab, host)
        return Unavailable(f"no host of the lab {lab!r} is running; `{labs.up_command(lab)}` starts what is dead")

    def _no_manager(self) -> SwarmError:
        if self._places.lab and not self._places.daemons:
            return self._no_lab_host()
        states = self.states()
        if not states:
            if self._places.daemons:
                return Unavailable("swarmd of this host does not answer, and no manager runs here; is swarmd running?")
            return FailedPrecondition(
                "there is no swarm on this host: swarmd does not run here. Start it, name a manager with --host, "
                "or try a lab with `swarmctl lab up`"
            )
        if self._places.lab and not self._places.host and any(one.state == "active" for one in states):
            # The user did not choose a host, so describe the whole lab instead of one host.
            starting = any(one.control_socket for one in states)
            return Unavailable(
                f"no manager of the lab {self._places.lab!r} is running"
                + (
                    " yet; repeat in a moment"
                    if starting
                    else f"; `{labs.up_command(self._places.lab)}` starts what is dead"
                )
            )
        return _membership(next((one for one in states if one.state != "inactive"), states[0]))


def _membership(state: LocalState) -> SwarmError:
    """Explains why commands cannot be sent to the host with this state."""
    managers = ", ".join(state.managers) or "none known"
    if state.state == "inactive":
        return FailedPrecondition(
            "this host is not part of a swarm; found one with `swarmctl swarm init` or join one with `swarmctl swarm join`"
        )
    if state.state != "active":
        message = f": {state.message}" if state.message else ""
        return Unavailable(f"this host's membership is {state.state}{message}; managers: {managers}")
    if not state.control_socket:
        return FailedPrecondition(f"this host is a worker; run this command on a manager ({managers})")
    return Unavailable(f"the manager of this host is not running yet, or no more; other managers: {managers}")

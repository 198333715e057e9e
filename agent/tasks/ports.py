"""Decides whether a new task listens on the ports that it should. Pure.

The managers say which ports a task must open: those to which its service's HTTP routes forward, or those of the task that it
replaces. In the second case, a new version may use different ports on purpose. So the task also passes once it has had at
least as many ports open for SETTLED_AFTER seconds. When its start timeout is over, one open port is enough.

When a service is first deployed, its task gets traffic even while a published port is closed, because that port may be closed
on purpose, and other services may need the open ones. Only the completion of the deployment waits for the published ports.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from swarm.network.listeners import accepts, is_loopback, where_listening
from swarm.rules.routing import route_ports
from swarm.specs.containers.health import start_timeout
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types

from agent.tasks.closed_ports import MAX_LISTENERS, ExpectedPorts, may_serve_ports_without_socket

SETTLED_AFTER = 10.0  # seconds without a change, after which a program has probably opened all its ports


def open_ports(listeners: Iterable[types.Listener]) -> list[int]:
    """The listening ports that other containers can connect to."""
    return sorted({each.port for each in listeners if not is_loopback(each)})[:MAX_LISTENERS]


def _should_check_ports(task: types.Task, spec: types.ServiceSpec) -> bool:
    """Whether the node should wait for the task to open its ports.

    False if the task belongs to a job, has no network, has its start timeout turned off, or may serve a port through firewall
    rules without a listening socket."""
    return not (is_job(spec) or may_serve_ports_without_socket(spec)) and bool(start_timeout(spec) and task.attachments)


@dataclass(frozen=True)
class ClosedPort:
    """A port that a task has not opened. `elsewhere` says where the task listens instead, if anywhere."""

    port: int
    elsewhere: str

    def describe_problem(self) -> str:
        return f"port {self.port} is closed{self.elsewhere}"

    def describe_wait(self) -> str:
        return f"waiting for port {self.port} to open{self.elsewhere}"


@dataclass(frozen=True)
class AwaitedPorts:
    """The ports that a new task must open. The object is false if the task need not open any."""

    ports: frozenset[int] = frozenset()
    is_routed: bool = False  # they are the ports of the service's routes
    has_deadline: bool = False  # the task fails if they are closed at its start timeout
    earlier: frozenset[int] = frozenset()  # of the routes of the task's revision, which may be older than the service's
    address: str = ""  # to which proxies connect

    @classmethod
    def of(cls, task: types.Task, spec: types.ServiceSpec, expected: ExpectedPorts) -> AwaitedPorts:
        """The ports that the task must open before it is ready: those of its routes, or else those of the task it replaces."""
        if not _should_check_ports(task, spec):
            return cls()
        has_deadline = task.expected.has_deadline
        if expected.routed and task.expected.awaits_routes:
            return cls(expected.routed, True, has_deadline, frozenset(route_ports(spec)), expected.address)
        return cls(frozenset(task.expected.ports), False, has_deadline)

    @classmethod
    def for_first_deployment(cls, task: types.Task, spec: types.ServiceSpec, expected: ExpectedPorts) -> AwaitedPorts:
        """The routed and published ports for which a service's first deployment waits. Empty in later deployments."""
        return (
            cls(expected.routed | expected.published)
            if task.expected.is_first and _should_check_ports(task, spec)
            else cls()
        )

    def __bool__(self) -> bool:
        return bool(self.ports)

    def _closed_ports(self, ports: Iterable[int], listeners: Sequence[types.Listener]) -> list[int]:
        return sorted(port for port in ports if not accepts(listeners, port, self.address))

    def find_closed_port(self, listeners: Sequence[types.Listener]) -> ClosedPort | None:
        """The lowest awaited port that is closed. None if all are open.

        Also None if all ports in `earlier` are open. The routes used those ports in the task's own version of the service spec,
        and may have changed since."""
        closed = self._closed_ports(self.ports, listeners)
        if not closed or (self.earlier and not self._closed_ports(self.earlier, listeners)):
            return None
        return ClosedPort(closed[0], f" (it listens {where_listening(listeners)})" if listeners else "")

    def may_run_despite_closed_port(
        self, listeners: Sequence[types.Listener], unchanged_for: float, *, is_late: bool
    ) -> bool:
        """Whether the task may be reported as running although an awaited port is closed.

        `unchanged_for` is the seconds since its listeners last changed. `is_late` says that its start timeout is
        over."""
        has_settled = bool(listeners) and unchanged_for >= SETTLED_AFTER
        if self.is_routed:  # proxies send nothing to a closed port, and `status` reports it
            return not self.has_deadline and (has_settled or is_late)
        is_hidden = not {each.port for each in listeners}.isdisjoint(self._closed_ports(self.ports, listeners))
        others = 0 if is_hidden else len(open_ports(listeners))
        return (others > 0 or not self.has_deadline) if is_late else (has_settled and others >= len(self.ports))

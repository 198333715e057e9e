"""Calls for the standalone containers of one host.

By default that is the host where the command runs, and its `swarmd` serves the calls. `--node` names any other node of
the swarm; the managers then forward the calls to it.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, cast

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError
from swarm.basics.names import NODE_METADATA_KEY, STACK_LABEL
lazy import grpc
lazy from swarm.v1.container_calls_pb2_grpc import ContainersStub
lazy from swarm.v1.containers_pb2 import ContainerRequest, LocalContainer
lazy from swarm.v1.containers_pb2_grpc import NodeContainersStub
lazy from swarm.v1.control_pb2 import Filter, GetRequest, ListRequest
lazy from swarm.v1.inside_pb2 import Opening
lazy from swarm.v1.inside_pb2_grpc import InsideStub, NodeInsideStub
lazy from swarm.v1.node_pb2_grpc import BuildHostStub, ImagesStub, NodeAgentStub

lazy from orchestrator.client.caller import Caller
lazy from orchestrator.client.session import Session
lazy from orchestrator.docker.containers import is_up

CALL_TIMEOUT = 120.0  # seconds for a response
SHORT_ID = 12  # characters; so many do not match the name of a service by chance


class ContainerHost:
    """The services of one host. `node` is empty for the host where the command runs."""

    def __init__(self, session: Session, node: str = "") -> None:
        self.session = session
        self.node = node

    @property
    def _is_here(self) -> bool:
        return not self.node and (self.session.has_daemon or not self.session.is_remote)

    @cached_property
    def containers(self) -> Caller[NodeContainersStub]:
        if self._is_here:
            return self.session.daemon(NodeContainersStub, at_most_once=True)
        return cast("Caller[NodeContainersStub]", self._relayed(at_most_once=True))

    @cached_property
    def inside(self) -> Caller[InsideStub]:
        if self._is_here:
            return cast("Caller[InsideStub]", self.session.daemon(NodeInsideStub))
        return cast("Caller[InsideStub]", self.session.managers(self._to_node(_Inside)))

    @cached_property
    def images(self) -> Caller[ImagesStub]:
        if self._is_here:
            return self.session.daemon(ImagesStub, at_most_once=True)
        return cast("Caller[ImagesStub]", self.session.managers(self._to_node(BuildHostStub), at_most_once=True))

    @cached_property
    def logs(self) -> tuple[Caller[Any], Callable[[Any], Any]]:
        """The caller, and the method for the logs. They resume after a lost connection."""
        if self._is_here:
            return self.session.daemon(NodeAgentStub), lambda stub: stub.TaskLogs
        return self._relayed(at_most_once=False), lambda stub: stub.Logs

    def _relayed(self, *, at_most_once: bool) -> Caller[Any]:
        return self.session.managers(self._to_node(ContainersStub), at_most_once=at_most_once)

    def _to_node(self, make_stub: Callable[[Any], Any]) -> Callable[[grpc.Channel], Any]:
        return lambda channel: make_stub(_ToNode(channel, self.node) if self.node else channel)

    def find(self, reference: str) -> LocalContainer:
        """The container with this name or id. Raises NotFound, InvalidArgument if the beginning of an id means several."""
        return self.containers.call(lambda stub: stub.Get, ContainerRequest(reference=reference))


def container_named(session: Session, node: str, reference: str) -> tuple[ContainerHost, LocalContainer] | None:
    """The container that `reference` means, for commands that also take tasks. None if it can only be a task.

    The name of a service or stack takes precedence over the beginning of a container's id.
    Raises SwarmError if `node` is given and does not have it, or if there is no manager to look for a task."""
    host = ContainerHost(session, node)
    if node:
        return host, host.find(reference)
    if not session.has_daemon:
        return None
    try:
        container = host.find(reference)
    except SwarmError as error:
        if isinstance(error, NotFound) and not session.has_managers:
            raise
        return None
    is_prefix = container.name != reference.removeprefix("/") and len(reference) < SHORT_ID
    with suppress(SwarmError):  # containers work without managers
        if is_prefix and session.has_managers and (_is_service(session, reference) or is_stack(session, reference)):
            return None
    return host, container


def _is_service(session: Session, name: str) -> bool:
    """Whether a service has exactly this name. Raises SwarmError if no manager responds."""
    try:
        found = session.control(stale=True).call(lambda stub: stub.GetService, GetRequest(reference=name))
    except NotFound, InvalidArgument:  # no id begins with the name, or several do
        return False
    return found.summary.service.spec.name == name


def is_stack(session: Session, name: str) -> bool:
    """Whether a stack has this name, and no service does. Raises SwarmError if no manager responds."""
    request = ListRequest(filters=[Filter(key="label", value=f"{STACK_LABEL}={name}")], page_size=1, stale=True)
    found = session.control().call(lambda stub: stub.ListServices, request)
    return bool(found.services) and not _is_service(session, name)


def nothing_named(name: str) -> NotFound:
    """The error of the commands that take all of these kinds."""
    return NotFound(
        f'there is no container, service, task or stack "{name}"; `swarmctl service ls` lists the services, '
        "`swarmctl stack ls` the stacks, and `swarmctl ps --all-nodes` the standalone containers"
    )


def check_running(container: LocalContainer) -> None:
    """Raises FailedPrecondition unless the container runs."""
    if not is_up(container):
        raise FailedPrecondition(
            f"container {container.name} does not run; `swarmctl start {container.name}` starts it"
        )


class _Inside:
    """`Containers` under the names that sessions use."""

    def __init__(self, channel: grpc.Channel) -> None:
        stub = ContainersStub(channel)
        self.Connect, self.Look = stub.Open, stub.Look


class _ToNode:
    """A channel whose calls name the node that they are for."""

    def __init__(self, channel: grpc.Channel, node: str) -> None:
        self._channel = channel
        self._metadata = ((NODE_METADATA_KEY, node.encode()),)

    def __getattr__(self, kind: str) -> Any:
        def method(*arguments: Any, **options: Any) -> Any:
            return partial(getattr(self._channel, kind)(*arguments, **options), metadata=self._metadata)

        return method


def session_caller(client: Session, opening: Opening, node: str) -> Caller[InsideStub]:
    """The caller that can open the session. Replaces the name of a container by its id."""
    found = container_named(client, node, opening.reference)
    if found is None:
        if opening.exec.privileged:
            raise InvalidArgument("tasks get no further rights; `swarmctl debug` opens a shell that has them")
        return client.inside()
    host, container = found
    if not opening.HasField("copy"):
        check_running(container)
    opening.reference = container.id
    return host.inside

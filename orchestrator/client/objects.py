"""Reads and changes nodes, services and other objects, and streams logs. Several commands and the console share these calls.

A change that is given a `version` raises Conflict if the object has another one.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from copy import deepcopy
from typing import TYPE_CHECKING, Any, NamedTuple

from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.basics.names import CLONE_LABEL, STACK_LABEL
from swarm.basics.packing import packed, unpacked
from swarm.rules.log_lines import Line, LineReader
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import Route

from orchestrator.client.calls import listed, retry_conflicts

if TYPE_CHECKING:
    from swarm.v1 import node_pb2
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller

RESOLVE_TIMEOUT = 30.0  # seconds for a call in which a manager may ask a registry
SELF = "self"
AVAILABILITIES = {
    "active": types.AVAILABILITY_ACTIVE,
    "pause": types.AVAILABILITY_PAUSE,
    "drain": types.AVAILABILITY_DRAIN,
}


def get_node(managers: Caller[ControlStub], reference: str) -> types.Node:
    return managers.call(lambda stub: stub.GetNode, control.GetRequest(reference=reference)).node


def get_service(managers: Caller[ControlStub], reference: str) -> types.Service:
    return managers.call(lambda stub: stub.GetService, control.GetRequest(reference=reference)).summary.service


def list_nodes(managers: Caller[ControlStub]) -> list[types.Node]:
    return [node for page in listed(managers, lambda stub: stub.ListNodes) for node in page.nodes]


def list_services(managers: Caller[ControlStub], wanted: Iterable[control.Filter] = ()) -> list[types.Service]:
    pages = listed(managers, lambda stub: stub.ListServices, wanted)
    return [summary.service for page in pages for summary in page.services]


def other_routes(managers: Caller[ControlStub], spec: types.ServiceSpec) -> list[Route]:
    """The routes of the other services. Those of other stacks' clones do not count, because they yield their domains."""
    others = (each.spec for each in list_services(managers) if each.spec.name != spec.name and not each.removing)
    stack = spec.labels.get(STACK_LABEL)
    return [
        route
        for each in others
        if CLONE_LABEL not in each.labels or each.labels.get(STACK_LABEL) == stack
        for route in each.routes
    ]


def list_networks(managers: Caller[ControlStub], wanted: Iterable[control.Filter] = ()) -> list[types.Network]:
    return [network for page in listed(managers, lambda stub: stub.ListNetworks, wanted) for network in page.networks]


def list_objects(managers: Caller[ControlStub], kind: str, wanted: Iterable[control.Filter] = ()) -> list[Any]:
    pages = listed(managers, lambda stub: stub.ListObjects, wanted, kind=kind)
    return [unpacked(one) for page in pages for one in page.objects]


def get_object(managers: Caller[ControlStub], kind: str, reference: str) -> Any:
    request = control.GetRequest(kind=kind, reference=reference)
    return unpacked(managers.call(lambda stub: stub.GetObject, request).object)


def change_object(
    managers: Caller[ControlStub], kind: str, reference: str, change: Callable[[Any], None], *, version: int = 0
) -> Any:
    """Reads an object, calls `change` on its spec, and writes it. Returns the new object."""

    def attempt() -> Any:
        read = get_object(managers, kind, reference)
        change(read.spec)
        request = control.UpdateObjectRequest(
            kind=kind, reference=read.id, spec=packed(read.spec), version=version or read.meta.version
        )
        return unpacked(managers.call(lambda stub: stub.UpdateObject, request).object)

    return retry_conflicts(attempt)


def network_names(managers: Caller[ControlStub]) -> dict[str, str]:
    """The networks' names by their ids."""
    return {network.id: network.spec.name for network in list_networks(managers)}


def networks_by_id(managers: Caller[ControlStub]) -> dict[str, types.Network]:
    return {network.id: network for network in list_networks(managers)}


def self_id(managers: Caller[ControlStub]) -> str:
    """The node that serves our requests."""
    return managers.call(lambda stub: stub.GetInfo, control.GetInfoRequest()).node_id


def resolve_self(managers: Caller[ControlStub], reference: str) -> str:
    return self_id(managers) if reference == SELF else reference


def change_node(managers: Caller[ControlStub], reference: str, change: Callable[[types.NodeSpec], None]) -> types.Node:
    """Reads a node, changes its spec and writes it with the version read."""
    reference = resolve_self(managers, reference)

    def attempt() -> types.Node:
        read = get_node(managers, reference)
        request = control.UpdateNodeRequest(reference=read.id, spec=read.spec, version=read.meta.version)
        change(request.spec)
        return managers.call(lambda stub: stub.UpdateNode, request).node

    return retry_conflicts(attempt)


class Changed(NamedTuple):
    """A change of a service, or the result of a dry run."""

    before: types.Service
    response: control.UpdateServiceResponse


def change_service(
    managers: Caller[ControlStub],
    reference: str,
    change: Callable[[types.ServiceSpec], types.ServiceSpec],
    *,
    version: int = 0,
    no_resolve_image: bool = False,
    dry_run: bool = False,
    login: types.LoginSpec | None = None,
    canary_tasks: int = 0,
    canary_percent: int | None = None,
    take_routes: bool = False,
    keeps_data: bool = False,
    needs_registry: bool = False,
) -> Changed:
    """Reads a service, calls `change` on its spec, and writes it. Repeats this if another client wrote the service
    meanwhile. `login`: the service's new login for the image's registry; without it, the service keeps its logins."""

    def attempt() -> Changed:
        read = get_service(managers, reference)
        request = control.UpdateServiceRequest(
            reference=read.id,
            spec=change(spec_to_change(managers, read, canary=bool(canary_tasks))),
            version=version or read.meta.version,
            no_resolve_image=no_resolve_image,
            dry_run=dry_run,
            login=login,
            canary_tasks=canary_tasks,
            canary_percent=canary_percent,
            take_routes=take_routes,
            keeps_data=keeps_data,
            needs_registry=needs_registry,
        )
        return Changed(read, managers.call(lambda stub: stub.UpdateService, request, timeout=RESOLVE_TIMEOUT))

    return retry_conflicts(attempt)


def spec_to_change(managers: Caller[ControlStub], service: types.Service, *, canary: bool) -> types.ServiceSpec:
    """The service's spec. With `canary` it has the task spec of the service's canary, if there is one."""
    spec = deepcopy(service.spec)
    if canary and service.HasField("canary"):
        listed = managers.call(lambda stub: stub.ListRevisions, control.GetRequest(reference=service.id))
        for revision in listed.revisions:
            if revision.id == service.canary.revision_id:
                spec.task.CopyFrom(revision.spec.task)
    return spec


def roll_back(
    managers: Caller[ControlStub],
    reference: str,
    *,
    version: int = 0,
    revision: int = 0,
    dry_run: bool = False,
    if_failed: bool = False,
    keeps_data: bool = False,
) -> Changed:
    """Undoes the last change of a service, or returns it to `revision`. `if_failed`: only after the user's failed change."""
    read = get_service(managers, reference) if dry_run else types.Service()
    request = control.UpdateServiceRequest(
        reference=reference,
        version=version,
        rollback=True,
        skips_rolled_back=True,
        revision=revision,
        dry_run=dry_run,
        if_failed=if_failed,
        keeps_data=keeps_data,
    )
    return Changed(read, managers.call(lambda stub: stub.UpdateService, request))


def promote_canary(
    managers: Caller[ControlStub], reference: str, *, version: int = 0, dry_run: bool = False
) -> Changed:
    """Updates all tasks to the revision of the canary."""
    read = get_service(managers, reference)
    request = control.UpdateServiceRequest(reference=read.id, version=version, promote=True, dry_run=dry_run)
    return Changed(read, managers.call(lambda stub: stub.UpdateService, request))


def restart_service(managers: Caller[ControlStub], name: str, *, version: int = 0, dry_run: bool = False) -> Changed:
    """Replaces the tasks and keeps their image. A stopped service starts."""

    def forced(spec: types.ServiceSpec) -> types.ServiceSpec:
        spec.task.force_update += 1
        return spec

    service = get_service(managers, name)
    if service.HasField("canary"):
        raise FailedPrecondition(f'service "{name}" has a canary; promote it or roll it back first')
    if volume := service.restore_stop.volume:
        raise FailedPrecondition(f'service "{name}" waits for the restore of volume "{volume}"; finish that first')
    if stack := service.restore_stop.stack:
        raise FailedPrecondition(f'service "{name}" waits for the restore of stack "{stack}"; finish that first')
    changed = change_service(managers, service.id, forced, version=version, no_resolve_image=True, dry_run=dry_run)
    if changed.response.service.stopped and not dry_run:
        request = control.SetServiceStoppedRequest(reference=service.id)
        changed.response.service.CopyFrom(managers.call(lambda stub: stub.SetServiceStopped, request).service)
    return changed


def wait_until_gone(managers: Caller[ControlStub], service_id: str) -> None:
    """Returns when a service that is being removed has no tasks any more."""
    request = control.WatchServiceRequest(reference=service_id)
    with suppress(NotFound):
        for _ in managers.stream(lambda stub: stub.WatchService, lambda: request):
            pass  # the stream ends when the service is gone


def resumed_logs(
    caller: Caller[Any],
    request: control.ServiceLogsRequest | node_pb2.TaskLogsRequest,
    method: Callable[[Any], Any] = lambda stub: stub.ServiceLogs,
) -> Iterator[Line]:
    """The lines that the request asks for. After a lost connection, it continues after the last line. If lines were out of
    order then, it repeats them rather than lose any."""
    if request.grep:
        caller.check_level(request)
    request.in_runs = request.in_columns = True
    last, is_in_order, reader = 0, True, LineReader()

    def continued() -> control.ServiceLogsRequest | node_pb2.TaskLogsRequest:
        nonlocal last, is_in_order, reader
        if last and is_in_order:
            request.tail = -1
            request.since.FromNanoseconds(last + 1)
        last, is_in_order, reader = 0, True, LineReader()
        return request

    records: Iterator[control.LogRecord] = caller.stream(method, continued)
    for record in records:
        if record.HasField("out_of_order"):
            is_in_order = not record.out_of_order
            continue
        lines = reader.lines(record)
        last = max(last, lines[-1].at)
        yield from lines

"""Checks a whole stack before any part of it is created.

Each part is created in a temporary copy of the state. So the next part is checked as if the ones before were there.
"""

import hmac

from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.basics.ids import IdSource
from swarm.basics.names import STACK_LABEL
from swarm.basics.packing import packed
from swarm.specs.containers.files import keyed_digest
from swarm.specs.https.routes import take_labels
from swarm.specs.networking.ports import port_key
from swarm.specs.services import check_service_spec
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api import generic
from orchestrator.core.objects import networks, plain
from orchestrator.core.services import changes as services
from orchestrator.core.services.declarations.labels import check_boolean_labels
from orchestrator.core.services.quotas import check_quotas
from orchestrator.core.services.routes import check_route_secrets
from orchestrator.core.store import Change, Create, Remove, Snapshot, copy_of, kinds, merge_changes
from orchestrator.validation.files import MAX_CONFIG_BYTES
from orchestrator.validation.networks import check_network_spec


def check_stack(  # noqa: C901
    snapshot: Snapshot, request: control_pb2.CheckStackRequest, *, ids: IdSource
) -> control_pb2.CheckStackResponse:
    """All reasons why the stack cannot be deployed, and which files have new content."""
    response = control_pb2.CheckStackResponse()
    gone = [service_id for service_id in request.removed if service_id in snapshot.services]
    snapshot = snapshot.with_changes(Remove(kinds.SERVICE, service_id) for service_id in gone)

    for old in filter(None, map(snapshot.networks.get, request.removed)):
        try:
            networks.remove_network(_left_by(snapshot, old, {spec.name for spec in request.services}), old)
        except SwarmError as error:
            response.problems.append(str(error))
        snapshot = snapshot.with_changes([Remove(kinds.NETWORK, old.id)])

    before = snapshot
    accepted: list[Change] = []

    def attempt(part: control_pb2.CheckStackRequest.File | types_pb2.NetworkSpec | types_pb2.ServiceSpec) -> None:
        nonlocal snapshot
        try:
            changes = _changes(snapshot, part, ids, take_routes=request.take_routes)
            snapshot = snapshot.with_changes(changes)
            accepted.extend(changes)
        except SwarmError as error:
            response.problems.append(str(error))

    for file in request.files:
        kind = generic.file_kind(file.kind)
        stored = snapshot.table(kind).by_name(file.spec.name)
        if stored is None:
            attempt(file)
        elif not hmac.compare_digest(keyed_digest(request.key, stored.spec.data), file.digest):
            response.changed.append(f"{file.kind} {file.spec.name}")
    for network in request.networks:
        if not _is_deployed(snapshot, network):
            attempt(network)
        if snapshot.networks.by_name(network.name) is None:  # a stand-in, so that its services are not refused as well
            snapshot = snapshot.with_changes(
                [Create(types_pb2.Network(id=ids(), spec=types_pb2.NetworkSpec(name=network.name)))]
            )
    sent = {file.spec.name for file in request.files if file.kind == "secret"}
    for service in request.services:
        try:
            take_labels(service)
            stored = snapshot.services.by_name(service.name) or types_pb2.Service()
            check_route_secrets(snapshot, service, stored.spec, skipped=sent)  # only the client has their contents
        except SwarmError as error:
            response.problems.append(str(error))
        else:
            attempt(service)
    try:
        check_quotas(before, merge_changes(accepted))
    except FailedPrecondition as error:
        response.problems.extend(str(error).splitlines())
    return response


def _is_deployed(snapshot: Snapshot, network: types_pb2.NetworkSpec) -> bool:
    """Whether the network exists and belongs to the same stack.

    Another deployment of the stack may have created it since the caller made its plan."""
    stored, stack = snapshot.networks.by_name(network.name), network.labels.get(STACK_LABEL)
    return bool(stored and stack and stored.spec.labels.get(STACK_LABEL) == stack)


def _left_by(snapshot: Snapshot, network: types_pb2.Network, names: set[str]) -> Snapshot:
    """The state after the services with these names have left the network. Tasks on nodes that are down cannot leave."""
    down = {node.id for node in snapshot.nodes if node.status.state == types_pb2.NODE_STATE_DOWN}
    changes = [Remove(kinds.SERVICE, service.id) for service in snapshot.services if service.spec.name in names]
    changes += [
        Remove(kinds.TASK, task.id) for task in snapshot.tasks.on_network(network.id) if task.node_id not in down
    ]
    return snapshot.with_changes(changes)


def _changes(
    snapshot: Snapshot,
    part: control_pb2.CheckStackRequest.File | types_pb2.NetworkSpec | types_pb2.ServiceSpec,
    ids: IdSource,
    *,
    take_routes: bool,
) -> list[Change]:
    if isinstance(part, control_pb2.CheckStackRequest.File):
        spec = types_pb2.FileSpec()
        spec.CopyFrom(part.spec)
        spec.data = b"x" * min(part.size, MAX_CONFIG_BYTES + 1)  # only its size is checked
        return plain.create_object(snapshot, generic.file_kind(part.kind), packed(spec), ids=ids)
    if isinstance(part, types_pb2.NetworkSpec):
        check_network_spec(part)
        return networks.create_network(snapshot, part, ids=ids)
    check_service_spec(part)
    current = snapshot.services.by_name(part.name)
    check_boolean_labels(part, (current or types_pb2.Service()).spec)
    if current is None or current.removing:
        return services.create_service(snapshot, part, ids=ids, take_routes=take_routes, in_release=True).changes
    # The allocator will release the ports that the spec no longer has. Only those that it chose need to stay in the list.
    current = copy_of(current)
    named = {port_key(port) for port in current.spec.ports}
    kept = [port for port in current.published_ports if port_key(port) not in named]
    del current.published_ports[:]
    current.published_ports.extend(kept)
    return services.update_service(
        snapshot, current, part, current.meta.version, ids=ids, take_routes=take_routes, in_release=True
    ).changes

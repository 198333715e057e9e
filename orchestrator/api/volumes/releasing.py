"""`volume promote --empty` for data that each node has by itself: directories, and the volumes of replicas on several nodes.

It releases single slots in their record. The scheduler then places them like new ones, and the old files stay on their node.
"""

from collections.abc import Sequence
from posixpath import normpath

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.names import some_of
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api.volumes.checks import check_ready
from orchestrator.core.queries.lookup import find_node, find_service
from orchestrator.core.store import Change, Remove, Snapshot, Update, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.dependents import describe_dependents_at_risk
from orchestrator.core.volumes.directories import directories_pinning_service
from orchestrator.core.volumes.primary_nodes import command_to_allow_node
from orchestrator.core.volumes.slot_data import entry_to_start_empty, with_slot_data
from orchestrator.core.volumes.stranded import SlotDataLocation, lost_or_stranded_locations, slot_locations_of_volume


def places_named(snapshot: Snapshot, reference: str) -> list[SlotDataLocation]:
    """The places that `SERVICE[.SLOT]:PATH` or `SERVICE[.SLOT]:VOLUME` names. Raises NotFound."""
    owner, _, name = reference.partition(":")
    prefix, _, number = owner.rpartition(".")
    has_slot = bool(prefix) and number.isdecimal() and len(number) < 20 and snapshot.services.by_name(owner) is None
    service = find_service(snapshot, prefix if has_slot else owner)
    directories = [SlotDataLocation(*each) for each in directories_pinning_service(snapshot, service)]
    if name.startswith("/"):
        found = [each for each in directories if each.data.name == normpath(name)]
    else:
        found = [each for each in slot_locations_of_volume(snapshot, name) if each.service.id == service.id]
    if not (found := [each for each in found if not has_slot or each.data.slot == int(number)]):
        known = some_of(sorted({each.data.name for each in directories}))
        hint = f"its directories that do are: {known}" if known else "`swarmctl status` says what a task waits for"
        raise NotFound(f'{name[:200]!r} binds no task of "{owner}" to a node; {hint}')
    return found


def release(
    snapshot: Snapshot, request: control_pb2.PromoteVolumeRequest, places: Sequence[SlotDataLocation]
) -> list[Change]:
    """Lets the stranded slots among `places` start without that data. Raises NotFound, FailedPrecondition, InvalidArgument."""
    if not request.empty or request.own:
        empty = swarmctl("volume promote --empty {}", request.reference)
        others = describe_dependents_at_risk(snapshot, (each.service for each in places))
        raise InvalidArgument(
            f"{request.reference} has no copies; {others}{'To' if others else 'to'} start without it: {empty}"
        )
    if not (chosen := lost_or_stranded_locations(snapshot, places)):
        nodes = some_of(sorted({snapshot.nodes.name_of(each.data.node_id) for each in places}))
        reason = f", because its tasks can run on {nodes}" if nodes else ""
        raise FailedPrecondition(f"no task waits for {request.reference}{reason}")
    node = find_node(snapshot, request.node) if request.node else None
    changes: list[Change] = []
    for service in {each.service.id: each.service for each in chosen}.values():
        if node is not None:
            _check_may_run(service, node)
        entries = [
            entry_to_start_empty(each.data, node.id if node else "") for each in chosen if each.service.id == service.id
        ]
        changes.append(Update(with_slot_data(snapshot, service, entries)))
    volumes = (snapshot.volumes.in_slot(each.data.name, each.service.spec.name, each.data.slot) for each in chosen)
    moving = {volume.id for volume in volumes if volume is not None and volume.HasField("namesake")}
    return [*changes, *(Remove(kinds.VOLUME, id_) for id_ in sorted(moving))]


def _check_may_run(service: types_pb2.Service, node: types_pb2.Node) -> None:
    check_ready(node)
    if allow := command_to_allow_node(service, node):
        raise FailedPrecondition(
            f'constraints keep the tasks of service "{service.spec.name}" off "{node_name(node)}"; first: {allow}'
        )

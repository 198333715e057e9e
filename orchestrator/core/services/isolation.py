"""Keeps clones isolated, whichever command changes them. A *clone* is a stack that began with the data of its *original*."""

from collections.abc import Collection, Iterator
from copy import deepcopy
from typing import Any

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import STACK_LABEL
from swarm.specs.https.guards import prefix_of
from swarm.specs.https.routes import without_routes
from swarm.v1.stacks_pb2 import Stack
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.queries.clones import find_owning_clone, stored_stack_or_empty
from orchestrator.core.store import Change, Kind, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.changes import key_of_change
from orchestrator.stacks.isolation import Confinement, leaves_node

_CHECKED: Collection[Kind[Any]] = (kinds.SERVICE, kinds.NETWORK, kinds.VOLUME, kinds.SECRET, kinds.CONFIG)


def remove_domains_from_clones(snapshot: Snapshot, spec: ServiceSpec) -> list[Change]:
    """Removes the routes for the domains of `spec` from all clones of its stack. Commit the changes together with `spec`."""
    domains, changes = {route.domain for route in spec.routes}, list[Change]()
    clones = (each for each in snapshot.table(kinds.STACK) if each.HasField("copy"))
    if not domains or not any(each.copy.source == spec.labels.get(STACK_LABEL) for each in clones):
        return []
    for service in snapshot.services.routed():
        clone = find_owning_clone(snapshot, service.spec.name)
        if clone is None or clone.copy.source != spec.labels.get(STACK_LABEL):
            continue
        if lost := [
            each for each in service.spec.routes if {each.domain, f"*.{each.domain.partition('.')[2]}"} & domains
        ]:
            changed = copy_of(service)
            changed.spec.CopyFrom(without_routes(service.spec, set(map(prefix_of, lost))))
            changes.append(Update(changed))
    return changes


def save_removed_routes_in_clones(snapshot: Snapshot, spec: ServiceSpec) -> list[Change]:
    """Saves a service's routes in each clone of its stack. Call this with the old spec when the service loses all its routes.

    The clones still have the service's data, so their routes must keep its `basic-auth`, `allow` and `login`."""
    changes = list[Change]()
    for stack in snapshot.table(kinds.STACK):
        if stack.copy.source == spec.labels.get(STACK_LABEL) and stack.copy.source and not stack.copy.rehearsal_id:
            changed = copy_of(stack)
            del changed.copy.unrouted[:]
            changed.copy.unrouted.extend(each for each in stack.copy.unrouted if each.name != spec.name)
            changed.copy.unrouted.add(name=spec.name, routes=spec.routes, image_ports=spec.image_ports)
            changes.append(Update(changed))
    return changes


def check_clone_isolation(before: Snapshot, changes: Collection[Change]) -> None:
    """Raises FailedPrecondition if the changes would break the isolation of a cloned stack."""
    if not any(stack.HasField("copy") for stack in before.table(kinds.STACK)):
        return
    after = before.with_changes(changes)
    for kind, id_ in dict.fromkeys(map(key_of_change, changes)):
        old, new = before.get(kind, id_), after.get(kind, id_)
        if (
            kind not in _CHECKED
            or new is None
            or _specs_to_check(after, kind, new) == _specs_to_check(before, kind, old)
        ):
            continue
        stack = find_owning_clone(after, new.spec.name) or stored_stack_or_empty(
            after, new.spec.labels.get(STACK_LABEL, "")
        )
        if not stack.HasField("copy"):
            continue
        lost = [
            each
            for spec in _specs_to_check(after, kind, new)
            for each in _isolation_violations(after, stack, kind, spec)
        ]
        if lost:
            raise FailedPrecondition(
                f'{kind.name} "{new.spec.name}" belongs to stack "{stack.spec.name}", an isolated clone of '
                f'"{stack.copy.source}", so it cannot have {", ".join(dict.fromkeys(lost))}; leave that out'
            )


def _specs_to_check(snapshot: Snapshot, kind: Kind[Any], obj: Any) -> list[Any]:
    if obj is None:
        return []
    return list(snapshot.specs_of(obj)) if kind is kinds.SERVICE else [obj.spec]


def _isolation_violations(snapshot: Snapshot, stack: Stack, kind: Kind[Any], spec: Any) -> Iterator[str]:
    name = stack.spec.name
    if not spec.name.startswith(f"{name}_"):
        yield f"a name that does not begin with {name}_"
    if spec.labels.get(STACK_LABEL, name) != name:
        yield f"the label of the stack {spec.labels[STACK_LABEL]}"
    if kind is kinds.NETWORK and not (spec.internal or stack.copy.egress):
        yield "access to the outside (it must be --internal)"
    if kind is kinds.VOLUME and leaves_node(spec):
        yield "a driver, options, copies or backups"
    if kind is kinds.SERVICE:
        spec = deepcopy(spec)
        for attachment in spec.task.networks:
            if network := snapshot.networks.get(attachment.network):
                attachment.network = network.spec.name
        yield from Confinement(name, stack.copy, snapshot.services.routed()).apply(spec)

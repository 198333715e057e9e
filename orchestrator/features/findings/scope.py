"""Selects the findings that concern one stack or one service, for `swarmctl status NAME`. Has no side effects."""

from collections.abc import Sequence
from typing import NamedTuple

from swarm.basics.errors import NotFound
from swarm.basics.names import STACK_LABEL
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Service

from orchestrator.core.images import catalog
from orchestrator.core.queries.lookup import find_service
from orchestrator.core.queries.stacks import longest_stack_prefix_of, services_of, stack_names
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_wanted
from orchestrator.core.volumes.primary_nodes import services_using_volume
from orchestrator.features.findings.causes import identity_of
from orchestrator.features.findings.teams import HARMFUL_NODE_KINDS, INCOMPLETE_STATUS_KINDS
from orchestrator.features.findings.workloads.images import image_name_in_findings

_ROUTING_KINDS = ("no-proxy", "address-unheld", "address-doubled", "proxy-dns")  # of the swarm; they concern all routes


class Scope(NamedTuple):
    """The subject of `swarmctl status NAME`: a stack and its services, or a single service. In that case `stack` is empty."""

    services: Sequence[Service]
    stack: str = ""

    @property
    def name_in_backup_list(self) -> str:
        """The name under which the status lists the backups of this stack or service."""
        return self.stack or self.services[0].spec.labels.get(STACK_LABEL) or self.services[0].spec.name


def find_scope(snapshot: Snapshot, reference: str) -> Scope:
    """Looks for a service with this name, then for a stack with this name, then for a service with this id prefix.

    Raises NotFound if nothing matches, and InvalidArgument if the reference is ambiguous."""
    if not snapshot.services.named(reference) and reference in stack_names(snapshot):
        return Scope(services_of(snapshot, reference), reference)
    try:
        return Scope([find_service(snapshot, reference)])
    except NotFound:
        lists = f"`{swarmctl('stack ls')}` and `{swarmctl('service ls')}` list what is there"
        raise NotFound(f'stack or service "{reference}" was not found; {lists}') from None


def findings_in_scope(
    snapshot: Snapshot, findings: Sequence[Finding], scope: Scope, *, has_leader: bool
) -> list[Finding]:
    """The findings about the stack or service, and about its volumes, networks, images, certificates and nodes.

    The result also has the findings that cause these, and those that say why the list may be incomplete or outdated."""
    subjects, stacks = _objects_in_scope(snapshot, scope), stack_names(snapshot)
    names = {service.spec.name for service in scope.services}
    tasks = (task for service in scope.services for task in snapshot.tasks.of_service(service.id))
    nodes = {snapshot.nodes.name_of(task.node_id) for task in tasks if is_wanted(task)}
    has_routes = any(service.spec.routes for service in scope.services)

    def concerns_scope(found: Finding) -> bool:
        match found.type:
            case "node":
                return found.name in nodes and found.kind in HARMFUL_NODE_KINDS
            case "manager":
                return not has_leader and not found.note
            case "swarm":
                return (found.type, found.kind) in INCOMPLETE_STATUS_KINDS or (
                    has_routes and found.kind in _ROUTING_KINDS
                )
            case "volume" if scope.stack and longest_stack_prefix_of(stacks, found.name) == scope.stack:
                return True
            case "volume":
                return any(
                    each.spec.name in names
                    for each in services_using_volume(snapshot, stored_volume_or_placeholder(snapshot, found.name))
                )
        return (found.type, found.name) in subjects

    return _chosen_findings_with_causes(findings, list(filter(concerns_scope, findings)))


def _objects_in_scope(snapshot: Snapshot, scope: Scope) -> set[tuple[str, str]]:
    """The types and names of the stack, and of its services with their certificates, networks and images."""
    subjects = {("stack", scope.stack), ("source", scope.stack)}
    for service in scope.services:
        networks = filter(None, (snapshot.networks.get(each.network) for each in service.spec.task.networks))
        subjects.add(("service", service.spec.name))
        subjects.update(("certificate", route.domain) for route in service.spec.routes)
        subjects.update(("network", network.spec.name) for network in networks)
    ids = {service.id for service in scope.services}
    for image in catalog.table(snapshot):
        if any(each.id in ids for each in catalog.services_with_revision_using(snapshot, image)):
            subjects.add(("image", image_name_in_findings(snapshot, image)))
    return subjects


def _chosen_findings_with_causes(findings: Sequence[Finding], chosen: list[Finding]) -> list[Finding]:
    """The chosen findings, their causes, and the causes of those, in the order of `findings`."""
    by_identity = {identity_of(each): each for each in findings}
    kept = set(map(identity_of, chosen))
    while chosen:
        causes = set(map(identity_of, chosen.pop().causes)) - kept
        kept |= causes
        chosen += (by_identity[each] for each in causes)
    return [each for each in findings if identity_of(each) in kept]

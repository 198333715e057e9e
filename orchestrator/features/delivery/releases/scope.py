"""Says which services a release touches.

A release undoes, supersedes and prunes only those services, so several releases of one stack can run at the same
time.
"""

from collections.abc import Collection, Iterable, Iterator

from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.store import Snapshot, kinds
from orchestrator.features.delivery.releases.contents import current_objects, service_named, stack_of_release
from orchestrator.stacks.model import KINDS, Kind, Stack


def services_deployed_by(release: Release) -> set[str]:
    """Returns the names of the services that the release has written, or will write.

    While the release is pending, its `contents` has exactly these services. Afterwards `contents` has the whole stack,
    so they are read from `release.services`."""
    if release.state == stacks.RELEASE_STATE_PENDING:
        return {spec.name for spec in release.contents.services}
    return {entry.name for entry in release.services}


def services_changed_by(release: Release) -> set[str]:
    """Returns the names of the services that the release changes, and whose updates therefore decide its outcome.

    For a pending release that is not known yet, so all its services are returned."""
    if release.state == stacks.RELEASE_STATE_PENDING:
        return services_deployed_by(release)
    return {entry.name for entry in release.services if entry.decides}


def services_in_later_releases(release: Release, releases: Iterable[Release]) -> dict[str, int]:
    """Maps each service that a later release deploys to the number of that release."""
    return {
        name: later.number
        for later in releases
        if later.number > release.number
        for name in services_deployed_by(later)
    }


def desired_stack(snapshot: Snapshot, release: Release) -> Stack:
    """Returns the stack that a stored release should produce.

    Objects that were created after the release began are marked as external, so that the release does not prune them. Once
    the release has written its objects, so are the services that later releases deploy."""
    stack = stack_of_release(snapshot, release)
    if not release.pruning:
        return stack
    is_written = release.state != stacks.RELEASE_STATE_PENDING  # until then it must be able to hand volumes over
    taken = services_in_later_releases(release, snapshot.releases.named(release.stack) if is_written else ())
    current = current_objects(snapshot)
    for kind in KINDS:
        for obj in current.unused(stack, kind):
            if obj.meta.created_index > release.meta.created_index or (kind == "service" and obj.spec.name in taken):
                stack.external.append((kind, obj.spec.name))
                if kind == "service":
                    protect_used_objects_from_pruning(snapshot, stack, obj.spec)
    return stack


def leave_services_unchanged(snapshot: Snapshot, stack: Stack, names: Collection[str]) -> None:
    """Changes `stack` so that it leaves these services as they are, with the secrets and configs that they use."""
    stack.services = [spec for spec in stack.services if spec.name not in names]
    for service in filter(None, (service_named(snapshot, name) for name in sorted(names))):
        stack.external.append(("service", service.spec.name))
        used = set(kinds.keys_used_by_service(service.spec))
        for kind, specs in ((kinds.KINDS["secret"], stack.secrets), (kinds.KINDS["config"], stack.configs)):
            newest = filter(None, (snapshot.table(kind).by_name(spec.name) for spec in specs))
            current = {obj.spec.name for obj in newest if (kind, obj.id) in used}
            specs[:] = [spec for spec in specs if spec.name not in current]
        protect_used_objects_from_pruning(snapshot, stack, service.spec)


def protect_used_objects_from_pruning(snapshot: Snapshot, stack: Stack, spec: ServiceSpec) -> None:
    """Keeps the networks, secrets and configs that `spec` uses from being pruned, by marking those that `stack` lacks as
    external."""
    for kind, name in _objects_used_by(snapshot, spec):
        if all(each.name != name for each in stack.specs(kind)) and (kind, name) not in stack.external:
            stack.external.append((kind, name))


def _objects_used_by(snapshot: Snapshot, spec: ServiceSpec) -> Iterator[tuple[Kind, str]]:
    for attachment in spec.task.networks:
        if network := snapshot.networks.get(attachment.network) or snapshot.networks.by_name(attachment.network):
            yield "network", network.spec.name
    for kind, id_ in kinds.keys_used_by_service(spec):
        if kind in (kinds.SECRET, kinds.CONFIG) and (obj := snapshot.get(kind, id_)):
            yield "secret" if kind is kinds.SECRET else "config", obj.spec.name


def describe_release(release: Release) -> str:
    """Names a release and its user, for example `release 7 by bob`."""
    return f"release {release.number}" + (f" by {release.actor.user}" if release.actor.user else "")

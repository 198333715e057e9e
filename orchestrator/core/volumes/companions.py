"""Finds the services that volumes link, directly or through other services.

Each node has its own volumes, so these services see the same files only if they run on one node. The first task chooses a
node that the constraints of all allow, and the others follow it.

The replicas of an application are linked to each other in the same way (`replicas`).

Some links are only a preference, and do not extend to further services: caches, and the volumes of global services and of
services that ask to spread. Services of one stack whose volumes have copies also prefer one node, so that these volumes
fail over to one moment (`sets`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.constraints import Constraint, parse_constraint
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.storage.volumes import asks_to_spread
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING
from swarm.v1.types_pb2 import Service, ServiceRevision, ServiceSpec

from orchestrator.core.queries.tallies import NodeTally
from orchestrator.core.queries.team_rules import constraints_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes.members import group_of
from orchestrator.core.volumes.remedies import volume_named
from orchestrator.core.volumes.replicas import nodes_in_use, nodes_with_files, wants_one_node
from orchestrator.core.volumes.slots import local_volumes


class Services(NamedTuple):
    """Some services, and where they are."""

    ids: frozenset[str] = frozenset()
    revisions: frozenset[str] = frozenset()  # those that mount the volumes; tasks of earlier ones may be anywhere
    last_node: str = ""  # where their data is, if none has a node now; for example after a job that prepares it

    def are_on(self, found: NodeTally) -> bool:
        return found.node.id == self.last_node or any(found.by_revision.get(each) for each in self.revisions)


class Companions(NamedTuple):
    """The services beside which the tasks of a service should run."""

    direct: Services = Services()  # the others that use one of its volumes
    linked: Services = Services()  # those that must share a node, including itself; empty if each task is alone
    constraints: frozenset[Constraint] = frozenset()  # of `linked`
    copied: Services = Services()  # the others of its stack whose volumes have copies, if its own have
    copied_constraints: frozenset[Constraint] = frozenset()

    @property
    def home_of_replicas(self) -> str:
        """The id of the only node with the files that the replicas of a lone service share. Empty for other services."""
        return self.linked.last_node if len(self.linked.ids) == 1 else ""

    def distance(self, found: NodeTally) -> int:
        """Ranks a node by how well it suits the companions. The best nodes get 0."""
        if not (self.direct.ids or self.linked.ids):
            return 0
        suits_all = all(constraint.allows(found.node) for constraint in self.constraints)
        return 4 * (not self.linked.are_on(found)) + 2 * (not self.direct.are_on(found)) + (not suits_all)

    def distance_from_copied(self, found: NodeTally) -> int:
        """Like `distance`, for the weaker wish to fail over together."""
        if not self.copied.ids:
            return 0
        suits_all = all(constraint.allows(found.node) for constraint in self.copied_constraints)
        return 2 * (not self.copied.are_on(found)) + (not suits_all)


class _Users(dict[str, list[Service]]):
    """The services that mount each local volume, including those that the releases of `stacks` are about to create."""

    def __init__(self, snapshot: Snapshot, stacks: Iterable[str] = ()) -> None:
        self._snapshot = snapshot
        self.unwritten = list(_unwritten(snapshot, stacks))
        self._coming: dict[str, list[Service]] = {}
        for service in self.unwritten:
            for name in _shared_names(snapshot, service.spec):
                self._coming.setdefault(name, []).append(service)
        self._names: dict[str, set[str]] = {}  # by service id

    def __missing__(self, name: str) -> list[Service]:
        stored = {each.id: each for each in self._snapshot.services.may_mount(name) if name in self.names_of(each)}
        self[name] = [*stored.values(), *self._coming.get(name, ())]
        return self[name]

    def names_of(self, service: Service) -> set[str]:
        if service.id not in self._names:
            self._names[service.id] = _shared_names(self._snapshot, service.spec)
        return self._names[service.id]


def companions(snapshot: Snapshot, revisions: Iterable[ServiceRevision]) -> Mapping[str, Companions]:
    """The companions of each revision, by its id."""
    wanted = [(revision, _shared_names(snapshot, revision.spec)) for revision in revisions]
    users = _Users(snapshot, {revision.spec.labels.get(STACK_LABEL, "") for revision, names in wanted if names})
    return {
        revision.id: _companions(snapshot, revision, users) if names else Companions() for revision, names in wanted
    }


def linked_services(snapshot: Snapshot, service: Service) -> list[Service]:
    """The services that must share a node, including `service`. Empty if it is alone."""
    linked, _ = _linked_to(snapshot, [snapshot.services.get(service.id) or service], _Users(snapshot))
    return [snapshot.services[id_] for id_ in sorted(linked) if len(linked) > 1 and id_ in snapshot.services]


def _unwritten(snapshot: Snapshot, stacks: Iterable[str]) -> Iterator[Service]:
    """Stand-ins for the services that releases are about to create. A large release takes several transactions."""
    for release in (each for stack in stacks for each in snapshot.releases.named(stack)):
        if release.state != RELEASE_STATE_PENDING:
            continue
        for spec in release.contents.services:
            if snapshot.services.by_name(spec.name) is None:
                yield Service(id=spec.name, spec=spec)


def _companions(snapshot: Snapshot, revision: ServiceRevision, users: _Users) -> Companions:
    mounted = _shared_names(snapshot, revision.spec)
    direct = {user.id for name in mounted for user in users[name]}
    own = snapshot.services.get(revision.service_id) or Service(id=revision.service_id, spec=revision.spec)
    linked, names = _linked_to(snapshot, [own], users)  # not the revision, because scaling does not change that
    together = _located(snapshot, set(linked), names) if len(linked) > 1 else _replicas(snapshot, own, names)
    others = _copied_with(snapshot, own, names, users)
    copied, copied_names = _linked_to(snapshot, (each for each in others if each.id not in linked), users)
    homes = {volume_named(snapshot, name).home.node_id for name in copied_names} - {""}
    return Companions(
        _located(snapshot, direct - {revision.service_id}, mounted),
        together,
        _constraints(snapshot, linked.values() if together.ids else ()),
        _located(snapshot, set(copied), copied_names)._replace(last_node=min(homes, default="")),
        _constraints(snapshot, copied.values()),
    )


def _linked_to(
    snapshot: Snapshot, services: Iterable[Service], users: _Users
) -> tuple[dict[str, ServiceSpec], set[str]]:
    """These services and all that volumes link to them, by id, and the names of those volumes."""
    linked = {service.id: service.spec for service in services}
    names = list({name for spec in linked.values() for name in _linking_names(snapshot, spec)})
    for name in names:  # the list grows
        for user in users[name]:
            if user.id in linked or user.removing:
                continue
            if name in (more := _linking_names(snapshot, user.spec)):
                linked[user.id] = user.spec
                names += more.difference(names)
    return linked, set(names)


def _replicas(snapshot: Snapshot, service: Service, volumes: set[str]) -> Services:
    """The service itself, if its new replicas join the node of its volumes. They do not if these are on several nodes."""
    if not (volumes and wants_one_node(snapshot, service)):
        return Services()
    found = _located(snapshot, {service.id}, volumes)
    holders = nodes_with_files(snapshot, service, volumes)
    if len(holders | nodes_in_use(snapshot, service.id, found.revisions)) > 1:
        return Services()
    return found._replace(last_node=min(holders, default=""))


def _copied_with(snapshot: Snapshot, service: Service, volumes: set[str], users: _Users) -> Iterator[Service]:
    """The services of its stack that have volumes with copies, if one of `volumes` has copies. Members stay apart."""
    stack = service.spec.labels.get(STACK_LABEL)
    if not stack or not any(_has_copies(snapshot, name) for name in volumes) or group_of(snapshot, service.spec):
        return
    for other in (*snapshot.services.in_stack(stack), *users.unwritten):
        if other.spec.labels.get(STACK_LABEL) == stack and not other.removing:
            is_copied = any(_has_copies(snapshot, name) for name in _linking_names(snapshot, other.spec))
            if is_copied and not group_of(snapshot, other.spec):
                yield other


def _has_copies(snapshot: Snapshot, name: str) -> bool:
    return bool(volume_named(snapshot, name).spec.copies.count)


def _constraints(snapshot: Snapshot, specs: Iterable[ServiceSpec]) -> frozenset[Constraint]:
    return frozenset(parse_constraint(text) for spec in specs for text in constraints_of(snapshot, spec))


def _located(snapshot: Snapshot, ids: set[str], volumes: set[str]) -> Services:
    known = (revision for service in ids for revision in snapshot.revisions.of_service(service))
    revisions = frozenset(revision.id for revision in known if volumes & _shared_names(snapshot, revision.spec))
    tasks = [
        task
        for service in ids
        for task in snapshot.tasks.of_service(service)
        if task.node_id and task.revision_id in revisions
    ]
    ran = [task for task in tasks if task.status.HasField("running_since")]
    if not ran or any(map(is_live, tasks)):
        return Services(frozenset(ids), revisions)
    last = max(ran, key=lambda task: (seconds_of(task.status.running_since), task.id))
    return Services(frozenset(ids), revisions, last.node_id)


def _linking_names(snapshot: Snapshot, spec: ServiceSpec) -> set[str]:
    is_spread = mode_name(spec).startswith("global") or asks_to_spread(spec)
    return set() if is_spread else _shared_names(snapshot, spec, with_fresh=False)


def _shared_names(snapshot: Snapshot, spec: ServiceSpec, *, with_fresh: bool = True) -> set[str]:
    """The names of the service's local volumes. A name with placeholders differs from task to task."""
    return {name for name in local_volumes(snapshot, spec.task, with_fresh=with_fresh) if "{{" not in name}

"""Finds the services that volumes link, directly or through other services.

Each node has its own volumes, so these services see the same files only if they run on one node. The first task chooses a
node that the constraints of all allow, and the others follow it.

The replicas of an application are linked to each other in the same way (`replicas`).

Some links are only a preference, and do not extend to further services: caches, and the volumes of global services and of
services that ask to spread. Services of one stack whose volumes have copies also prefer one node, so that these volumes
fail over to one moment (`sets`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.constraints import Constraint, parse_constraint
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.storage.volumes import asks_to_spread
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING
from swarm.v1.types_pb2 import Service, ServiceRevision, ServiceSpec, Task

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


@dataclass
class _Facts:
    """What a service means for its companions. Each of them asks, so the answers are kept."""

    snapshot: Snapshot
    service: Service

    @cached_property
    def names(self) -> set[str]:
        return _shared_names(self.snapshot, self.service.spec)

    @cached_property
    def linking_names(self) -> set[str]:
        spec = self.service.spec
        is_spread = mode_name(spec).startswith("global") or asks_to_spread(spec)
        return set() if is_spread else _shared_names(self.snapshot, spec, with_fresh=False)

    @cached_property
    def homes(self) -> set[str]:
        """The primary nodes of these volumes."""
        return {volume_named(self.snapshot, name).home.node_id for name in self.linking_names} - {""}

    @cached_property
    def is_copied(self) -> bool:
        """False for members, which stay apart."""
        return _has_copies(self.snapshot, self.linking_names) and not group_of(self.snapshot, self.service.spec)

    @cached_property
    def constraints(self) -> list[Constraint]:
        return [parse_constraint(text) for text in constraints_of(self.snapshot, self.service.spec)]

    @cached_property
    def revisions(self) -> list[tuple[str, set[str], list[Task]]]:
        """The id of each, with its volumes and with its tasks that have a node."""
        placed = defaultdict(list)
        for task in self.snapshot.tasks.of_service(self.service.id):
            if task.node_id:
                placed[task.revision_id].append(task)
        revisions = self.snapshot.revisions.of_service(self.service.id)
        return [(each.id, _shared_names(self.snapshot, each.spec), placed[each.id]) for each in revisions]


class _Sharing:
    """Who mounts which volume in one snapshot, including the services that the releases of `stacks` are about to create."""

    def __init__(self, snapshot: Snapshot, stacks: Iterable[str] = ()) -> None:
        self._snapshot = snapshot
        self._unwritten = list(_unwritten(snapshot, stacks))
        self._unlisted: dict[str, list[Service]] = {}  # by volume; the table's index of mounts lacks them
        for service in (*self._unwritten, *snapshot.services.being_removed()):
            for name in _shared_names(snapshot, service.spec):
                self._unlisted.setdefault(name, []).append(service)
        self._facts: dict[str, _Facts] = {}  # by service id
        self._users: dict[str, list[Service]] = {}
        self._with_copies: dict[str, list[Service]] = {}

    def of(self, service: Service) -> _Facts:
        if service.id not in self._facts:
            self._facts[service.id] = _Facts(self._snapshot, service)
        return self._facts[service.id]

    def users(self, name: str) -> list[Service]:
        if name not in self._users:
            stored = {each.id: each for each in self._snapshot.services.may_mount(name) if name in self.of(each).names}
            self._users[name] = [*stored.values(), *self._unlisted.get(name, ())]
        return self._users[name]

    def with_copies(self, stack: str) -> list[Service]:
        """The services of the stack that have volumes with copies."""
        if stack not in self._with_copies:
            coming = (each for each in self._unwritten if each.spec.labels.get(STACK_LABEL) == stack)
            services = (*self._snapshot.services.in_stack(stack), *coming)
            self._with_copies[stack] = [each for each in services if not each.removing and self.of(each).is_copied]
        return self._with_copies[stack]


def companions(snapshot: Snapshot, revisions: Iterable[ServiceRevision]) -> Mapping[str, Companions]:
    """The companions of each revision, by its id."""
    wanted = [(revision, _shared_names(snapshot, revision.spec)) for revision in revisions]
    sharing = _Sharing(snapshot, {revision.spec.labels.get(STACK_LABEL, "") for revision, names in wanted if names})
    return {
        revision.id: _companions(snapshot, revision, sharing) if names else Companions() for revision, names in wanted
    }


def linked_services(snapshot: Snapshot, service: Service) -> list[Service]:
    """The services that must share a node, including `service`. Empty if it is alone."""
    linked, _ = _linked_to([snapshot.services.get(service.id) or service], _Sharing(snapshot))
    return [snapshot.services[id_] for id_ in sorted(linked) if len(linked) > 1 and id_ in snapshot.services]


def _unwritten(snapshot: Snapshot, stacks: Iterable[str]) -> Iterator[Service]:
    """Stand-ins for the services that releases are about to create. A large release takes several transactions."""
    for release in (each for stack in stacks for each in snapshot.releases.named(stack)):
        if release.state != RELEASE_STATE_PENDING:
            continue
        for spec in release.contents.services:
            if snapshot.services.by_name(spec.name) is None:
                yield Service(id=spec.name, spec=spec)


def _companions(snapshot: Snapshot, revision: ServiceRevision, sharing: _Sharing) -> Companions:
    mounted = _shared_names(snapshot, revision.spec)
    direct = {user.id: sharing.of(user) for name in mounted for user in sharing.users(name)}
    direct.pop(revision.service_id, None)
    own = snapshot.services.get(revision.service_id) or Service(id=revision.service_id, spec=revision.spec)
    linked, names = _linked_to([own], sharing)  # not the revision, because scaling does not change that
    together = _located(linked, names) if len(linked) > 1 else _replicas(snapshot, sharing.of(own), names)
    stack = own.spec.labels.get(STACK_LABEL)
    is_copied = _has_copies(snapshot, names) and not group_of(snapshot, own.spec)
    others = sharing.with_copies(stack) if stack and is_copied else ()
    copied, copied_names = _linked_to((each for each in others if each.id not in linked), sharing)
    home = min((node_id for each in copied.values() for node_id in each.homes), default="")
    return Companions(
        _located(direct, mounted),
        together,
        _constraints(linked.values() if together.ids else ()),
        _located(copied, copied_names)._replace(last_node=home),
        _constraints(copied.values()),
    )


def _linked_to(services: Iterable[Service], sharing: _Sharing) -> tuple[dict[str, _Facts], set[str]]:
    """These services and all that volumes link to them, by id, and the names of those volumes."""
    linked = {service.id: sharing.of(service) for service in services}
    names = {name for each in linked.values() for name in each.linking_names}
    waiting = list(names)
    while waiting:
        for user in sharing.users(name := waiting.pop()):
            if user.id not in linked and not user.removing and name in (more := sharing.of(user).linking_names):
                linked[user.id] = sharing.of(user)
                waiting += more - names
                names |= more
    return linked, names


def _replicas(snapshot: Snapshot, own: _Facts, volumes: set[str]) -> Services:
    """The service itself, if its new replicas join the node of its volumes. They do not if these are on several nodes."""
    service = own.service
    if not (volumes and wants_one_node(snapshot, service)):
        return Services()
    found = _located({service.id: own}, volumes)
    holders = nodes_with_files(snapshot, service, volumes)
    if len(holders | nodes_in_use(snapshot, service.id, found.revisions)) > 1:
        return Services()
    return found._replace(last_node=min(holders, default=""))


def _has_copies(snapshot: Snapshot, names: Iterable[str]) -> bool:
    """Whether any of these volumes has."""
    return any(volume_named(snapshot, name).spec.copies.count for name in names)


def _constraints(services: Iterable[_Facts]) -> frozenset[Constraint]:
    return frozenset(constraint for each in services for constraint in each.constraints)


def _located(services: Mapping[str, _Facts], volumes: set[str]) -> Services:
    known = (revision for each in services.values() for revision in each.revisions)
    mounting = {id_: tasks for id_, names, tasks in known if not volumes.isdisjoint(names)}
    ids, revisions = frozenset(services), frozenset(mounting)
    tasks = [task for placed in mounting.values() for task in placed]
    ran = [task for task in tasks if task.status.HasField("running_since")]
    if not ran or any(map(is_live, tasks)):
        return Services(ids, revisions)
    last = max(ran, key=lambda task: (seconds_of(task.status.running_since), task.id))
    return Services(ids, revisions, last.node_id)


def _shared_names(snapshot: Snapshot, spec: ServiceSpec, *, with_fresh: bool = True) -> set[str]:
    """The names of the service's local volumes. A name with placeholders differs from task to task."""
    return {name for name in local_volumes(snapshot, spec.task, with_fresh=with_fresh) if "{{" not in name}

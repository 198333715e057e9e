"""Finds the *companions* of a service: those that share local volumes with it, directly or through other services.

Each node has its own volumes, so these services see the same files only if they run on one node. The first task gets
a node that meets the constraints of all these services, and the other tasks are placed there too.

The replicas of one service may have to share a node for the same reason; the module `replicas` decides that.

A shared volume is a *link* between services. Some links only make a node preferable, and do not extend to further services:
caches (volumes whose tasks may start empty), and the volumes of global services, of services that ask to spread, and of
databases with several replicas. Services of one stack whose volumes have copies also prefer one node, so that these volumes
are copied at one moment, and still match after a failover (`sets`).

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.constraints import Constraint, parse_constraint
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.storage.volumes import asks_to_spread
from swarm.specs.templates import in_service
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING
from swarm.v1.types_pb2 import Service, ServiceRevision, ServiceSpec, Task

from orchestrator.core.queries.replica_volumes import volumes_keeping_replicas_apart
from orchestrator.core.queries.roles import role_recorded_by_upgrade
from orchestrator.core.queries.tallies import NodeTally
from orchestrator.core.queries.team_rules import service_and_team_constraints
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes.replicas import (
    must_replicas_share_node,
    nodes_of_database_replicas,
    nodes_with_live_tasks,
    nodes_with_present_or_lost_files,
)
from orchestrator.core.volumes.slots import local_volume_names


class ServicePlacement(NamedTuple):
    """Where a set of services runs: on the nodes with tasks of `revisions`, or on `last_node` if none runs."""

    ids: frozenset[str] = frozenset()
    revisions: frozenset[str] = frozenset()  # those that mount the volumes; tasks of earlier ones may be anywhere
    last_node: str = ""  # where their data is, if none has a node now; for example after a job that prepares it

    def includes_node(self, found: NodeTally) -> bool:
        return found.node.id == self.last_node or any(found.by_revision.get(each) for each in self.revisions)


class Companions(NamedTuple):
    """The services whose node a service's tasks should share, because of their volumes."""

    direct: ServicePlacement = ServicePlacement()  # the others that use one of its volumes
    linked: ServicePlacement = (
        ServicePlacement()
    )  # those that must share a node, including itself; empty if each task is alone
    constraints: frozenset[Constraint] = frozenset()  # of `linked`
    copied: ServicePlacement = ServicePlacement()  # the others of its stack whose volumes have copies, if its own have
    copied_constraints: frozenset[Constraint] = frozenset()
    taken: frozenset[str] = frozenset()  # the ids of the nodes where replicas of a database have their volumes

    @property
    def node_of_shared_files(self) -> str:
        """The id of the node with the files that a service's replicas share. Empty if other services share them too."""
        return self.linked.last_node if len(self.linked.ids) == 1 else ""

    def sharing_penalty(self, found: NodeTally) -> int:
        """Rates a node for a task: 0 if the services with the same volumes run there, and more the worse the node suits."""
        if found.node.id in self.taken:
            return 8
        if not (self.direct.ids or self.linked.ids):
            return 0
        suits_all = all(constraint.allows(found.node) for constraint in self.constraints)
        return 4 * (not self.linked.includes_node(found)) + 2 * (not self.direct.includes_node(found)) + (not suits_all)

    def failover_penalty(self, found: NodeTally) -> int:
        """Rates a node for a task; lower is better. 0 if the stack's other volumes that have copies are in use there.

        Volumes on one node can fail over together."""
        if not self.copied.ids:
            return 0
        suits_all = all(constraint.allows(found.node) for constraint in self.copied_constraints)
        return 2 * (not self.copied.includes_node(found)) + (not suits_all)


@dataclass
class _ServiceFacts:
    """Caches the volumes, constraints and tasks of a service, because each service that shares its volumes reads them."""

    snapshot: Snapshot
    service: Service

    @cached_property
    def names(self) -> set[str]:
        """The names of the local volumes that the service could share with others."""
        return _shareable_volume_names(self.snapshot, self.service.spec)

    @cached_property
    def linking_volume_names(self) -> set[str]:
        """The names of the volumes that force other services that mount them onto the same node as this one."""
        spec = self.service.spec
        if (
            mode_name(spec).startswith("global")
            or asks_to_spread(spec)
            or volumes_keeping_replicas_apart(self.snapshot, self.service)
        ):
            return set()
        return _shareable_volume_names(self.snapshot, spec, with_fresh=False)

    @cached_property
    def primary_node_ids(self) -> set[str]:
        """The ids of the primary nodes of the volumes that the service may share with others."""
        return {
            stored_volume_or_placeholder(self.snapshot, name).home.node_id for name in self.linking_volume_names
        } - {""}

    @cached_property
    def has_copies(self) -> bool:
        """Whether other nodes keep copies of any volume that the service may share with others."""
        return any(
            stored_volume_or_placeholder(self.snapshot, name).spec.copies.count for name in self.linking_volume_names
        )

    @cached_property
    def fails_over_with_stack(self) -> bool:
        """Whether the service's volumes have copies. False for members of a cluster such as etcd, which must stay apart."""
        return self.has_copies and not self.is_cluster_member

    @property
    def is_cluster_member(self) -> bool:
        """Whether the service belongs to a cluster such as etcd: it has the label `swarm.quorum`.

        Also true if an upgrade of the swarm recorded the service as a member of such a cluster."""
        return bool(quorum_of(self.service.spec) or role_recorded_by_upgrade(self.snapshot, self.service).cluster)

    @cached_property
    def constraints(self) -> list[Constraint]:
        return [parse_constraint(text) for text in service_and_team_constraints(self.snapshot, self.service.spec)]

    @cached_property
    def revisions(self) -> list[tuple[str, set[str], list[Task]]]:
        """For each revision of the service: its id, the names of its local volumes, and its tasks that have a node."""
        placed = defaultdict(list)
        for task in self.snapshot.tasks.of_service(self.service.id):
            if task.node_id:
                placed[task.revision_id].append(task)
        revisions = self.snapshot.revisions.of_service(self.service.id)
        return [(each.id, _shareable_volume_names(self.snapshot, each.spec), placed[each.id]) for each in revisions]


class _SharingGroup:
    """A set of services and the volumes that they share.

    The group's tasks, constraints and primary nodes are cached, because they are read once for each of its services."""

    def __init__(self, services: Mapping[str, _ServiceFacts], volumes: set[str]) -> None:
        self.services, self.volumes = services, volumes

    def find_placement(self, without: Collection[str] = (), without_volumes: Collection[str] = ()) -> ServicePlacement:
        """Where the group's services run, except those whose ids are in `without`.

        A revision is ignored too if all the group's volumes that it mounts are in `without_volumes`."""
        dropped = {id_ for each in self._facts_of_members(without) for id_, _, _ in each.revisions}
        named = set(without_volumes)
        dropped |= {id_ for name in named for id_, names in self._revisions_by_volume.get(name, ()) if names <= named}
        ids, revisions = frozenset(self.services).difference(without), frozenset(self._tasks_by_revision) - dropped
        if not self._live_revision_ids <= dropped:
            return ServicePlacement(ids, revisions)
        return ServicePlacement(
            ids,
            revisions,
            next((each.node_id for each in self._started_tasks_latest_first if each.revision_id not in dropped), ""),
        )

    def constraints(self, without: Collection[str] = ()) -> frozenset[Constraint]:
        """The placement constraints of the group's services, except those whose ids are in `without`."""
        return frozenset(
            self._service_count_by_constraint
            - Counter(one for each in self._facts_of_members(without) for one in each.constraints)
        )

    def lowest_primary_node_id(self, without: Collection[str]) -> str:
        """The lowest id among the primary nodes of the group's volumes, ignoring the services in `without`. Empty if none."""
        return min(
            self._service_count_by_primary_node
            - Counter(one for each in self._facts_of_members(without) for one in each.primary_node_ids),
            default="",
        )

    @cached_property
    def has_copies(self) -> bool:
        return any(each.has_copies for each in self.services.values())

    def _facts_of_members(self, ids: Iterable[str]) -> list[_ServiceFacts]:
        return [self.services[id_] for id_ in ids if id_ in self.services]

    @cached_property
    def _tasks_by_revision(self) -> dict[str, list[Task]]:
        """The placed tasks of each revision that mounts any of the volumes."""
        known = (revision for each in self.services.values() for revision in each.revisions)
        return {id_: tasks for id_, names, tasks in known if not self.volumes.isdisjoint(names)}

    @cached_property
    def _revisions_by_volume(self) -> dict[str, list[tuple[str, set[str]]]]:
        """Maps each volume to pairs: the id of a revision that mounts it, and the group's volumes that this revision mounts."""
        found = defaultdict(list)
        for id_, names, _ in (revision for each in self.services.values() for revision in each.revisions):
            for name in (mounted := names & self.volumes):
                found[name].append((id_, mounted))
        return found

    @cached_property
    def _live_revision_ids(self) -> set[str]:
        return {id_ for id_, tasks in self._tasks_by_revision.items() if any(map(is_live, tasks))}

    @cached_property
    def _started_tasks_latest_first(self) -> list[Task]:
        """The tasks that run or have run, sorted by their start time, the latest first."""
        ran = (
            task
            for tasks in self._tasks_by_revision.values()
            for task in tasks
            if task.status.HasField("running_since")
        )
        return sorted(ran, key=lambda task: (seconds_of(task.status.running_since), task.id), reverse=True)

    @cached_property
    def _service_count_by_constraint(self) -> Counter[Constraint]:
        return Counter(constraint for each in self.services.values() for constraint in each.constraints)

    @cached_property
    def _service_count_by_primary_node(self) -> Counter[str]:
        return Counter(node_id for each in self.services.values() for node_id in each.primary_node_ids)


class _MountIndex:
    """An index of the services that mount each volume, including those that deployments of `stacks` are about to create."""

    def __init__(self, snapshot: Snapshot, stacks: Iterable[str] = ()) -> None:
        self._snapshot = snapshot
        self._unwritten = list(_services_to_be_created(snapshot, stacks))
        self._unlisted: dict[str, list[Service]] = {}  # by volume; the table's index of mounts lacks them
        for service in (*self._unwritten, *snapshot.services.being_removed()):
            for name in _shareable_volume_names(snapshot, service.spec):
                self._unlisted.setdefault(name, []).append(service)
        self._facts: dict[str, _ServiceFacts] = {}  # by service id
        self._users: dict[str, list[Service]] = {}
        self._mounters: dict[str, set[str]] = {}
        self._using: dict[frozenset[str], _SharingGroup] = {}
        self._linked: dict[str, _SharingGroup] = {}  # by service id
        self._with_copies: dict[str, _SharingGroup] = {}
        self._beside: dict[tuple[str, _SharingGroup], tuple[ServicePlacement, frozenset[Constraint]]] = {}

    def facts_of(self, service: Service) -> _ServiceFacts:
        if service.id not in self._facts:
            self._facts[service.id] = _ServiceFacts(self._snapshot, service)
        return self._facts[service.id]

    def services_mounting(self, name: str) -> list[Service]:
        if name not in self._users:
            stored = {
                each.id: each for each in self._snapshot.services.may_mount(name) if name in self.facts_of(each).names
            }
            self._users[name] = [*stored.values(), *self._unlisted.get(name, ())]
        return self._users[name]

    def group_mounting(self, volumes: set[str], asker: str) -> _SharingGroup:
        """The services that mount any of these volumes.

        Volumes that only the service `asker` ever mounted are ignored, so that many services share one cached result."""
        shared = frozenset(name for name in volumes if not self._service_ids_that_ever_mounted(name) <= {asker})
        if shared not in self._using:
            users = {user.id: self.facts_of(user) for name in shared for user in self.services_mounting(name)}
            self._using[shared] = _SharingGroup(users, set(shared))
        return self._using[shared]

    def _service_ids_that_ever_mounted(self, name: str) -> set[str]:
        if name not in self._mounters:
            earlier = (each.service_id for each in self._snapshot.revisions.may_mount([name]))
            self._mounters[name] = {*earlier, *(each.id for each in self.services_mounting(name))}
        return self._mounters[name]

    def group_linked_to(self, service: Service) -> _SharingGroup:
        """The service, and all services that share volumes with it, directly or through others."""
        if (group := self._linked.get(service.id)) is None:
            group = self._expand_to_linked_group([service])
            if service.id in self._snapshot.services and not service.removing:  # otherwise no link leads back to it
                self._linked |= dict.fromkeys(group.services, group)
        return group

    def placement_of_others_with_copies(
        self, stack: str, linked: _SharingGroup
    ) -> tuple[ServicePlacement, frozenset[Constraint]]:
        """Where the stack's services whose volumes have copies run, and their constraints. Leaves out those in `linked`."""
        if (stack, linked) not in self._beside:
            copied, own = self._group_with_copies(stack), linked.services
            others = copied.find_placement(own, linked.volumes)._replace(last_node=copied.lowest_primary_node_id(own))
            self._beside[stack, linked] = others, copied.constraints(own)
        return self._beside[stack, linked]

    def _group_with_copies(self, stack: str) -> _SharingGroup:
        """The stack's services whose volumes have copies, and all services that share volumes with them."""
        if stack not in self._with_copies:
            coming = (each for each in self._unwritten if each.spec.labels.get(STACK_LABEL) == stack)
            services = (*self._snapshot.services.in_stack(stack), *coming)
            copied = (each for each in services if not each.removing and self.facts_of(each).fails_over_with_stack)
            self._with_copies[stack] = self._expand_to_linked_group(copied)
        return self._with_copies[stack]

    def _expand_to_linked_group(self, services: Iterable[Service]) -> _SharingGroup:
        linked = {service.id: self.facts_of(service) for service in services}
        names = {name for each in linked.values() for name in each.linking_volume_names}
        waiting = list(names)
        while waiting:
            for user in self.services_mounting(name := waiting.pop()):
                if (
                    user.id not in linked
                    and not user.removing
                    and name in (more := self.facts_of(user).linking_volume_names)
                ):
                    linked[user.id] = self.facts_of(user)
                    waiting += more - names
                    names |= more
        return _SharingGroup(linked, names)


def companions_by_revision(snapshot: Snapshot, revisions: Iterable[ServiceRevision]) -> Mapping[str, Companions]:
    """For the id of each revision, the services whose node its tasks should share because of their volumes."""
    wanted = [(revision, _shareable_volume_names(snapshot, revision.spec)) for revision in revisions]
    sharing = _MountIndex(snapshot, {revision.spec.labels.get(STACK_LABEL, "") for revision, names in wanted if names})
    return {
        revision.id: _find_companions(snapshot, revision, sharing) if names else Companions()
        for revision, names in wanted
    }


def services_that_must_share_node(snapshot: Snapshot, service: Service) -> list[Service]:
    """The services that must share a node because they share volumes, including `service`. Empty if it is alone."""
    return next(groups_sharing_volumes(snapshot, [service]), [])


def groups_sharing_volumes(snapshot: Snapshot, services: Iterable[Service]) -> Iterator[list[Service]]:
    """Yields each group of services that share volumes with one of `services`, once. A group has at least two."""
    sharing = _MountIndex(snapshot)
    for group in dict.fromkeys(sharing.group_linked_to(snapshot.services.get(each.id) or each) for each in services):
        if len(group.services) > 1:
            yield [snapshot.services[id_] for id_ in sorted(group.services) if id_ in snapshot.services]


def _services_to_be_created(snapshot: Snapshot, stacks: Iterable[str]) -> Iterator[Service]:
    """Placeholders for the services that pending deployments of `stacks` have not created yet.

    A large deployment creates its services in several transactions."""
    for release in (each for stack in stacks for each in snapshot.releases.named(stack)):
        if release.state != RELEASE_STATE_PENDING:
            continue
        for spec in release.contents.services:
            if snapshot.services.by_name(spec.name) is None:
                yield Service(id=spec.name, spec=spec)


def _find_companions(snapshot: Snapshot, revision: ServiceRevision, sharing: _MountIndex) -> Companions:
    own = snapshot.services.get(revision.service_id) or Service(id=revision.service_id, spec=revision.spec)
    direct = sharing.group_mounting(_shareable_volume_names(snapshot, revision.spec), own.id).find_placement(
        without=[own.id]
    )
    linked = sharing.group_linked_to(own)  # not the revision, because scaling does not change that
    together = (
        linked.find_placement()
        if len(linked.services) > 1
        else _placement_new_replicas_must_join(snapshot, own, linked)
    )
    stack = own.spec.labels.get(STACK_LABEL)
    is_copied = linked.has_copies and not sharing.facts_of(own).is_cluster_member
    copied = (
        sharing.placement_of_others_with_copies(stack, linked)
        if stack and is_copied
        else (ServicePlacement(), frozenset[Constraint]())
    )
    taken = frozenset(node_id for _, node_id in nodes_of_database_replicas(snapshot, own))
    return Companions(direct, together, linked.constraints() if together.ids else frozenset(), *copied, taken)


def _placement_new_replicas_must_join(snapshot: Snapshot, service: Service, alone: _SharingGroup) -> ServicePlacement:
    """Where the service's replicas run, if new ones must join them to share their volumes.

    Empty if they need not, or if the volumes are on several nodes already."""
    if not (alone.volumes and must_replicas_share_node(snapshot, service)):
        return ServicePlacement()
    found = alone.find_placement()
    holders = nodes_with_present_or_lost_files(snapshot, service, alone.volumes)
    if len(holders | nodes_with_live_tasks(snapshot, service.id, found.revisions)) > 1:
        return ServicePlacement()
    return found._replace(last_node=min(holders, default=""))


def _shareable_volume_names(snapshot: Snapshot, spec: ServiceSpec, *, with_fresh: bool = True) -> set[str]:
    """The names of the service's local volumes, except those that differ from task to task."""
    names = (in_service(each, spec.name) for each in local_volume_names(snapshot, spec.task, with_fresh=with_fresh))
    return {name for name in names if "{{" not in name}

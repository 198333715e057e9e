"""Decides each round of the control loop. It does no I/O and reads no clock, so a simulation can drive it too.

A round looks at all services and nodes that changed since the last round. It runs the controllers, then the allocator, then
the scheduler. Each works on the state that the previous one would lead to (`Snapshot.with_changes`). So a single transaction
can create a service's first tasks, give them addresses and assign them to nodes.

The core remembers which slots (`agenda`) and nodes (`NodeCache`) changed, and when to look at each service again. So it
must be notified of every change (`touch`) before it decides on a snapshot that contains it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from swarm.specs.https.routes import route_secrets
from swarm.specs.scheduling.modes import current_replicas
from swarm.v1.teams_pb2 import Team, TeamSpec
from swarm.v1.types_pb2 import (
    TASK_STATE_ASSIGNED,
    TASK_STATE_RUNNING,
    AttachmentRequest,
    Cluster,
    ClusterSpec,
    Network,
    Node,
    Service,
    ServiceRevision,
    Task,
    Volume,
)

from orchestrator import allocator, scheduler
from orchestrator.controllers.agenda import Agenda
from orchestrator.controllers.losses import ReplacementBudget
from orchestrator.controllers.mesh import keep_mesh, mesh_traits
from orchestrator.controllers.modes import mode_of
from orchestrator.controllers.moves import SETTLE_DELAY, rebalance, rebalances_automatically
from orchestrator.controllers.nodes import orphan_tasks
from orchestrator.controllers.reaper import reap_versions
from orchestrator.controllers.services import reconcile_service
from orchestrator.controllers.team_limits import renew_limits
from orchestrator.controllers.volumes.primaries import VolumePrimaries
from orchestrator.images.holders import ImageHolders
from orchestrator.queries.pods import Pod, pods_of
from orchestrator.scheduler.volumes.contents import may_conflict
from orchestrator.store import Change, Create, Decision, ObjectChange, Snapshot, Update, earliest, kinds, merge_changes
from orchestrator.store.changes import key_of_change
from orchestrator.store.snapshot import apply_changes
from orchestrator.store.states import is_serving
from orchestrator.store.task_table import SlotKey, slot_key

MAX_ADDED = 200  # replicas of all services in one round; all other writes wait while its entry is applied


@dataclass
class ControlCore:
    """The leader's memory between rounds. A new leader starts with a new core and calls `touch_all`."""

    new_id: Callable[[], str]
    rotation: allocator.Rotation = field(default_factory=allocator.Rotation)
    budget: ReplacementBudget = field(default_factory=ReplacementBudget)
    volume_primaries: VolumePrimaries = field(default_factory=VolumePrimaries)
    image_holders: ImageHolders = field(default_factory=ImageHolders)
    node_cache: scheduler.NodeCache = field(default_factory=scheduler.NodeCache)
    _agendas: dict[str, Agenda] = field(default_factory=dict)  # by service
    _services: set[str] = field(default_factory=set)  # the next round looks at these
    _nodes: set[str] = field(default_factory=set)
    _networks: bool = True
    _attachments: bool = True  # standalone containers may lack an address
    _versions: bool = True  # there may be unused old versions of secrets and configs
    _team_limits: bool = True  # tasks may have outdated limits
    _volumes_at: float | None = 0.0  # when to look at the primary nodes of volumes
    _mesh_at: float | None = 0.0  # when to look at the mesh
    _waiting: set[str] = field(default_factory=set)  # services that lack a port or a virtual IP
    _dependent: set[str] = field(default_factory=set)  # services that wait for other services
    _pods: Mapping[str, Pod] = field(default_factory=dict)  # as in the last round
    _rebalance_at: float | None = None  # when to check whether tasks should move
    _service_wakes: dict[str, float] = field(default_factory=dict)
    _node_wakes: dict[str, float] = field(default_factory=dict)
    _undecided: tuple[set[str], set[str], bool, bool] = field(default_factory=lambda: (set(), set(), False, False))

    def forget(self) -> None:
        """Drops all caches. The next round decides the same without them."""
        self.node_cache, self._agendas = scheduler.NodeCache(self.node_cache.small), {}

    def touch_all(self, snapshot: Snapshot) -> None:
        """Makes the next round look at everything. Needed for a new leader and after a resync of the watch."""
        self.forget()
        self._services.update(snapshot.services.ids())
        self._services.update(snapshot.tasks.service_ids())
        self._nodes.update(snapshot.nodes.ids())
        self._nodes.update(snapshot.tasks.node_ids())
        self._networks = self._versions = self._attachments = self._team_limits = True
        self._volumes_at = self._mesh_at = 0.0
        self.image_holders.touch_all()

    def touch(self, snapshot: Snapshot, changes: Iterable[ObjectChange]) -> None:
        """Records which services and nodes the next round has to look at."""
        nodes: set[str] = set()
        for change in changes:
            obj = change.old if change.new is None else change.new
            if isinstance(obj, Task):
                self._touch_task(snapshot, change, obj)
                continue
            self.image_holders.touch(snapshot, change)
            if _concerns_mesh(change):
                self._mesh_at = 0.0
                self._attachments |= bool(_attachments(change.new))  # they may wait for the node's key
            if isinstance(obj, ServiceRevision):
                self._services.add(obj.service_id)
            self._versions |= bool(change.kind.versioned) or (change.kind is kinds.REVISION and change.new is None)
            if change.kind is kinds.SERVICE:
                self._touch_services([change.id])
                self._versions |= isinstance(change.old, Service) and any(route_secrets(change.old.spec.routes))
            elif isinstance(obj, Network):
                self._networks = True
                if obj.spec.ingress:
                    self._touch_services(snapshot.services.ids())
            elif isinstance(obj, Volume):
                self._volumes_at = 0.0
                self._touch_services(_users(snapshot, obj.spec.name))
            elif change.kind is kinds.NODE:
                self.node_cache.touch(change.id)
                self._attachments |= _attachments(change.old) != _attachments(change.new)
                self._touch_contents(snapshot, change)
                if _matters(change):
                    nodes.add(change.id)
            elif change.kind in (kinds.CLUSTER, kinds.TEAM) and _settings(change.old) != _settings(change.new):
                self.touch_all(snapshot)
        if nodes:
            self._touch_nodes(snapshot, nodes)

    def _touch_task(self, snapshot: Snapshot, change: ObjectChange, task: Task) -> None:
        if _has_only_started(snapshot, change):
            self._services.add(task.service_id)
        else:
            self._touch_slot(task.service_id, slot_key(task))
            self.node_cache.touch(task.node_id)

    def _touch_contents(self, snapshot: Snapshot, change: ObjectChange) -> None:
        """Touches the volumes of a changed node, and the services whose contents may now conflict."""
        old, new = _volume_reports(change.old), _volume_reports(change.new)
        if _matters(change) or old != new:
            self._volumes_at = 0.0
        for name in {name for name, _ in old ^ new}:
            if may_conflict(snapshot, name):
                self._touch_services(_users(snapshot, name))

    def _touch_nodes(self, snapshot: Snapshot, node_ids: set[str]) -> None:
        """Touches nodes and the services that they affect. Takes all nodes at once, because a thousand may fail together."""
        self._nodes |= node_ids
        following = [service.id for service in snapshot.services if mode_of(service).follows_nodes]
        for node_id in node_ids:
            for task in snapshot.tasks.on_node(node_id):
                self._touch_slot(task.service_id, slot_key(task))
            for service_id in following:
                self._touch_slot(service_id, node_id)

    def _touch_slot(self, service_id: str, key: SlotKey) -> None:
        self._services.add(service_id)
        if service_id in self._agendas:
            self._agendas[service_id].wake(key)

    def _touch_services(self, service_ids: Iterable[str]) -> None:
        """Touches all slots of these services."""
        for service_id in service_ids:
            self._services.add(service_id)
            self._agendas.pop(service_id, None)

    def effort(self, snapshot: Snapshot, now: float) -> int:
        """Roughly how many objects the next round will look at."""
        unusual = earliest([self._rebalance_at, self._volumes_at])
        if self._dependent or self._networks or (unusual is not None and unusual <= now):
            return snapshot.size()
        services = self._services | _due(self._service_wakes, now)
        slots = sum(1 + (self._agendas.get(id_) or Agenda()).size(snapshot, id_) for id_ in services)
        fresh = filter(None, map(snapshot.services.get, services - self._agendas.keys()))
        slots += len(snapshot.nodes) * sum(mode_of(service).follows_nodes for service in fresh)
        return slots + len(self._nodes) + snapshot.tasks.unplaced_count()

    def decide(self, snapshot: Snapshot, now: float, steady: float) -> Decision:
        """Decides one round. `now` is the wall-clock time, `steady` the monotonic time.

        Commit the changes in one transaction, or in several in the same order if one would be too large. Call `again` if the
        commit fails."""
        if self._team_limits:
            if renewed := tuple(renew_limits(snapshot)):  # alone, because the other steps change the same tasks
                return Decision(renewed, now)
            self._team_limits = False
        services = self._with_pods(snapshot, self._services | self._dependent | _due(self._service_wakes, now))
        nodes = self._nodes | _due(self._node_wakes, now)
        networks, versions = self._networks, self._versions
        self._undecided = (services | self._waiting, nodes, networks, versions)
        self._services, self._nodes, self._networks, self._versions = set(), set(), False, False

        moved: Sequence[Change] = ()
        if self._volumes_at is not None and self._volumes_at <= now:
            primaries = self.volume_primaries.step(snapshot, now, steady)
            self._volumes_at, moved = primaries.wake_at, primaries.changes
            if moved:
                snapshot, effects = apply_changes(snapshot, moved, None)
                self.touch(snapshot, effects)
                services |= self._with_pods(snapshot, self._services)
        changes = self._keep_mesh(snapshot, now) + self._control(snapshot, services, nodes, now)
        if versions:
            changes += reap_versions(snapshot)
        provisional = snapshot.with_changes(changes) if changes else snapshot
        if nodes and any(map(rebalances_automatically, snapshot.services)):
            self._rebalance_at = now + SETTLE_DELAY
        elif self._rebalance_at is not None and self._rebalance_at <= now:
            moves = rebalance(provisional, now, self.new_id)
            self._rebalance_at = moves.wake_at
            changes += moves.changes
            provisional = provisional.with_changes(moves.changes)
        pending: list[Task] = []
        if services or networks or self._attachments or self._waiting or provisional.tasks.unplaced_count():
            self._attachments = False
            looked_at = set(provisional.services.ids()) if networks else services | self._waiting
            allocated = allocator.step(provisional, looked_at, now, self.rotation).changes
            changes += allocated
            # The scheduler takes the tasks as they are. Indexing them once more would cost a fifth of the round.
            updates = [each for each in allocated if isinstance(each, Update)]
            pending = [each.object for each in updates if isinstance(each.object, Task)]
            if others := [each for each in updates if not isinstance(each.object, Task)]:
                provisional = provisional.with_changes(others)
            self._waiting = {service_id for service_id in looked_at if allocator.waits(provisional, service_id)}
        if provisional.tasks.unplaced_count():
            for kind, id_ in map(key_of_change, [each for each in changes if not isinstance(each, Create | Update)]):
                if kind is kinds.TASK and id_ in snapshot.tasks:  # a task that this round stops counts less on its node
                    self.node_cache.touch(snapshot.tasks[id_].node_id)
            changes += scheduler.step(provisional, now, self.node_cache, pending).changes
        changes += self.image_holders.step(snapshot, now)
        merged = sorted(merge_changes([*moved, *changes]), key=_commit_order)
        return Decision(tuple(merged), self.wake_at())

    def _with_pods(self, snapshot: Snapshot, services: set[str]) -> set[str]:
        """Adds the other services of their pods, and those that have joined or left a pod."""
        before, self._pods = self._pods, pods_of(snapshot)
        if before is not self._pods:
            self._touch_services(changed := before.keys() ^ self._pods.keys())
            services = services | changed
        pods = (pod for known in (before, self._pods) for pod in map(known.get, services) if pod is not None)
        return services | {service.id for pod in pods for service in pod.services}

    def again(self) -> None:
        """Makes the next round repeat the last one, whose changes were not committed."""
        services, nodes, networks, versions = self._undecided
        self._touch_services(services)
        self.node_cache = scheduler.NodeCache(self.node_cache.small)
        self._nodes |= nodes
        self._networks |= networks
        self._versions |= versions
        self._attachments = True
        self._volumes_at = self._mesh_at = 0.0
        self.image_holders.touch_all()

    def wake_at(self) -> float | None:
        """The wall-clock time at which the next round is due even if nothing changes."""
        others = self._rebalance_at, self._volumes_at, self._mesh_at, self.image_holders.wake_at()
        return earliest([*self._service_wakes.values(), *self._node_wakes.values(), *others])

    def _keep_mesh(self, snapshot: Snapshot, now: float) -> list[Change]:
        if self._mesh_at is None or self._mesh_at > now:
            return []
        decision = keep_mesh(snapshot, now)
        self._mesh_at = decision.wake_at
        return list(decision.changes)

    def _control(self, snapshot: Snapshot, services: set[str], nodes: set[str], now: float) -> list[Change]:
        self.budget.observe(snapshot, now)
        changes: list[Change] = []
        for node_id in sorted(nodes):
            decision = orphan_tasks(snapshot, node_id, now)
            changes += decision.changes
            _remember(self._node_wakes, node_id, decision.wake_at)
        room = MAX_ADDED
        for service_id in sorted(services, key=lambda id_: (_is_large(snapshot, id_), id_)):
            if not room:
                self._services.add(service_id)  # it may lack replicas, and no event would trigger another round
            agenda = self._agendas.pop(service_id, None) or Agenda()
            decision = reconcile_service(
                snapshot, service_id, now, agenda, new_id=self.new_id, budget=self.budget, room=room
            )
            room = max(0, room - sum(isinstance(change, Create) for change in decision.changes))
            changes += decision.changes
            _remember(self._service_wakes, service_id, decision.wake_at)
            service = snapshot.services.get(service_id)
            if service is not None and (service.removing or self._skips_idle_slots(service)):
                self._agendas[service_id] = agenda
            (self._dependent.add if service is not None and service.waiting else self._dependent.discard)(service_id)
        return changes

    def _skips_idle_slots(self, service: Service) -> bool:
        """The slots of pods and of ordered services depend on other slots."""
        return mode_of(service).skips_idle_slots and service.id not in self._pods and not service.spec.ordered


def _has_only_started(snapshot: Snapshot, change: ObjectChange) -> bool:
    """Whether a task that is alone in its slot has started to serve, while its service has no update.

    Its slot was idle before or is still open, and its node's tally is the same. In a large deployment this is every
    second change."""
    old, new = change.old, change.new
    if not isinstance(old, Task) or not isinstance(new, Task):
        return False
    service = snapshot.services.get(new.service_id)
    return (
        TASK_STATE_ASSIGNED <= old.status.state < TASK_STATE_RUNNING
        and is_serving(new)
        and old.desired_state == new.desired_state
        and service is not None
        and not service.update_status.state
        and len(snapshot.tasks.in_slot(service.id, slot_key(new))) == 1
    )


def _is_large(snapshot: Snapshot, service_id: str) -> bool:
    """Large services come last in a round, so that small ones do not wait for them."""
    service = snapshot.services.get(service_id)
    return service is not None and current_replicas(service) > MAX_ADDED


def _commit_order(change: Change) -> int:
    """Removals go first, because a later step may have given a freed name or address away. Tasks go last, because a large
    round takes several entries, and they rely on the other objects."""
    return 1 + isinstance(change.object, Task) if isinstance(change, Create | Update) else 0


def _due(wakes: dict[str, float], now: float) -> set[str]:
    return {key for key, at in wakes.items() if at <= now}


def _remember(wakes: dict[str, float], key: str, at: float | None) -> None:
    if at is None:
        wakes.pop(key, None)
    else:
        wakes[key] = at


def _matters(change: ObjectChange) -> bool:
    """Whether a change of a node can affect decisions: its state, availability, role, labels, platform or drivers differ."""
    return _traits(change.old) != _traits(change.new)


def _concerns_mesh(change: ObjectChange) -> bool:
    return change.kind in (kinds.CLUSTER, kinds.NETWORK) or mesh_traits(change.old) != mesh_traits(change.new)


def _attachments(obj: object) -> Sequence[AttachmentRequest]:
    return obj.description.attachments if isinstance(obj, Node) else ()


def _volume_reports(obj: object) -> set[tuple[str, bytes]]:
    """All of a node's reports about volumes, each with the name of its volume."""
    if not isinstance(obj, Node):
        return set()
    description = obj.description
    reports = description.volumes, description.used_volumes, description.contents
    return {(each.name, each.SerializeToString()) for kind in reports for each in kind}


def _users(snapshot: Snapshot, volume: str) -> Iterable[str]:
    """The services that may mount the volume of this name."""
    for service in snapshot.services:
        if any(mount.source == volume or "{{" in mount.source for mount in service.spec.task.container.mounts):
            yield service.id


def _settings(obj: object) -> ClusterSpec | TeamSpec | None:
    """Settings that concern many services, for example the task history limit or the constraints of a team."""
    return obj.spec if isinstance(obj, Cluster | Team) else None


def _traits(obj: object) -> Sequence[object] | None:
    if not isinstance(obj, Node):
        return None
    description = obj.description
    return (
        obj.status.state,
        obj.status.cause,
        obj.status.epoch,
        obj.spec.availability,
        description.shutting_down,
        obj.role,
        dict(obj.spec.labels),
        dict(description.engine_labels),
        description.os,
        description.architecture,
        description.hostname,
        list(description.volume_drivers),
    )

"""Decides each round of the control loop. It does no I/O and reads no clock, so a simulation can drive it too.

A round looks at all services and nodes that changed since the last round. It runs the controllers, then the allocator, then
the scheduler. The allocator gives out addresses and ports. Each of these *steps* works on the state that the previous one
would lead to (`Snapshot.with_changes`). So a single transaction can create a service's first tasks, give them addresses and
assign them to nodes.

The core remembers what has changed, and when to look at each service again (`backlog`). So it must be
notified of every change (`touch`) before it decides on a snapshot that contains it.

If a service, node or step raises an exception, the round skips only that one, and a later round retries it (`Faults`).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import current_replicas
from swarm.v1.types_pb2 import (
    Service,
    Task,
)

from orchestrator.core import allocator, scheduler
from orchestrator.core.controllers.agenda import Agenda
from orchestrator.core.controllers.backlog import Backlog, ChangeRecorder, quorum_service_ids
from orchestrator.core.controllers.dependencies import awaited_dependency
from orchestrator.core.controllers.leases import TaskLeases
from orchestrator.core.controllers.losses import ReplacementBudget
from orchestrator.core.controllers.mesh import maintain_mesh
from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.moves import SETTLE_DELAY, rebalance, rebalances_automatically
from orchestrator.core.controllers.nodes import orphan_tasks_of_removed_or_dead_node
from orchestrator.core.controllers.reaper import reap_secrets_and_configs, reap_service
from orchestrator.core.controllers.services import reconcile_service
from orchestrator.core.controllers.team_limits import update_team_limits
from orchestrator.core.controllers.volumes.primaries import VOLUMES_STEP, VolumePrimaries
from orchestrator.core.images.holders import ImageHolders
from orchestrator.core.queries.pods import Pod, pods_of, raise_suppressed_pod_error
from orchestrator.core.store import (
    Change,
    Create,
    Decision,
    ObjectChange,
    Snapshot,
    Update,
    earliest,
    kinds,
    merge_changes,
)
from orchestrator.core.store.faults import STRICT, Faults, Guard
from orchestrator.core.store.snapshot import apply_changes
from orchestrator.core.volumes.discarding import plan_anonymous_volume_cleanup
from orchestrator.core.volumes.given_volumes import record_volumes_of_removed_tasks
from orchestrator.core.volumes.left_directories import record_directories_of_removed_services

MAX_ADDED = 200  # replicas of all services in one round; all other writes wait while its entry is applied
RETRY_DELAY = 1.0  # seconds between two rounds without events, while an object raises exceptions
SLOTS_PER_SERVICE = 10  # a service costs a round about as much as so many slots
SPEC_BYTES_PER_SLOT = 64  # so many bytes of a service's spec cost a round about as much as one slot
STEP = "the controller"

type _ChangesByGuard = dict[Guard, Sequence[Change]]  # changes, by the guard under which they were decided


@dataclass
class ControlCore:
    """Decides the rounds of the control loop, and remembers between rounds what has changed.

    A new leader starts with a new core and calls `touch_all`."""

    new_id: Callable[[], str]
    rotation: allocator.Rotation = field(default_factory=allocator.Rotation)
    budget: ReplacementBudget = field(default_factory=ReplacementBudget)
    volume_primaries: VolumePrimaries = field(default_factory=VolumePrimaries)
    task_leases: TaskLeases = field(default_factory=TaskLeases)
    image_holders: ImageHolders = field(default_factory=ImageHolders)
    node_cache: scheduler.NodeCache = field(default_factory=scheduler.NodeCache)
    faults: Faults = STRICT
    backlog: Backlog = field(default_factory=Backlog)
    _retry_at: float | None = None  # replaces the other times, because work that raised an exception is always due
    _waiting: set[str] = field(default_factory=set)  # services that lack a port or a virtual IP
    _dependent: dict[str, str] = field(default_factory=dict)  # waiting service → the first service that it awaits
    _pods: Mapping[str, Pod] = field(default_factory=dict)  # as in the last round
    # The services, nodes, `networks` and `versions` that the last round took from the backlog.
    _last_round: tuple[set[str], set[str], bool, bool] = field(default_factory=lambda: (set(), set(), False, False))

    def drop_caches(self) -> None:
        """Clears the cache of node loads, and the records of the slots and volumes that need no work.

        Later rounds make the same decisions, only more slowly."""
        self.node_cache, self.backlog.agendas = scheduler.NodeCache(self.node_cache.small), {}
        self.volume_primaries.settled_volumes.clear()

    def touch_all(self, snapshot: Snapshot) -> None:
        """Makes the next round look at every service, node and volume.

        Call this on a new leader, and if the watch on the store has missed changes."""
        self.drop_caches()
        self.backlog.touch_all(snapshot)
        self.task_leases.touch(self.backlog.nodes)
        self.image_holders.touch_all()

    def touch(self, snapshot: Snapshot, changes: Iterable[ObjectChange]) -> None:
        """Records which services and nodes the next round has to look at."""
        recorder = ChangeRecorder(
            snapshot, self.backlog, self.node_cache, self.task_leases, self.volume_primaries, self.image_holders
        )
        with self.faults.guard(STEP):
            recorder.record_changes(changes)
            if not recorder.affects_everything:
                return
        self.touch_all(snapshot)  # also after an exception, whose cause the round will find

    def estimate_round_size(self, snapshot: Snapshot, now: float) -> int:
        """Roughly how many objects the next round will look at. The loop decides a large round on a thread."""
        if not self.faults.found:
            with self.faults.guard(STEP):
                return self._estimate_round_size(snapshot, now)
        return snapshot.object_count()

    def _estimate_round_size(self, snapshot: Snapshot, now: float) -> int:
        services = self.backlog.due_service_ids(now)
        specs = sum(each.ByteSize() for each in filter(None, map(snapshot.services.get, services)))
        overhead = SLOTS_PER_SERVICE * len(services) + specs // SPEC_BYTES_PER_SLOT
        unusual = earliest([self.backlog.rebalance_at, self.backlog.volumes_at])
        if self._dependent or self.backlog.networks or (unusual is not None and unusual <= now):
            return overhead + snapshot.object_count()
        slots = sum((self.backlog.agendas.get(id_) or Agenda()).estimate_slot_count(snapshot, id_) for id_ in services)
        fresh = filter(None, map(snapshot.services.get, services - self.backlog.agendas.keys()))
        slots += len(snapshot.nodes) * sum(mode_of(service).follows_nodes for service in fresh)
        unplaced = snapshot.tasks.unplaced_count()
        return overhead + slots + len(self.backlog.nodes) + unplaced + self.node_cache.estimate_recount_size(snapshot)

    def decide(self, snapshot: Snapshot, now: float, steady: float) -> Decision:
        """Decides one round. `now` is the wall-clock time, `steady` the monotonic time.

        Commit the changes in one transaction, or in several in the same order if one would be too large. If the commit
        fails, call `repeat_last_round`."""
        if renewed := self._team_limit_updates_if_due(snapshot):  # alone, because the other steps change the same tasks
            return Decision(renewed, now)
        services = self._with_pod_and_quorum_members(snapshot, self.backlog.due_service_ids(now))
        if dependent := {waiting for waiting, awaited in self._dependent.items() if awaited in services}:
            services |= self._with_pod_and_quorum_members(snapshot, dependent)
        nodes = self.backlog.due_node_ids(now)
        networks, versions = self.backlog.networks, self.backlog.versions
        self._last_round = (services | self._waiting, nodes, networks, versions)
        self.backlog.services, self.backlog.nodes, self.backlog.networks = set(), set(), False

        moved = [*self._decide_volume_primaries(snapshot, now, steady), *self._update_leases(snapshot, now, steady)]
        if moved:
            snapshot, effects = apply_changes(snapshot, moved, None)
            self.touch(snapshot, effects)
            services |= self._with_pod_and_quorum_members(snapshot, self.backlog.services)
        snapshot, discarded = _apply_guarded_changes(
            snapshot,
            self._discard_anonymous_volumes(snapshot, now)
            | self._record_directories_of_removed_services(snapshot, services),
        )
        parts = {
            **self._maintain_mesh(snapshot, now),
            **self._run_node_and_service_controllers(snapshot, services, nodes, now),
        }
        provisional, controlled = _apply_guarded_changes(snapshot, parts | self._reap_secrets_and_configs(snapshot))
        provisional, moves = _apply_guarded_changes(
            provisional, self._schedule_or_run_rebalancing(provisional, now, nodes_changed=bool(nodes))
        )
        changes = [*controlled, *moves]
        pending: list[Task] = []
        if services or networks or self.backlog.attachments or self._waiting or provisional.tasks.unplaced_count():
            looked_at = set(provisional.services.ids()) if networks else services | self._waiting
            provisional, allocated, pending = self._allocate_addresses_and_ports(provisional, looked_at, now)
            changes += allocated
        self.backlog.placing_at = None
        if provisional.tasks.unplaced_count():
            self.node_cache.touch_nodes_affected_by_changes(snapshot, changes)
            if begun := self.volume_primaries.begin_moves_for_new_tasks(provisional, now, self.faults, self.new_id):
                provisional, changes = provisional.with_changes(begun), [*changes, *begun]
            placed = scheduler.step(provisional, now, self.node_cache, pending, self.faults)
            changes, self.backlog.placing_at = [*changes, *placed.changes], placed.wake_at
        with self.faults.guard("the replication of images"):
            changes += self.image_holders.step(snapshot, now)
        with self.faults.guard(VOLUMES_STEP):
            changes += record_volumes_of_removed_tasks(snapshot, provisional, controlled)
        self._schedule_retries_after_exceptions(now)
        merged = sorted(merge_changes([*moved, *discarded, *changes]), key=_commit_order)
        return Decision(tuple(merged), self.wake_at())

    def _schedule_retries_after_exceptions(self, now: float) -> None:
        """Makes the next round retry the services, nodes and volumes that raised an exception.

        If a whole step raised one, its work is still in the backlog, so the next round repeats it anyway."""
        self.faults.end_round()
        self._retry_at = now + RETRY_DELAY if self.faults.found else None
        for fault in self.faults.found:
            self.backlog.attachments = True
            if fault.kind is kinds.SERVICE:
                self.backlog.service_wakes[fault.id] = now
            elif fault.kind is kinds.NODE:
                self.backlog.node_wakes[fault.id] = now
                self.node_cache.touch(fault.id)
            else:
                self.backlog.volumes_at = now
                self.image_holders.touch_all()

    def _team_limit_updates_if_due(self, snapshot: Snapshot) -> tuple[Change, ...]:
        if self.backlog.team_limits:
            with self.faults.guard("the controller of teams' limits"):
                if renewed := tuple(update_team_limits(snapshot)):
                    return renewed
                self.backlog.team_limits = False
        return ()

    def _decide_volume_primaries(self, snapshot: Snapshot, now: float, steady: float) -> Sequence[Change]:
        if self.backlog.volumes_at is not None and self.backlog.volumes_at <= now:
            with self.faults.guard(VOLUMES_STEP):
                primaries = self.volume_primaries.step(snapshot, now, steady, self.faults, self.new_id)
                self.backlog.volumes_at = primaries.wake_at
                return primaries.changes
        return ()

    def _update_leases(self, snapshot: Snapshot, now: float, steady: float) -> Sequence[Change]:
        with self.faults.guard("the controller of singletons"):
            return self.task_leases.step(snapshot, now, steady)
        return ()

    def _discard_anonymous_volumes(self, snapshot: Snapshot, now: float) -> _ChangesByGuard:
        parts: _ChangesByGuard = {}
        if self.backlog.discards:
            with (guard := self.faults.guard(VOLUMES_STEP)):
                parts[guard], self.backlog.discards = list(plan_anonymous_volume_cleanup(snapshot, now)), False
        return parts

    def _record_directories_of_removed_services(self, snapshot: Snapshot, services: Iterable[str]) -> _ChangesByGuard:
        """Records the host directories of removed services, so that their replacements start on the same nodes."""
        parts: _ChangesByGuard = {}
        with (guard := self.faults.guard("the tracking of bind mounts")):
            parts[guard] = list(record_directories_of_removed_services(snapshot, services))
        return parts

    def _reap_secrets_and_configs(self, snapshot: Snapshot) -> _ChangesByGuard:
        parts: _ChangesByGuard = {}
        if self.backlog.versions:
            with (guard := self.faults.guard("the reaper of secrets and configs")):
                parts[guard], self.backlog.versions = reap_secrets_and_configs(snapshot), False
        return parts

    def _schedule_or_run_rebalancing(self, snapshot: Snapshot, now: float, *, nodes_changed: bool) -> _ChangesByGuard:
        parts: _ChangesByGuard = {}
        with (guard := self.faults.guard("rebalancing")):
            if nodes_changed and any(map(rebalances_automatically, snapshot.services)):
                self.backlog.rebalance_at = now + SETTLE_DELAY
            elif self.backlog.rebalance_at is not None and self.backlog.rebalance_at <= now:
                moves = rebalance(snapshot, now, self.new_id)
                parts[guard], self.backlog.rebalance_at = moves.changes, moves.wake_at
        return parts

    def _allocate_addresses_and_ports(
        self, snapshot: Snapshot, services: set[str], now: float
    ) -> tuple[Snapshot, Sequence[Change], list[Task]]:
        """Runs the allocator. Returns the resulting snapshot, the changes, and the tasks that have become PENDING.

        The returned snapshot still has these tasks as NEW."""
        self.backlog.attachments = False
        changes = allocator.step(snapshot, services, now, self.rotation, self.faults).changes
        # The scheduler takes the tasks as they are. Indexing them once more would cost a fifth of the round.
        updates = [each for each in changes if isinstance(each, Update)]
        if others := [each for each in updates if not isinstance(each.object, Task)]:
            snapshot = snapshot.with_changes(others)
        self._waiting = set()
        for service_id in services:
            with self.faults.guard(allocator.STEP, kinds.SERVICE, service_id):
                if allocator.lacks_port_or_virtual_ip(snapshot, service_id):
                    self._waiting.add(service_id)
        return snapshot, changes, [each.object for each in updates if isinstance(each.object, Task)]

    def _with_pod_and_quorum_members(self, snapshot: Snapshot, services: set[str]) -> set[str]:
        """These service ids, plus those of all services in the same pod or quorum.

        A pod is a service and its sidecars. A quorum is a group of tasks that needs a majority to work, as in etcd."""
        services = self._with_pod_members(snapshot, services)
        peers = {peer for id_ in services for peer in quorum_service_ids(snapshot, snapshot.services.get(id_))}
        return services if peers <= services else self._with_pod_members(snapshot, services | peers)

    def _with_pod_members(self, snapshot: Snapshot, services: set[str]) -> set[str]:
        """These service ids, plus those of the other services in their pods.

        A pod is a service and its sidecars. Services that have just joined or left a pod are added too."""
        before, self._pods = self._pods, pods_of(snapshot)
        if before is not self._pods:
            self.backlog.touch_services(changed := before.keys() ^ self._pods.keys())
            services = services | changed
        pods = (pod for known in (before, self._pods) for pod in map(known.get, services) if pod is not None)
        return services | {service.id for pod in pods for service in pod.services}

    def repeat_last_round(self) -> None:
        """Makes the next round repeat the last one, whose changes were not committed."""
        services, nodes, networks, versions = self._last_round
        self.backlog.touch_services(services)
        self.node_cache = scheduler.NodeCache(self.node_cache.small)
        self.backlog.nodes |= nodes
        self.backlog.networks |= networks
        self.backlog.versions |= versions
        self.backlog.attachments = self.backlog.discards = True
        self.backlog.volumes_at = self.backlog.mesh_at = 0.0
        self.image_holders.touch_all()

    def wake_at(self) -> float | None:
        """The wall-clock time at which the next round is due even if nothing changes."""
        at = earliest([self.backlog.next_due_at(), self.image_holders.wake_at(), self.task_leases.wake_at()])
        return at if self._retry_at is None else self._retry_at

    def _maintain_mesh(self, snapshot: Snapshot, now: float) -> _ChangesByGuard:
        parts: _ChangesByGuard = {}
        if self.backlog.mesh_at is not None and self.backlog.mesh_at <= now:
            with (guard := self.faults.guard("the controller of encryption keys")):
                decision = maintain_mesh(snapshot, now)
                parts[guard], self.backlog.mesh_at = decision.changes, decision.wake_at
        return parts

    def _run_node_and_service_controllers(
        self, snapshot: Snapshot, services: set[str], nodes: set[str], now: float
    ) -> _ChangesByGuard:
        self.budget.refresh_from_lost_nodes(snapshot, now)
        parts: _ChangesByGuard = {}
        for node_id in sorted(nodes):
            with (guard := self.faults.guard(STEP, kinds.NODE, node_id)):
                decision = orphan_tasks_of_removed_or_dead_node(snapshot, node_id, now)
                parts[guard] = decision.changes
                _set_or_clear_wake_time(self.backlog.node_wakes, node_id, decision.wake_at)
        room, of_members = MAX_ADDED, snapshot  # a member must see what this round has decided for the others
        for service_id in sorted(services, key=lambda id_: (self._has_many_replicas(snapshot, id_), id_)):
            if not room:
                self.backlog.services.add(service_id)  # it may lack replicas, and no event would trigger another round
            with (guard := self.faults.guard(STEP, kinds.SERVICE, service_id)):
                has_peers = len(quorum_service_ids(snapshot, snapshot.services.get(service_id))) > 1
                parts[guard] = self._reconcile_or_reap_service(
                    of_members if has_peers else snapshot, service_id, now, room
                )
                if has_peers and parts[guard]:
                    of_members = of_members.with_changes(parts[guard])
                room = max(0, room - sum(isinstance(change, Create) for change in parts[guard]))
        return parts

    def _reconcile_or_reap_service(
        self, snapshot: Snapshot, service_id: str, now: float, room: int
    ) -> Sequence[Change]:
        agenda, service = self.backlog.agendas.pop(service_id, None) or Agenda(), snapshot.services.get(service_id)
        if service is None or service.removing:  # this reads no spec, so a service whose spec raises can be removed
            decision = reap_service(snapshot, service_id, agenda.begin_round(snapshot, service_id))
        else:
            raise_suppressed_pod_error(snapshot, service_id)
            decision = reconcile_service(
                snapshot, service_id, now, agenda, new_id=self.new_id, budget=self.budget, room=room
            )
        _set_or_clear_wake_time(self.backlog.service_wakes, service_id, decision.wake_at)
        if service is not None and (service.removing or self._may_skip_idle_slots(service)):
            self.backlog.agendas[service_id] = agenda
        self._dependent.pop(service_id, None)
        if service is not None and (awaited := awaited_dependency(snapshot, service, now)):
            self._dependent[service_id] = awaited.id
        return decision.changes

    def _has_many_replicas(self, snapshot: Snapshot, service_id: str) -> bool:
        """Whether the service has more than MAX_ADDED replicas.

        Large services come last in a round, so that small ones do not wait for them."""
        with self.faults.guard(STEP, kinds.SERVICE, service_id):
            service = snapshot.services.get(service_id)
            return service is not None and current_replicas(service) > MAX_ADDED
        return False

    def _may_skip_idle_slots(self, service: Service) -> bool:
        """Whether a round may skip the service's slots that have not changed and need no work.

        The service's mode must allow it, and no slot may depend on another. Slots depend on others if the service has
        sidecars, is a sidecar, belongs to a quorum such as etcd, or starts its replicas in order."""
        is_alone = service.id not in self._pods and not service.spec.ordered and not quorum_of(service.spec)
        return mode_of(service).skips_idle_slots and is_alone


def _apply_guarded_changes(snapshot: Snapshot, parts: _ChangesByGuard) -> tuple[Snapshot, list[Change]]:
    """Applies the changes to the snapshot, and returns the new snapshot and the applied changes.

    If the store refuses the changes of one service or step, the error is recorded in `Faults`, and only those changes are
    skipped."""
    changes = [change for part in parts.values() for change in part]
    with suppress(Exception):  # the slow way finds its cause
        return snapshot.with_changes(changes) if changes else snapshot, changes
    changes = []
    for guard, part in parts.items():
        with guard:
            snapshot = snapshot.with_changes(part)
            changes += part
    return snapshot, changes


def _commit_order(change: Change) -> int:
    """The sort key of a change within a round.

    Removals go first, because a later step may have reused a freed name or address. Tasks go last, because they refer
    to other objects, and a large round is committed in several log entries."""
    return 1 + isinstance(change.object, Task) if isinstance(change, Create | Update) else 0


def _set_or_clear_wake_time(wakes: dict[str, float], key: str, at: float | None) -> None:
    if at is None:
        wakes.pop(key, None)
    else:
        wakes[key] = at

"""One service and its slots in one snapshot of the store, as the service controllers see them.

A task is *current* while its desired state is READY or RUNNING, even if it has exited and is not replaced yet. If a slot has
two current tasks, the newest will replace the older one. A task is *leaving* from the time when it is marked for shutdown
until it has stopped.

A task's *successor* is the next task of its slot. A *pod* is a main service and its sidecars, whose tasks run together.
A *singleton* is a service whose task must never run twice. Such a task needs a *lease*, a permission to run that
expires unless the managers renew it.
"""

import enum
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from swarm.basics.clock import timestamp
from swarm.rules.task_causes import is_out_of_service
from swarm.specs.networking.ports import port_key
from swarm.specs.scheduling.constraints import Constraint
from swarm.specs.scheduling.declarations import is_singleton
from swarm.specs.scheduling.modes import MAX_REPLICAS
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    NODE_STATE_DOWN,
    TASK_STATE_ASSIGNED,
    TASK_STATE_NEW,
    TASK_STATE_PENDING,
    TASK_STATE_RUNNING,
    TASK_STATE_SHUTDOWN,
    UPDATE_STATE_ROLLBACK_STARTED,
    PortConfig,
    RestartPolicy,
    Service,
    ServiceRevision,
    Task,
    TaskSpec,
    TaskState,
    TaskStatus,
    UpdateOrder,
)

from orchestrator.core.controllers.expectations import ReadinessPlanner
from orchestrator.core.controllers.losses import ReplacementBudget
from orchestrator.core.queries.node_filters import all_node_requirements
from orchestrator.core.queries.pods import (
    is_update_waiting_or_paused,
    merged_pod_revision,
    next_sidecar_revision_ids,
    sidecar_revisions_of,
    sidecars_of,
)
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.singletons import may_hold_lease
from orchestrator.core.queries.task_networks import is_ingress_port, needs_ingress
from orchestrator.core.services import sole_writers
from orchestrator.core.services.revisions import (
    constraints_let_task_stay_on_node,
    differs_only_in_constraints,
    requires_new_tasks,
)
from orchestrator.core.services.roles import with_data_role
from orchestrator.core.services.update_defaults import default_update_order
from orchestrator.core.services.upgrades import DataSettings
from orchestrator.core.services.watching import longer_monitoring_ends_at
from orchestrator.core.store import Change, Create, SetDesiredState, Snapshot, copy_of
from orchestrator.core.store.states import is_confirmed_stopped, is_ended, is_wanted
from orchestrator.core.store.task_table import SlotKey, slot_key
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.contents import contents_conflict_on_node
from orchestrator.core.volumes.primary_nodes import (
    has_templated_mounts,
    must_service_stop_for_move_or_failover,
    volumes_with_primary,
)
from orchestrator.core.volumes.shared_storage import blocks_next_task
from orchestrator.core.volumes.slots import local_volume_names


class NodeCondition(enum.Enum):
    """The condition of a task's node."""

    OK = enum.auto()  # also if the task has no node yet
    DRAINING = enum.auto()  # the node is drained, or its host is shutting down
    LOST = enum.auto()  # the node is down; the task may still run there
    GONE = enum.auto()  # the node was removed from the swarm
    DATA_MOVING = enum.auto()  # the tasks have to stop: a volume leaves the node, or has newer files elsewhere


@dataclass
class Slot:
    """One slot of a service with its tasks, oldest first."""

    key: SlotKey
    tasks: tuple[Task, ...]
    current: list[Task] = field(default_factory=list)
    leaving: list[Task] = field(default_factory=list)

    @property
    def newest(self) -> Task:
        """The newest task that is not marked for shutdown. The slot must have one."""
        return self.current[-1]

    @property
    def older(self) -> list[Task]:
        """The tasks that `newest` will replace, and that are not marked for shutdown yet."""
        return self.current[:-1]

    @property
    def is_canary(self) -> bool:
        return bool(self.current) and self.current[-1].canary


@dataclass
class ServiceState:
    """One service in one snapshot, with queries about its tasks."""

    snapshot: Snapshot
    service: Service
    revision: ServiceRevision
    now: float  # wall clock
    is_canary: bool = field(default=False, kw_only=True)  # see `canaries.canary_as_service`
    stopping: set[SlotKey] = field(default_factory=set, init=False)  # the members of a quorum that this round stops
    _outdated: dict[str, bool] = field(default_factory=dict, init=False)
    _constrained: dict[str, bool] = field(default_factory=dict, init=False)
    _conditions: dict[tuple[str, int], NodeCondition] = field(default_factory=dict, init=False)

    @cached_property
    def default_order(self) -> UpdateOrder.ValueType:
        return default_update_order(self.snapshot, self.service)

    @cached_property
    def is_sole_writer(self) -> bool:
        return sole_writers.is_sole_writer(self.snapshot, self.service)

    @cached_property
    def never_overlaps_tasks(self) -> bool:
        return sole_writers.never_overlaps_tasks(self.snapshot, self.service)

    @cached_property
    def crash_watch_ends_at(self) -> float | None:
        """The wall-clock time until which an update waits to see whether its first new task crashes, or None.

        An update waits like this only if the tasks have neither an open port nor a health check to show that they work."""
        return longer_monitoring_ends_at(self.snapshot, self.service, self.now)

    @cached_property
    def sidecars(self) -> Sequence[Service]:
        """The sidecar services. Empty unless this is the main service of a pod."""
        return sidecars_of(self.snapshot, self.service.id)

    @cached_property
    def is_rolling_back(self) -> bool:
        """Whether a rollback replaces the tasks: that of the service, or of one of its sidecars."""
        return any(each.update_status.state == UPDATE_STATE_ROLLBACK_STARTED for each in (self.service, *self.sidecars))

    @cached_property
    def spec_with_sidecars(self) -> TaskSpec:
        """The task spec, with the volumes and constraints of the sidecars."""
        return merged_pod_revision(
            self.revision, (self.snapshot.revisions[each.revision_id] for each in self.sidecars)
        ).spec.task

    @cached_property
    def constraints(self) -> Sequence[Constraint]:
        return all_node_requirements(self.snapshot, self.service.id, self.spec_with_sidecars).constraints

    @cached_property
    def _host_ports(self) -> list[PortConfig]:
        return [port for port in self.service.spec.ports if not is_ingress_port(port)]

    @cached_property
    def _ingress_id(self) -> str:
        """The id of the ingress network if the service's tasks need an address on it. Empty otherwise."""
        ingress = self.snapshot.networks.ingress() if needs_ingress(self.service) else None
        return "" if ingress is None else ingress.id

    def slots(self, keys: Iterable[SlotKey] | None = None) -> list[Slot]:
        """The slots that have tasks, sorted by key: all, or those with the given keys."""
        found = [self._build_slot(key, tasks) for key, tasks in self.snapshot.tasks.slots(self.service.id, keys)]
        found.sort(key=lambda slot: slot.key)
        return found

    def _build_slot(self, key: SlotKey, tasks: tuple[Task, ...]) -> Slot:
        slot = Slot(key, tasks)
        if len(tasks) == 1 and is_wanted(tasks[0]):
            slot.current.append(tasks[0])  # the quick path for nearly all slots
            return slot
        for task in tasks:
            if is_wanted(task):
                slot.current.append(task)
            elif not self.no_longer_blocks_successor(task):
                slot.leaving.append(task)
        return slot

    @cached_property
    def has_anonymous_data(self) -> bool:
        return anonymous.has_anonymous_data(self.snapshot, self.service)

    @cached_property
    def anonymous_data_path(self) -> str:
        """The path at which the service's tasks write to an anonymous volume. Empty if they do not."""
        return anonymous.path_with_inherited_data(self.snapshot, self.service)

    def why_anonymous_data_forces_stop_first(self, key: SlotKey) -> str:
        """A message that says why the slot's old task must stop first: the next task may inherit its anonymous volume.

        Empty if no task has written to such a volume. The slot's own tasks are checked before the whole service, because a
        task's status shows a write sooner than its node's report does."""
        own = (
            each.volume.target for each in anonymous.anonymous_volumes_pinning_slot(self.snapshot, self.service, key)
        )
        path = next(own, "") or self.anonymous_data_path
        return path and f"the new task reuses the anonymous volume at {path}"

    def has_anonymous_data_in_slot(self, key: SlotKey) -> bool:
        return bool(anonymous.anonymous_volumes_pinning_slot(self.snapshot, self.service, key))

    @cached_property
    def _may_have_per_slot_volumes(self) -> bool:
        has_namesakes = bool(self.snapshot.volumes.namesakes_used_by_service(self.service.spec.name))
        return has_templated_mounts(self.spec_with_sidecars) or has_namesakes or self.has_anonymous_data

    def _must_stop_by_node_losing_volumes(self, slot: int) -> dict[str, bool]:
        """Maps each node that a volume of the slot will leave to whether the tasks there have to stop now."""
        spec = self.spec_with_sidecars
        if not (spec.container.mounts or self.has_anonymous_data):
            return {}
        primaries = [volume.home for volume in volumes_with_primary(self.snapshot, spec, self.service.spec.name, slot)]
        leaving = {primary.node_id: False for primary in primaries if primary.next_node_id}
        return leaving | {
            primary.node_id: True
            for primary in primaries
            if must_service_stop_for_move_or_failover(primary, self.service.id)
        }

    def node_condition(self, task: Task) -> NodeCondition:
        key = task.node_id, task.slot if self._may_have_per_slot_volumes else 0
        found = self._conditions.get(key)
        if found is None:
            found = self._conditions[key] = self._find_node_condition(*key)
        if task.status.state < TASK_STATE_ASSIGNED:  # it holds no data yet, and the scheduler checks its volumes
            waits_for_boot = found is NodeCondition.DRAINING and self.is_shutting_down(task)
            return NodeCondition.OK if found is NodeCondition.DATA_MOVING or waits_for_boot else found
        return (
            NodeCondition.DATA_MOVING
            if found in (NodeCondition.OK, NodeCondition.DRAINING) and self._uses_outdated_volume(task)
            else found
        )

    def is_shutting_down(self, task: Task) -> bool:
        """Whether the host of the task's node is shutting down. The node must exist."""
        return self.snapshot.nodes[task.node_id].description.shutting_down

    def must_stop_even_without_successor(self, task: Task) -> bool:
        """Whether a task on a draining node stops even if no other task can take its place.

        That applies in three cases. A host that shuts down cannot wait. A task with low priority, such as one in a test
        clone of a stack, must not delay a node's maintenance. A task of `service run` is never replaced."""
        is_one_off = self.service.spec.task.HasField("one_off")
        return self.is_shutting_down(task) or is_one_off or has_low_priority(self.snapshot, task.service_name)

    def is_about_to_stop(self, task: Task) -> bool:
        """Whether a serving task is about to stop: its slot is in `stopping`, its host shuts down, or its volume moves."""
        is_taken = slot_key(task) in self.stopping
        return is_taken or self.is_shutting_down(task) or self.node_condition(task) is NodeCondition.DATA_MOVING

    def _uses_outdated_volume(self, task: Task) -> bool:
        """Whether the task must stop, because another node or a backup has a newer or diverged copy of one of its volumes."""
        revision = (
            self.revision if task.revision_id == self.revision.id else self.snapshot.revisions.get(task.revision_id)
        )
        if revision is None or not revision.spec.task.container.mounts:
            return False
        for source in local_volume_names(self.snapshot, revision.spec.task, with_fresh=False):
            name = in_slot(source, task.service_name, task.slot)
            conflict = (
                contents_conflict_on_node(self.snapshot, name, self.snapshot.nodes[task.node_id])
                if task.node_id
                else None
            )
            if conflict is not None and conflict.chosen is not None and conflict.stops_tasks:
                return True
        return False

    def _find_node_condition(self, node_id: str, slot: int) -> NodeCondition:
        if not node_id:
            return NodeCondition.OK
        node = self.snapshot.nodes.get(node_id)
        if node is None:
            return NodeCondition.GONE
        if node.status.state == NODE_STATE_DOWN:
            return NodeCondition.LOST
        moving = self._must_stop_by_node_losing_volumes(slot)
        if node.description.shutting_down and not moving.get(node_id):
            return NodeCondition.DRAINING
        if node_id in moving:  # on a drained node the tasks keep running until their volume has a copy elsewhere
            return NodeCondition.DATA_MOVING if moving[node_id] else NodeCondition.OK
        return NodeCondition.DRAINING if node.spec.availability == AVAILABILITY_DRAIN else NodeCondition.OK

    def no_longer_blocks_successor(self, task: Task) -> bool:
        """Whether an old task no longer keeps its successor from starting, because it has stopped or its node is lost.

        A task with a lease blocks its successor for as long as it may hold that lease."""
        if task.lease:
            return not may_hold_lease(task)
        if self.must_wait_for_node_of(task):
            return False
        if is_confirmed_stopped(task) or is_ended(task):
            return True
        condition = self.node_condition(task)
        if condition is NodeCondition.LOST and is_out_of_service(self.snapshot.nodes[task.node_id]):
            return not self.writes_to_shared_storage  # the task still reaches that, and no lease stops it
        return condition in (NodeCondition.LOST, NodeCondition.GONE)

    def must_wait_for_node_of(self, task: Task) -> bool:
        """Whether the slot's next task must wait until this task's node returns or is removed.

        That applies if this task may still write to shared storage that allows only one writer."""
        return blocks_next_task(self.snapshot, task) and self.is_sole_writer

    @cached_property
    def writes_to_shared_storage(self) -> bool:
        """Whether the tasks have a writable mount of storage that other nodes may reach.

        That is any source other than a local volume. It includes a bind mount, because its directory may be on a file
        server."""
        local, mounts = (
            set(local_volume_names(self.snapshot, self.spec_with_sidecars)),
            self.spec_with_sidecars.container.mounts,
        )
        return any(mount.source and not mount.read_only and mount.source not in local for mount in mounts)

    def restart_policy_of(self, task: Task) -> RestartPolicy:
        """The restart policy of the task's own revision."""
        return (self.snapshot.revisions.get(task.revision_id) or self.revision).spec.task.restart

    def is_revision_outdated(self, revision_id: str) -> bool:
        """Whether the tasks of a revision must be replaced by tasks of the service's current revision."""
        if revision_id == self.revision.id:
            return False
        known = self._outdated.get(revision_id)
        if known is None:
            other = self.snapshot.revisions.get(revision_id)
            known = self._outdated[revision_id] = other is None or requires_new_tasks(self.revision, other)
        return known

    def has_old_spec(self, task: Task) -> bool:
        """Whether the task must be replaced because the service's task spec has changed.

        A task that has a node may stay if only the constraints have changed, and its node meets the new ones."""
        if not self.is_revision_outdated(task.revision_id):
            return False
        if task.status.state < TASK_STATE_ASSIGNED or task.canary or task.partner_id:
            return True
        if task.revision_id not in self._constrained:
            old = self.snapshot.revisions.get(task.revision_id)
            self._constrained[task.revision_id] = old is not None and differs_only_in_constraints(self.revision, old)
        node = self.snapshot.nodes.get(task.node_id)
        return not (
            self._constrained[task.revision_id]
            and constraints_let_task_stay_on_node(node, task, self.revision.spec.task)
        )

    def is_outdated(self, task: Task) -> bool:
        """Whether the task must be replaced, because the service's spec, singleton label, ports or sidecars have changed."""
        return (
            self.has_old_spec(task)
            or self.has_old_singleton_label(task)
            or self._has_outdated_ports(task)
            or bool(self.outdated_sidecar_ids(task))
        )

    def has_old_singleton_label(self, task: Task) -> bool:
        """Whether the service has become a singleton since the task was created, or has ceased to be one.

        Always False for a job's task, which continues."""
        is_old = not task.lease if self._is_singleton else bool(task.lease) and not task.is_sole_writer
        return is_old and not task.run

    @cached_property
    def _is_singleton(self) -> bool:
        return is_singleton(self.service.spec)

    def outdated_sidecar_ids(self, task: Task) -> list[str]:
        """The ids of the sidecar services that have an old spec in the task's pod."""
        if not task.sidecars:
            return []
        listed, revisions = sidecar_revisions_of(self.snapshot, task), self.snapshot.revisions
        changed = (each for each in self.sidecars if each.id in listed and listed[each.id].id != each.revision_id)
        return [
            each.id
            for each in changed
            if not is_update_waiting_or_paused(each)
            and requires_new_tasks(revisions[each.revision_id], listed[each.id])
        ]

    def _has_outdated_ports(self, task: Task) -> bool:
        """Whether ports or routes changed so that this task has the wrong host ports or no ingress address."""
        wanted, has_ports = self._host_ports, task.host_ports
        if not (wanted or has_ports or self._ingress_id) or task.status.state < TASK_STATE_PENDING:
            return False
        if len(wanted) != len(has_ports):
            return True
        for want, has in zip(wanted, has_ports, strict=True):
            same_number = want.published_port in (0, has.published_port)
            same_place = same_number and (want.host_ip, want.further_ports) == (has.host_ip, has.further_ports)
            if not same_place or want.target_port != has.target_port or port_key(want)[0] != port_key(has)[0]:
                return True
        return bool(self._ingress_id) and all(at.network_id != self._ingress_id for at in task.attachments)


@dataclass
class ServiceView(ServiceState):
    """A `ServiceState` that can also create tasks. It serves one *round*: a single reconciliation of the service."""

    new_id: Callable[[], str]
    budget: ReplacementBudget
    keys: Collection[SlotKey] | None = None  # the slots that this round looks at; None means all
    idle: Collection[SlotKey] = ()  # the other slots that the service keeps; they only count (see `agenda`)
    room: int = MAX_REPLICAS  # how many replicas this round may still add
    first_awake_slot: int = 1  # all slots with lower numbers are idle

    def new_task(
        self,
        key: SlotKey,
        *,
        revision_id: str = "",
        desired: TaskState.ValueType = TASK_STATE_RUNNING,
        consecutive_failures: int = 0,
        opens_slot: bool = False,
    ) -> Create:
        """Returns the change that creates a task in a slot.

        By default the task gets the current revisions of the service and its sidecars. With `revision_id`, it gets that
        revision, and the sidecar revisions of the slot's last task of that revision. Set `opens_slot` if the new task
        replaces no other task, for example after `service start`."""
        run, slot = key if isinstance(key, tuple) else (0, key)
        task = copy_of(self._blank_task)
        task.id, task.desired_state = self.new_id(), desired
        task.run, task.opens_slot, task.consecutive_failures = run, opens_slot, consecutive_failures
        if revision_id:
            task.revision_id = revision_id
        if isinstance(slot, int):
            task.slot = slot
        else:
            task.node_id = slot
        if self.sidecars:
            earlier = () if opens_slot else reversed(self.snapshot.tasks.in_slot(self.service.id, key))
            old = next((each for each in earlier if revision_id in ("", each.revision_id)), None)
            task.sidecars[:] = next_sidecar_revision_ids(self.snapshot, self.service.id, old, is_update=not revision_id)
        return Create(self._data_settings.add_settings_to(self._readiness_planner.add_checks_to(task)))

    @cached_property
    def _data_settings(self) -> DataSettings:
        return DataSettings(self.snapshot, self.service)

    @cached_property
    def _readiness_planner(self) -> ReadinessPlanner:
        return ReadinessPlanner(self.snapshot, self.service)

    @cached_property
    def _blank_task(self) -> Task:
        service, status = self.service, TaskStatus(state=TASK_STATE_NEW, at=timestamp(self.now))
        task = Task(service_id=service.id, service_name=service.spec.name, revision_id=self.revision.id, status=status)
        task.canary = self.is_canary
        task.is_interchangeable = anonymous.are_replicas_interchangeable(self.snapshot, service)
        return with_data_role(self.snapshot, service, task)


def stop_task(task: Task) -> Change:
    """Marks a task for shutdown."""
    return SetDesiredState(task.id, TASK_STATE_SHUTDOWN)

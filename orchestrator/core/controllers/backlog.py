"""Tracks what the next round of the control loop must look at, so that a round's cost depends on what has changed.

To *touch* a service, slot, node or volume is to mark it for the next round. `ChangeRecorder` decides what each change
in the store touches. `ControlCore` then does the work in the `Backlog`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from swarm.specs.https.routes import route_secrets
from swarm.specs.scheduling.declarations import quorum_of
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
    VolumePattern,
)

from orchestrator.core import scheduler
from orchestrator.core.controllers.agenda import Agenda
from orchestrator.core.controllers.leases import TaskLeases
from orchestrator.core.controllers.mesh import node_fields_for_mesh
from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.volumes.evictions import may_affect_volume_moves
from orchestrator.core.controllers.volumes.primaries import VolumePrimaries
from orchestrator.core.images.holders import ImageHolders
from orchestrator.core.store import (
    ObjectChange,
    Snapshot,
    earliest,
    kinds,
)
from orchestrator.core.store.states import is_ended, is_serving
from orchestrator.core.store.task_table import SlotKey, slot_key
from orchestrator.core.volumes.contents import may_have_conflicting_contents
from orchestrator.core.volumes.primary_nodes import services_that_may_use


@dataclass
class Backlog:
    """The work that is waiting for the control loop. All times are wall-clock times; 0 means at once, None never."""

    services: set[str] = field(default_factory=set)  # the next round looks at these
    nodes: set[str] = field(default_factory=set)
    agendas: dict[str, Agenda] = field(default_factory=dict)  # by service: the slots to look at; all if it has none
    service_wakes: dict[str, float] = field(default_factory=dict)  # when to look at each service again
    node_wakes: dict[str, float] = field(default_factory=dict)
    networks: bool = True  # a network has changed
    attachments: bool = True  # standalone containers may lack an address
    versions: bool = True  # there may be unused old versions of secrets and configs
    discards: bool = True  # nodes may have anonymous volumes that they must remove
    team_limits: bool = True  # tasks may have outdated limits
    volumes_at: float | None = 0.0  # when to look at the primary nodes of volumes
    mesh_at: float | None = 0.0  # when to look at the WireGuard mesh
    placing_at: float | None = None  # when a waiting task may get another node
    rebalance_at: float | None = None  # when to check whether tasks should move

    def due_service_ids(self, now: float) -> set[str]:
        return self.services | _due_ids(self.service_wakes, now)

    def due_node_ids(self, now: float) -> set[str]:
        return self.nodes | _due_ids(self.node_wakes, now)

    def next_due_at(self) -> float | None:
        """The earliest time for which any work is planned."""
        steps = self.rebalance_at, self.placing_at, self.volumes_at, self.mesh_at
        return earliest([*self.service_wakes.values(), *self.node_wakes.values(), *steps])

    def touch_all(self, snapshot: Snapshot) -> None:
        """Makes the next round look at all services and nodes, and at networks, volumes, secrets and all else."""
        self.services.update(snapshot.services.ids(), snapshot.tasks.service_ids())
        self.nodes.update(snapshot.nodes.ids(), snapshot.tasks.node_ids())
        self.networks = self.versions = self.attachments = self.team_limits = self.discards = True
        self.volumes_at = self.mesh_at = 0.0

    def touch_slot(self, service_id: str, key: SlotKey) -> None:
        """Makes the next round look at one slot of a service."""
        self.services.add(service_id)
        if service_id in self.agendas:
            self.agendas[service_id].wake_slot(key)

    def touch_services(self, service_ids: Iterable[str]) -> None:
        """Makes the next round look at all slots of these services."""
        for service_id in service_ids:
            self.services.add(service_id)
            self.agendas.pop(service_id, None)


@dataclass
class ChangeRecorder:
    """For each change in the store, adds the affected objects to the backlog, and notifies the controllers that keep caches.

    `snapshot` already contains the changes."""

    snapshot: Snapshot
    backlog: Backlog
    node_cache: scheduler.NodeCache
    task_leases: TaskLeases
    volume_primaries: VolumePrimaries
    image_holders: ImageHolders
    affects_everything: bool = field(default=False, init=False)  # the settings of the swarm or of a team have changed
    _changed_nodes: set[str] = field(default_factory=set, init=False)

    def record_changes(self, changes: Iterable[ObjectChange]) -> None:
        for change in changes:
            obj = change.old if change.new is None else change.new
            if may_affect_volume_moves(change, is_blocked=self.volume_primaries.is_blocked):
                self.backlog.volumes_at = 0.0
            if isinstance(obj, Task):
                self._record_task_change(change, obj)
            else:
                self._record_effects_on_images_mesh_and_secrets(change)
                self._record_change_by_kind(change, obj)
        if self._changed_nodes:
            self._touch_nodes_and_their_slots(self._changed_nodes)

    def _record_effects_on_images_mesh_and_secrets(self, change: ObjectChange) -> None:
        backlog = self.backlog
        self.image_holders.touch(self.snapshot, change)
        if _may_affect_mesh(change):
            backlog.mesh_at = 0.0
            backlog.attachments |= bool(_requested_attachments(change.new))  # they may wait for the node's key
        backlog.versions |= bool(change.kind.versioned) or (change.kind is kinds.REVISION and change.new is None)

    def _record_change_by_kind(self, change: ObjectChange, obj: object) -> None:
        match obj:
            case ServiceRevision():
                self.backlog.services.add(obj.service_id)
            case Service():
                self._record_service_change(change)
            case Network():
                self._record_network_change(obj)
            case Volume() | VolumePattern():
                self._record_volume_change(obj.spec.name)
            case Node():
                self._record_node_change(change)
            case Cluster() | Team():
                self.affects_everything |= _swarm_or_team_spec(change.old) != _swarm_or_team_spec(change.new)

    def _record_task_change(self, change: ObjectChange, task: Task) -> None:
        backlog = self.backlog
        if task.lease:
            self.task_leases.touch([task.node_id])
        if is_ended(task):
            backlog.discards |= any(each.name or each.set_aside_name for each in task.status.anonymous_volumes)
        elif task.status.state == TASK_STATE_ASSIGNED:
            backlog.discards |= any(each.taken_by for each in task.inherited)
        if _is_routine_task_start(self.snapshot, change):
            backlog.services.add(task.service_id)
        else:
            backlog.touch_slot(task.service_id, slot_key(task))
            self.node_cache.touch(task.node_id)

    def _record_service_change(self, change: ObjectChange) -> None:
        self.task_leases.touch_sole_writers()
        self.node_cache.touch_nodes_with_exited_tasks(self.snapshot, change.id)
        self.backlog.discards = True
        self.backlog.touch_services([change.id, *quorum_service_ids(self.snapshot, change.old)])
        self.backlog.versions |= isinstance(change.old, Service) and any(route_secrets(change.old.spec.routes))

    def _record_network_change(self, network: Network) -> None:
        self.backlog.networks = True
        if network.spec.ingress:
            self.backlog.touch_services(self.snapshot.services.ids())

    def _record_volume_change(self, name: str) -> None:
        self.backlog.volumes_at = 0.0
        self.volume_primaries.settled_volumes.discard(name)
        self.backlog.touch_services(_ids_of_services_that_may_mount(self.snapshot, name))

    def _record_node_change(self, change: ObjectChange) -> None:
        self.node_cache.touch(change.id)
        self.backlog.attachments |= _requested_attachments(change.old) != _requested_attachments(change.new)
        if _may_node_change_affect_scheduling(change):
            self._changed_nodes.add(change.id)
            self.volume_primaries.settled_volumes.clear()
            self.backlog.volumes_at = 0.0
        if reports := _volume_reports(change.old) ^ _volume_reports(change.new):
            self._touch_volumes_with_new_reports({name for name, *_ in reports})

    def _touch_volumes_with_new_reports(self, names: Iterable[str]) -> None:
        """Makes the next round look at the volumes about which a node has reported something new.

        If two nodes may now hold conflicting copies of a volume, the round also looks at the services that mount it."""
        self.backlog.discards, self.backlog.volumes_at = True, 0.0
        for name in names:
            self.volume_primaries.settled_volumes.discard(name)
            if may_have_conflicting_contents(self.snapshot, name):
                self.backlog.touch_services(_ids_of_services_that_may_mount(self.snapshot, name))

    def _touch_nodes_and_their_slots(self, node_ids: set[str]) -> None:
        """Makes the next round look at these nodes, at the slots of their tasks, and at their slots of global services.

        Takes all nodes at once, because a thousand may fail together."""
        self.backlog.nodes |= node_ids
        self.task_leases.touch(node_ids)
        self.task_leases.touch_sole_writers()
        following = [service.id for service in self.snapshot.services if mode_of(service).follows_nodes]
        for node_id in node_ids:
            for task in self.snapshot.tasks.on_node(node_id):
                self.backlog.touch_slot(task.service_id, slot_key(task))
            for service_id in following:
                self.backlog.touch_slot(service_id, node_id)


def _due_ids(wakes: dict[str, float], now: float) -> set[str]:
    return {key for key, at in wakes.items() if at <= now}


def quorum_service_ids(snapshot: Snapshot, service: object) -> list[str]:
    """The ids of all services whose tasks form one quorum with this service's, such as an etcd cluster.

    The result includes the service itself. Empty if it belongs to no quorum."""
    quorum = quorum_of(service.spec) if isinstance(service, Service) else None
    return [each.id for each in snapshot.services.in_quorum(quorum)] if quorum else []


def _is_routine_task_start(snapshot: Snapshot, change: ObjectChange) -> bool:
    """Whether a task that is alone in its slot has merely begun to serve, while its service has no update.

    The next round can then skip the slot, and the scheduler need not recompute the node's load. In a large deployment,
    half of all changes are of this kind."""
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


def _may_node_change_affect_scheduling(change: ObjectChange) -> bool:
    """Whether a node has changed in a field that decides where tasks run, such as its state, availability, role or labels."""
    return _node_fields_for_scheduling(change.old) != _node_fields_for_scheduling(change.new)


def _may_affect_mesh(change: ObjectChange) -> bool:
    return change.kind in (kinds.CLUSTER, kinds.NETWORK) or node_fields_for_mesh(change.old) != node_fields_for_mesh(
        change.new
    )


def _requested_attachments(obj: object) -> Sequence[AttachmentRequest]:
    return obj.description.attachments if isinstance(obj, Node) else ()


def _volume_reports(obj: object) -> set[tuple[str, bytes, bool]]:
    """A node's reports about its volumes.

    Each entry has the volume's name, the serialized report, and whether the managers have assigned that volume to the node
    (`Node.given`)."""
    if not isinstance(obj, Node):
        return set()
    description, given = obj.description, set(obj.given.names)
    reports = description.volumes, description.used_volumes, description.contents
    return {(each.name, each.SerializeToString(), each.name in given) for kind in reports for each in kind}


def _ids_of_services_that_may_mount(snapshot: Snapshot, volume: str) -> Iterable[str]:
    """The ids of the services that may mount the volume of this name."""
    return [service.id for service in services_that_may_use(snapshot, volume)]


def _swarm_or_team_spec(obj: object) -> ClusterSpec | TeamSpec | None:
    """The spec of the swarm or of a team, whose settings concern many services. None for any other object."""
    return obj.spec if isinstance(obj, Cluster | Team) else None


def _node_fields_for_scheduling(obj: object) -> Sequence[object] | None:
    if not isinstance(obj, Node):
        return None
    description = obj.description
    return (
        obj.status.state,
        obj.status.HasField("unfit"),
        obj.status.cause,
        obj.status.epoch,
        obj.spec.availability,
        description.shutting_down,
        obj.role,
        obj.spec.desired_role,
        dict(obj.spec.labels),
        dict(description.engine_labels),
        description.os,
        description.architecture,
        description.hostname,
        list(description.volume_drivers),
    )

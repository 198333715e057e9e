"""What must hold after each entry of the log, and what must hold once the cluster has come to rest."""

from collections import defaultdict
from typing import TYPE_CHECKING

from swarm.basics.clock import seconds_of
from swarm.specs.networking.ports import port_key
from swarm.specs.scheduling.modes import current_replicas, is_job, mode_name, replicas_of
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    DATA_ROLE_DATABASE,
    DEPENDENCY_CONDITION_COMPLETED,
    NODE_STATE_READY,
    PUBLISH_MODE_HOST,
    REBALANCE_AUTO,
    TASK_STATE_ASSIGNED,
    TASK_STATE_COMPLETE,
    TASK_STATE_FAILED,
    TASK_STATE_ORPHANED,
    TASK_STATE_READY,
    TASK_STATE_RUNNING,
    UPDATE_ORDER_START_FIRST,
    UPDATE_ORDER_STOP_FIRST,
    UPDATE_STATE_PAUSED,
    UPDATE_STATE_ROLLBACK_PAUSED,
    Service,
    ServiceDependency,
    Task,
)

from orchestrator.core.controllers.disruption import find_lasting_block
from orchestrator.core.controllers.overlaps import MAX_STOPPING
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.restarts import restart_at
from orchestrator.core.scheduler.verdicts import placement_verdicts
from orchestrator.core.services.revisions import KEPT_REVISIONS
from orchestrator.core.services.update_defaults import (
    active_update_config,
    effective_parallelism,
    effective_update_config,
    monitor_period,
)
from orchestrator.core.store import Snapshot, StoreObject, kinds
from orchestrator.core.store.states import (
    holds_node_resources,
    is_ended,
    is_serving,
    is_unplaceable,
    is_wanted,
    waits_for_predecessors_address,
)
from orchestrator.core.store.tables import bare_address
from orchestrator.core.store.task_table import SlotKey, slot_key
from orchestrator.core.volumes.primary_nodes import volumes_with_primary
from orchestrator.core.volumes.slots import find_slot_node
from tests.support.simulations.control_plane.deliveries import objects_of_task, volumes_on

if TYPE_CHECKING:
    from tests.support.simulations.control_plane.world import World


def _is_usable(snapshot: Snapshot, node_id: str) -> bool:
    node = snapshot.nodes.get(node_id)
    return node is not None and node.status.state == NODE_STATE_READY and node.spec.availability != AVAILABILITY_DRAIN


def _data_leaves(snapshot: Snapshot, service: Service, node_id: str) -> bool:
    """Whether a volume of the service moves away from the node, so that the service has to stop for a moment."""
    primaries = [volume.home for volume in volumes_with_primary(snapshot, service.spec.task)]
    return any(primary.node_id == node_id and primary.HasField("leaving_since") for primary in primaries)


def _awaits_restart(snapshot: Snapshot, task: Task) -> bool:
    if not (is_wanted(task) and is_ended(task)) or task.run:
        return False
    slot = snapshot.tasks.in_slot(task.service_id, slot_key(task))
    return restart_at(task, slot, snapshot.revisions[task.revision_id].spec.task.restart) is not None


def _is_paused(service: Service) -> bool:
    return service.update_status.state in (UPDATE_STATE_PAUSED, UPDATE_STATE_ROLLBACK_PAUSED)


def _may_be_unmet(snapshot: Snapshot, dependency: ServiceDependency) -> bool:
    """Whether a service may still wait for this dependency in a cluster at rest."""
    if (other := snapshot.services.by_name(dependency.service)) is None:
        return False
    goal = TASK_STATE_COMPLETE if dependency.condition == DEPENDENCY_CONDITION_COMPLETED else TASK_STATE_RUNNING
    tasks = filter(is_wanted, snapshot.tasks.of_service(other.id))
    return other.waiting or other.stopped or _is_paused(other) or any(task.status.state != goal for task in tasks)


def _memory_of(snapshot: Snapshot, task: Task) -> int:
    return snapshot.revisions[task.revision_id].spec.task.reservations.memory_bytes


class Rules:
    """The invariants. One object for each run: it remembers what it saw, to find objects that were changed in place."""

    def __init__(self) -> None:
        self.seen: dict[int, tuple[StoreObject, bytes]] = {}
        self.firings: dict[tuple[str, float], int] = {}  # (service id, planned time) → number of the run

    def after_entry(self, world: World, author: str, before: Snapshot, after: Snapshot) -> None:
        for task_id in {*before.tasks.ids(), *after.tasks.ids()}:
            old, new = before.tasks.get(task_id), after.tasks.get(task_id)
            if old is new:
                continue
            self._remember(new)
            if new is not None and holds_node_resources(new) and not (old is not None and holds_node_resources(old)):
                self._respects_claims(after, new)
            if old is not None and new is not None:
                self._task_moved(author, old, new)
            elif new is None and old is not None:
                assert task_id not in world.containers() or old.node_id not in after.nodes, (
                    f"task {task_id} was forgotten while its container runs"
                )
        for kind in (kinds.SERVICE, kinds.NODE, kinds.NETWORK, kinds.REVISION):
            for obj in after.table(kind):
                self._remember(obj)
        for service in after.services:
            gone = "" if service.removing else after.describe_missing_object(service.spec.task)
            assert not gone, f"service {service.spec.name} names {gone}, which was removed"
        if author == "core":
            for service in after.services:
                self._keeps_serving(world, service, before, after)
        self._unique(world, after)
        for node_id, held in world.deliveries.held.items():
            needed = [objects_of_task(after, task) for task in after.tasks.on_node(node_id)]
            assert held == volumes_on(after, node_id).union(*needed), f"{node_id} has other secrets than its tasks need"
        for service in after.services:
            for run in service.runs:
                if run.HasField("planned_at"):
                    first = self.firings.setdefault((service.id, seconds_of(run.planned_at)), run.number)
                    assert first == run.number, f"{service.spec.name} fired twice for {run.planned_at}"

    def _remember(self, obj: StoreObject | None) -> None:
        if obj is not None and id(obj) not in self.seen:
            self.seen[id(obj)] = obj, obj.SerializeToString(deterministic=True)

    def nothing_was_changed_in_place(self) -> None:
        for obj, data in self.seen.values():
            assert obj.SerializeToString(deterministic=True) == data, f"{obj} was changed in place"

    def _task_moved(self, author: str, old: Task, new: Task) -> None:
        assert new.status.state >= old.status.state, "an observed state went back"
        assert new.desired_state >= old.desired_state, "a desired state went back"
        for field in ("service_id", "revision_id", "slot", "service_name"):
            assert getattr(old, field) == getattr(new, field), f"{field} of a task changed"
        assert not old.node_id or old.node_id == new.node_id, "a task was moved"
        assert not old.attachments or old.attachments == new.attachments, "a task's addresses changed"
        if new.status.state != old.status.state:
            owned_by_core = new.status.state <= TASK_STATE_ASSIGNED or new.status.state == TASK_STATE_ORPHANED
            assert owned_by_core == (author == "core"), f"{author} moved a task to {new.status.state}"
        if new.desired_state != old.desired_state:
            assert author == "core", f"{author} changed a desired state"

    def _respects_claims(self, after: Snapshot, placed: Task) -> None:
        """A slot that comes to a node gets neither the host ports nor the memory of a task that awaits its restart there."""
        node = after.nodes.get(placed.node_id)
        slot = after.tasks.in_slot(placed.service_id, slot_key(placed))
        if node is None or placed.partner_id or sum(each.node_id == node.id for each in slot) > 1:
            return
        here = [each for each in after.tasks.on_node(node.id) if not has_low_priority(after, each.service_name)]
        exited = [each for each in here if _awaits_restart(after, each)]
        ports = {port_key(port) for each in exited for port in each.host_ports}
        assert ports.isdisjoint(map(port_key, placed.host_ports)), f"{placed.id} took the port of an exited task"
        if exited and placed in here and _memory_of(after, placed):
            reserved = sum(_memory_of(after, each) for each in (*exited, *filter(holds_node_resources, here)))
            assert reserved <= node.description.resources.memory_bytes, f"{placed.id} took claimed memory"

    def _keeps_serving(self, world: World, service: Service, before: Snapshot, after: Snapshot) -> None:
        """An update, or a move, never takes a service with healthy tasks down."""
        if service.removing or service.stopped or is_job(service.spec):
            return
        slots = {key: [task for task in tasks if is_wanted(task)] for key, tasks in after.tasks.slots(service.id)}
        slots = {key: tasks for key, tasks in slots.items() if tasks and not tasks[-1].canary}
        stopped = [
            old
            for key in slots
            for old in before.tasks.in_slot(service.id, key)
            if is_serving(old)
            and not old.verdict.failure
            and not is_wanted(after.tasks[old.id])
            and _is_usable(after, old.node_id)
            and not _data_leaves(after, service, old.node_id)
        ]
        for old in stopped:
            self._was_replaced_in_order(world, service, old, slots[slot_key(old)][-1])
        served = any(is_serving(task) and _is_usable(after, task.node_id) for tasks in slots.values() for task in tasks)
        if not stopped or served or effective_parallelism(active_update_config(service), len(slots)) >= len(slots):
            return
        for key, tasks in slots.items():
            crashes = [task for task in after.tasks.in_slot(service.id, key) if task.status.state == TASK_STATE_FAILED]
            soon = TASK_STATE_READY <= tasks[-1].status.state <= TASK_STATE_RUNNING and len(tasks) == 1 and not crashes
            is_other = key not in map(slot_key, stopped) and _is_usable(after, tasks[-1].node_id)
            assert not (soon and is_other), f"{service.spec.name} is down although slot {key} would soon have served"

    def _was_replaced_in_order(self, world: World, service: Service, old: Task, new: Task) -> None:
        """With the order start-first, an old task stops after the new one has outlived the monitor period."""
        if old.lease or new.lease or new.is_sole_writer or new.role == DATA_ROLE_DATABASE:
            return
        if (
            active_update_config(service).order != UPDATE_ORDER_START_FIRST
            or new.meta.created_index < old.meta.created_index
        ):
            return
        if not new.node_id and any(each.spec.task.placement.avoid for each in world.snapshot.services):
            return  # two updates may wait for each other's nodes
        ran = world.now - seconds_of(new.status.recorded_at)
        outlived = is_serving(new) and ran >= monitor_period(active_update_config(service)) - 1e-3
        prepared = new.desired_state == TASK_STATE_READY and new.status.state >= TASK_STATE_READY
        assert outlived or (prepared and new.stop_first_reason) or waits_for_predecessors_address(new), (
            f"{old.id} stopped too early for {new}"
        )

    def _unique(self, world: World, after: Snapshot) -> None:
        """Addresses of whatever really runs, virtual IPs, ports, VNIs."""
        addresses: dict[tuple[str, str], str] = {}
        running = world.containers()
        for task_id in running:
            task = after.tasks.get(task_id)
            for attachment in task.attachments if task is not None else ():
                key = attachment.network_id, bare_address(attachment.address)
                assert addresses.setdefault(key, task_id) == task_id, f"{key} is used by two containers"
        for task in after.tasks:
            for attachment in task.attachments:
                key = attachment.network_id, bare_address(attachment.address)
                if after.tasks.addresses(key[0]).get(key[1]) == task.id:
                    assert addresses.setdefault(key, task.id) == task.id, f"{key} was given to two tasks"
        ports: dict[tuple[int, int], str] = {}
        for service in after.services:
            for vip in service.virtual_ips:
                key = vip.network_id, vip.address
                assert addresses.setdefault(key, service.id) == service.id, f"{key} is a virtual IP and something else"
            for port in service.published_ports if not service.removing else ():
                if port.mode == PUBLISH_MODE_HOST:
                    continue  # may be shared: the scheduler keeps the tasks apart
                owner = ports.setdefault((port.protocol, port.published_port), service.id)
                assert owner == service.id, f"port {port.published_port} is published twice"
        vnis = [network.vni for network in after.networks if network.vni]
        assert len(vnis) == len(set(vnis)), "a VNI was given twice"

    def _job_is_done(self, world: World, service: Service) -> None:
        """The last run of a job without a schedule has completed in all its slots."""
        assert not service.spec.schedule.cron, "a schedule never comes to rest"
        run, replicas = service.runs[-1], replicas_of(service.spec)
        done = {place for (id_, number, place) in world.completions if (id_, number) == (service.id, run.number)}
        wanted = set(world.agents) if replicas is None else set(range(1, replicas + 1))
        assert run.HasField("ended_at") and wanted <= done, f"{service.spec.name}: {done} of {wanted}"

    def started(self, world: World, task: Task) -> None:
        """A container starts: how many others of its slot run, on hosts that the managers can reach?"""
        service = world.snapshot.services.get(task.service_id)
        node = world.snapshot.nodes.get(task.node_id)
        if service is None or node is None or node.status.state != NODE_STATE_READY:
            return  # a host that is cut off cannot know that its task was replaced
        others = [
            other
            for other in world.snapshot.tasks.in_slot(task.service_id, slot_key(task))
            if other.id != task.id
            and other.node_id in world.agents
            and other.id in world.agents[other.node_id].running
            and world.agents[other.node_id].reachable
            and world.snapshot.nodes[other.node_id].status.state == NODE_STATE_READY
            and world.recently_back(other.node_id) is False
        ]
        is_shutdown = any(world.snapshot.nodes[other.node_id].description.shutting_down for other in others)
        is_moved = service.spec.rebalance == REBALANCE_AUTO or is_shutdown or task.id in world.moved
        starts_first = effective_update_config(world.snapshot, service).order == UPDATE_ORDER_START_FIRST
        named = service.spec.update.order  # the product may choose the default, but never overrule stop-first
        may_overlap = named != UPDATE_ORDER_STOP_FIRST and (starts_first or (is_moved and not named))
        is_bounded = len(others) <= MAX_STOPPING + 1 and sum(map(is_wanted, others)) <= 1
        assert not others or (may_overlap and is_bounded), (
            f"slot {task.slot} of {task.service_name} has {len(others) + 1} containers: "
            f"{task.id} beside {[other.id for other in others]}"
        )

    def _canary_runs(self, world: World, service: Service) -> None:
        tasks = [task for task in world.snapshot.tasks.of_service(service.id) if task.canary and is_wanted(task)]
        wanted = service.canary.tasks if replicas_of(service.spec) and not service.stopped else 0
        assert [(task.revision_id, is_serving(task)) for task in tasks] == [(service.canary.revision_id, True)] * wanted

    def at_rest(self, world: World) -> None:
        """The cluster had time and no new faults: everything is as the specs say."""
        snapshot = world.snapshot
        usable = {
            node.id
            for node in snapshot.nodes
            if node.status.state == NODE_STATE_READY and node.spec.availability != AVAILABILITY_DRAIN
        }
        for service in snapshot.services:
            assert not service.removing, f"service {service.spec.name} is still being removed"
            paused = _is_paused(service)
            current: dict[SlotKey, list[Task]] = defaultdict(list)
            for task in snapshot.tasks.of_service(service.id):
                if task.desired_state <= TASK_STATE_RUNNING and not task.canary:
                    current[slot_key(task)].append(task)
            if not usable:
                continue
            self._canary_runs(world, service)
            if service.stopped:
                assert not current, f"{service.spec.name} is stopped and has tasks"
                continue
            if service.waiting:
                has_reason = any(_may_be_unmet(snapshot, each) for each in service.spec.depends_on)
                assert has_reason, f"{service.spec.name} waits for nothing"
                continue
            if find_lasting_block(snapshot, service, world.now):
                assert any(is_unplaceable(tasks[0]) for tasks in current.values()), f"nothing holds {service.spec.name}"
                continue
            if is_job(service.spec):
                self._job_is_done(world, service)
                continue
            replicated = mode_name(service.spec) == "replicated"
            wanted_slots = (
                current_replicas(main_service_of(snapshot, service.id) or service) if replicated else len(usable)
            )
            assert len(current) == wanted_slots, f"{service.spec.name}: {list(current)}"
            for slot, tasks in current.items():
                serving = [task for task in tasks if task.status.state == TASK_STATE_RUNNING]
                if is_unplaceable(tasks[-1]):  # a drain leaves its task running
                    serving = [task for task in serving if snapshot.nodes[task.node_id] not in snapshot.nodes.drained()]
                assert {task.node_id for task in serving} <= usable, f"slot {slot} runs on a drained or lost node"
                if paused:
                    continue
                if is_unplaceable(tasks[-1]):
                    found = placement_verdicts(snapshot, service, snapshot.revisions[service.revision_id], world.now)
                    primary = find_slot_node(snapshot, tasks[-1], service.spec.task)
                    if primary is not None and primary.volume:  # only this node will do
                        found = [each for each in found if each.node.id == primary.node_id]
                    assert all(each.refusal for each in found), f"{service.spec.name} slot {slot} waits for nothing"
                    continue
                assert len(tasks) == 1 and serving == tasks, f"{service.spec.name} slot {slot}: {tasks}"
                wanted = snapshot.revisions[service.revision_id].spec.task
                assert snapshot.revisions[tasks[0].revision_id].spec.task == wanted, f"slot {slot} was not updated"
            referenced = {service.revision_id, service.previous_revision_id}
            referenced |= {task.revision_id for task in snapshot.tasks.of_service(service.id)}
            kept = sorted(snapshot.revisions.of_service(service.id), key=lambda revision: revision.number)
            assert {revision.id for revision in kept[:-KEPT_REVISIONS]} <= referenced
        for secret in snapshot.table(kinds.SECRET):
            named = any(
                (kinds.SECRET, secret.id) in kinds.keys_used_by_task(one.spec.task) for one in snapshot.revisions
            )
            assert named or not snapshot.table(kinds.SECRET).is_outdated(secret), f"an old {secret.spec.name} is left"
        for service_id in snapshot.tasks.service_ids():
            assert service_id in snapshot.services, "tasks of a removed service are left"
        for agent in world.agents.values():
            for task_id in agent.running:
                task = snapshot.tasks.get(task_id)
                assert task is not None and task.desired_state <= TASK_STATE_RUNNING, f"{task_id} runs unwanted"

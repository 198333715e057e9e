"""Allocates everything that must be unique in the cluster, and moves tasks from NEW to PENDING.

* Networks get a VNI and a subnet, and follow the swarm's setting for encryption.
* Services get their published ports and a virtual IP on each of their networks.
* Standalone containers get an address on the networks that they request.
* Tasks get an address on each of their networks, and on the ingress network if their service has HTTP routes or
  publishes ports through the routing mesh.

A task whose allocation fails stays NEW, and its status says why. If a network is full, a task may wait for the
address of its *predecessor*, the previous task in its slot. The controllers then stop the predecessor first, and the waiting
task gets its address before any other task or service can.
"""

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from swarm.basics.clock import timestamp
from swarm.specs.networking.ports import PortKey
from swarm.v1.types_pb2 import (
    ENDPOINT_MODE_DNSRR,
    NODE_STATE_READY,
    PUBLISH_MODE_HOST,
    TASK_CAUSE_TAKES_OLD_ADDRESS,
    TASK_STATE_NEW,
    TASK_STATE_PENDING,
    Network,
    NetworkAttachment,
    PortConfig,
    Service,
    Task,
    VirtualIp,
)

from orchestrator.core.allocator.attachments import allocate_and_release_container_addresses
from orchestrator.core.allocator.networks import AddressPool, NetworkAllocator, needs_allocation
from orchestrator.core.allocator.ports import assign_published_ports, host_mode_ports
from orchestrator.core.allocator.rotation import Rotation
from orchestrator.core.queries.task_networks import needs_ingress, networks_of
from orchestrator.core.queries.team_rules import set_limits, team_and_clone_limits_for
from orchestrator.core.store import Change, Decision, Kind, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.decisions import Waiting, changes_to_set_waiting_reason
from orchestrator.core.store.faults import STRICT, Faults
from orchestrator.core.store.states import is_confirmed_stopped, waits_for_predecessors_address
from orchestrator.core.store.task_table import slot_key

TAKES_OLD_ADDRESS = "; it gets that of the old task"  # ends the status message
STEP = "the allocator"


def step(
    snapshot: Snapshot, services: Iterable[str] | None, now: float, rotation: Rotation, faults: Faults = STRICT
) -> Decision:
    """Allocates for all networks, the given services (None means all) and all new tasks. `now` is the wall-clock time."""
    changes: list[Change] = _allocate_networks(snapshot, rotation, faults)
    if changes:
        snapshot = snapshot.with_changes(changes)
    allocation = _Allocation(snapshot, now, rotation)
    new = [task for task in snapshot.tasks.unplaced() if task.status.state == TASK_STATE_NEW]
    new.sort(key=lambda task: (task.service_id, task.slot, task.id))
    successors = {
        task.id: task
        for task in new
        if waits_for_predecessors_address(task) and not _predecessors_holding_addresses(snapshot, task)
    }

    def add_changes(kind: Kind[Any] | None, id_: str, steps: Iterable[Change]) -> None:
        with faults.guard(STEP, kind, id_):
            changes.extend(list(steps))  # all or none

    for task in successors.values():
        add_changes(kinds.SERVICE, task.service_id, allocation.allocate_task(task))
    ids = sorted(snapshot.services.ids() if services is None else services)
    for service_id in ids:
        service = snapshot.services.get(service_id)
        if service is not None and not service.removing:
            add_changes(kinds.SERVICE, service_id, allocation.allocate_service(service))
    add_changes(None, "", allocate_and_release_container_addresses(snapshot, allocation.address_pool_of))
    for task in new:
        if task.id not in successors:
            add_changes(kinds.SERVICE, task.service_id, allocation.allocate_task(task))
    return Decision(tuple(changes))


def _predecessors_holding_addresses(snapshot: Snapshot, task: Task) -> list[Task]:
    """The other tasks of the slot that may still run and so hold their addresses.

    Tasks on a node that is not ready are left out, because that node cannot confirm that they have stopped.
    """
    return [
        other
        for other in snapshot.tasks.in_slot(task.service_id, slot_key(task))
        if other.id != task.id
        and not is_confirmed_stopped(other)
        and (node := snapshot.nodes.get(other.node_id)) is not None
        and node.status.state == NODE_STATE_READY
    ]


def lacks_port_or_virtual_ip(snapshot: Snapshot, service_id: str) -> bool:
    """Whether a service still lacks a port or a virtual IP. It may get one when another service releases it."""
    service = snapshot.services.get(service_id)
    if service is None or service.removing:
        return False
    if len(service.published_ports) != len(service.spec.ports):
        return True
    if service.spec.endpoint_mode == ENDPOINT_MODE_DNSRR:
        return False
    wanted = [network_id for network_id, _ in networks_of(snapshot, service.spec.task)]
    return [vip.network_id for vip in service.virtual_ips] != wanted or bool(_missing_virtual_ips(service))


def _missing_virtual_ips(service: Service) -> dict[str, str]:
    """The virtual IPs that the service asks for and does not have yet, by network."""
    held = {vip.network_id: vip.address for vip in service.virtual_ips}
    asked = {each.network: each.virtual_ip for each in service.spec.task.networks if each.virtual_ip}
    return {network_id: address for network_id, address in asked.items() if held.get(network_id) != address}


def _why_tasks_must_wait(service: Service) -> str:
    """Why the service's tasks must wait: it lacks a published port, or a virtual IP that it requests. Empty if neither."""
    if len(service.published_ports) != len(service.spec.ports):
        return "no published port is free between 30000 and 32767; give the service an explicit published port"
    lacking = _missing_virtual_ips(service)
    return (
        f"waits for its service's virtual IP {min(lacking.values())}, which is in use; free it, or request another one"
        if lacking
        else ""
    )


def _allocate_networks(snapshot: Snapshot, rotation: Rotation, faults: Faults) -> list[Change]:
    waiting = sorted(
        (network for network in snapshot.networks if needs_allocation(snapshot, network)), key=lambda n: n.id
    )
    if not waiting:
        return []
    pool = NetworkAllocator(snapshot, snapshot.networks, rotation)
    changes: list[Change] = []
    # Handle networks with a requested subnet first, so that chosen subnets do not overlap with these.
    for network in sorted(waiting, key=lambda network: not network.spec.subnet):
        with faults.guard(STEP, kinds.NETWORK, network.id):
            if (made := pool.allocate(network)) is not None:
                changes.append(Update(made))
    return changes


class _TaskTemplate(NamedTuple):
    """The networks and fields that the allocator gives to every new task of one revision (version of a service's spec)."""

    networks: Sequence[tuple[str, Sequence[str]]]  # the id of each, with the aliases there
    common: Task  # the fields that are the same in each task


class _Allocation:
    """One run of the allocator: the snapshot, and the addresses and ports that the run has given out so far."""

    def __init__(self, snapshot: Snapshot, now: float, rotation: Rotation) -> None:
        self.snapshot = snapshot
        self.now = now
        self.at = timestamp(now)
        self.rotation = rotation
        self._templates: dict[str, _TaskTemplate | Waiting | None] = {}  # by revision
        self.pools: dict[str, AddressPool] = {}
        self.reserved_ports: set[PortKey] = set()
        self.services: dict[str, Service] = {}  # as they are after this step

    @cached_property
    def _host_mode_ports(self) -> dict[PortKey, set[str]]:
        return host_mode_ports(self.snapshot)

    def allocate_service(self, service: Service) -> Iterable[Change]:
        """Yields the update that gives the service its published ports and virtual IPs, if they change."""
        changed = copy_of(service)
        ports = self._choose_ports(service)
        if ports is not None and ports != list(service.published_ports):
            del changed.published_ports[:]
            changed.published_ports.extend(ports)
        virtual_ips = self._choose_virtual_ips(service)
        if virtual_ips is not None and virtual_ips != list(service.virtual_ips):
            del changed.virtual_ips[:]
            changed.virtual_ips.extend(virtual_ips)
        if changed != service:
            self.services[service.id] = changed
            self._templates.clear()
            yield Update(changed)

    def _choose_ports(self, service: Service) -> list[PortConfig] | None:
        if not service.spec.ports:
            return []
        return assign_published_ports(
            self.snapshot, service, self.reserved_ports, self.rotation, lambda: self._host_mode_ports
        )

    def _choose_virtual_ips(self, service: Service) -> list[VirtualIp] | None:
        """One virtual IP for each network of the service. None if a network has no free address."""
        if service.spec.endpoint_mode == ENDPOINT_MODE_DNSRR:
            return []
        lacking = _missing_virtual_ips(service)
        existing = {vip.network_id: vip for vip in service.virtual_ips if vip.network_id not in lacking}
        wanted: list[VirtualIp] = []
        given: list[tuple[AddressPool, str]] = []
        for network_id, _ in networks_of(self.snapshot, service.spec.task):
            if network_id in existing:
                wanted.append(existing[network_id])
                continue
            pool = self.address_pool_of(network_id)
            address = lacking.get(network_id) or (pool.take_next_address() if pool is not None else None)
            if pool is None or address is None or (network_id in lacking and not pool.take_virtual_ip(address)):
                _release_addresses(given)
                return None
            given.append((pool, address))
            wanted.append(VirtualIp(network_id=network_id, address=address))
        return wanted

    def _task_template_of(self, revision_id: str, service_id: str) -> _TaskTemplate | Waiting | None:
        """The template for the revision's new tasks, or why they must wait. None if the revision or its service is gone."""
        revision = self.snapshot.revisions.get(revision_id)
        service = self.services.get(service_id) or self.snapshot.services.get(service_id)
        if revision is None or service is None:
            return None
        networks = networks_of(self.snapshot, revision.spec.task)
        if needs_ingress(service):
            ingress = self.snapshot.networks.ingress()
            if ingress is None:
                return Waiting(
                    "waits for the ingress network, which does not exist; create an overlay network with --ingress"
                )
            networks = [*networks, (ingress.id, [])]
        if message := _why_tasks_must_wait(service):
            return Waiting(message)
        team = self.snapshot.teams.owner_of(service.spec.name)
        common = Task(
            team_id=team.id if team else "",
            host_ports=[port for port in service.published_ports if port.mode == PUBLISH_MODE_HOST],
        )
        set_limits(common, team_and_clone_limits_for(self.snapshot, service.spec.name))
        return _TaskTemplate(networks, common)

    def allocate_task(self, task: Task) -> Iterable[Change]:
        """Yields the update that gives a new task its addresses and makes it PENDING, or a status that says why it waits."""
        revision_id = task.revision_id
        if revision_id not in self._templates:
            self._templates[revision_id] = self._task_template_of(revision_id, task.service_id)
        template = self._templates[revision_id]
        if template is None:
            return
        if isinstance(template, Waiting):
            yield from self._record_why_waiting(task, template)
            return
        attachments: list[NetworkAttachment] = []
        given: list[tuple[AddressPool, str]] = []
        full: list[Network] = []
        for network_id, aliases in template.networks:
            pool = self.address_pool_of(network_id)
            if pool is None:
                _release_addresses(given)
                yield from self._record_why_waiting(
                    task, Waiting(f"waits for network {network_id}, which does not exist or has no subnet")
                )
                return
            address = pool.take_next_address()
            if address is None:
                full.append(pool.network)
                continue
            given.append((pool, address))
            attachments.append(pool.build_attachment(address, aliases))
        if full:
            _release_addresses(given)
            yield from self._record_why_waiting(task, self._why_no_address(task, full))
            return
        allocated = copy_of(task)
        if waits_for_predecessors_address(task) and not _predecessors_holding_addresses(self.snapshot, task):
            allocated.stop_first_reason = task.status.message.removesuffix(TAKES_OLD_ADDRESS)
        allocated.ClearField("team_limits")
        allocated.MergeFrom(template.common)
        if attachments:
            allocated.attachments.extend(attachments)
        status = allocated.status
        status.state, status.message = TASK_STATE_PENDING, ""
        status.ClearField("cause")
        status.at.CopyFrom(self.at)
        yield Update(allocated)

    def _record_why_waiting(self, task: Task, reason: Waiting) -> Iterable[Change]:
        return changes_to_set_waiting_reason(self.now, task, reason)

    def _why_no_address(self, task: Task, full: Sequence[Network]) -> Waiting:
        """The reason why a task waits that gets no address in the `full` networks.

        If its predecessors hold an address in each of those networks, the reason says that the task will take these over."""
        held = {
            one.network_id
            for other in _predecessors_holding_addresses(self.snapshot, task)
            for one in other.attachments
        }
        lacking = [network for network in full if network.id not in held]
        message = f'network "{(lacking or full)[0].spec.name}" has no free address'
        return Waiting(message) if lacking else Waiting(message + TAKES_OLD_ADDRESS, TASK_CAUSE_TAKES_OLD_ADDRESS)

    def address_pool_of(self, network_id: str) -> AddressPool | None:
        """The free addresses of a network. None if the network does not exist or has no subnet yet."""
        if network_id not in self.pools:
            network: Network | None = self.snapshot.networks.get(network_id)
            if network is None or not network.subnet:
                return None
            self.pools[network_id] = AddressPool(self.snapshot, network, self.rotation)
        return self.pools[network_id]


def _release_addresses(given: Iterable[tuple[AddressPool, str]]) -> None:
    """Releases the addresses of a failed allocation so that other tasks can use them."""
    for pool, address in given:
        pool.release(address)

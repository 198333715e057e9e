"""The defaults for the update settings that a service leaves unset, if the swarm has `safe_updates` on. Pure.

A failed update rolls back. The new task starts first if the service serves requests, and two of its tasks can safely
run at once. Specs stay as users wrote them, so a change of the swarm's setting applies to all services at once.
"""

from collections.abc import Iterator
from copy import deepcopy

from swarm.basics.clock import seconds_of
from swarm.basics.names import PREDEFINED_NETWORKS, STACK_LABEL
from swarm.specs.containers.cdi import device_kind
from swarm.specs.scheduling.declarations import is_singleton
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.roles import DATABASE_PORTS
from swarm.specs.storage.writers import shared_mounts
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import UPDATE_STATE_ROLLBACK_PAUSED, UPDATE_STATE_ROLLBACK_STARTED, Service, UpdateConfig

from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.queries.pods import main_service_of, sidecars_of
from orchestrator.core.queries.quorums import forms_quorum
from orchestrator.core.queries.roles import always_stops_first
from orchestrator.core.queries.task_networks import is_ingress_port
from orchestrator.core.services.clients import clients_using_ports
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_serving
from orchestrator.core.volumes.anonymous import path_with_inherited_data

DEFAULT_MONITOR = 5.0  # seconds
HURRIED_SLOTS = 4  # an urgent rollback replaces this many slots at once, or all slots in about this many batches

METRICS_PORTS = range(9100, 10000)  # of Prometheus's exporters; workers have them too


def swarm_has_safe_updates(snapshot: Snapshot) -> bool:
    return snapshot.cluster is not None and snapshot.cluster.spec.safe_updates


def has_safe_updates(snapshot: Snapshot, spec: types.ServiceSpec) -> bool:
    """Whether the swarm has `safe_updates` on, and the service is no job and does not use Docker's defaults."""
    return swarm_has_safe_updates(snapshot) and not spec.docker_defaults and not is_job(spec)


def gets_default_order_and_failure_action(snapshot: Snapshot, spec: types.ServiceSpec) -> bool:
    """Whether the swarm's defaults apply to the service's failure action and update order, if it leaves them unset."""
    return has_safe_updates(snapshot, spec) and not _may_be_used_as_job(snapshot, spec)


def _has_neither_stack_nor_route(spec: types.ServiceSpec) -> bool:
    return not spec.routes and STACK_LABEL not in spec.labels


def _may_be_used_as_job(snapshot: Snapshot, spec: types.ServiceSpec) -> bool:
    """Whether the service may be a job in practice: it has no stack, route or port, and its tasks are not always restarted.

    Such a service is not rolled back by default, because that would run its previous command again."""
    may_finish = spec.task.restart.condition in (types.RESTART_CONDITION_NONE, types.RESTART_CONDITION_ON_FAILURE)
    if not may_finish or not _has_neither_stack_nor_route(spec) or spec.ports:
        return False
    stored = snapshot.services.by_name(spec.name)
    return stored is None or not any(task.status.open_ports for task in snapshot.tasks.of_service(stored.id))


def effective_failure_action(snapshot: Snapshot, spec: types.ServiceSpec) -> types.FailureAction.ValueType:
    """The service's failure action for updates. If it sets none and the swarm's defaults apply, that is a rollback."""
    if not spec.update.failure_action and gets_default_order_and_failure_action(snapshot, spec):
        return types.FAILURE_ACTION_ROLLBACK
    return spec.update.failure_action


def default_update_order(snapshot: Snapshot, service: types.Service) -> types.UpdateOrder.ValueType:
    """The order (start-first or stop-first) of the service's updates, rollbacks and task moves, if its spec sets none.

    If the result is unspecified, updates stop first, but rebalancing and the shutdown of a host start first. A service with
    neither a stack nor a route gets unspecified instead of stop-first. The managers cannot see its clients, so it may serve
    requests although it looks like a background worker."""
    spec = service.spec
    if forms_quorum(snapshot, service):
        return types.UPDATE_ORDER_STOP_FIRST  # two tasks of a slot would claim to be the same member
    if not gets_default_order_and_failure_action(snapshot, spec):
        return types.UPDATE_ORDER_UNSPECIFIED
    if spec.update.order:
        return spec.update.order  # the user knows whether two tasks may run at once, also in a rollback
    if not why_tasks_cannot_overlap(snapshot, service) and _serves_requests(snapshot, service):
        return types.UPDATE_ORDER_START_FIRST
    return types.UPDATE_ORDER_UNSPECIFIED if _has_neither_stack_nor_route(spec) else types.UPDATE_ORDER_STOP_FIRST


def effective_update_config(snapshot: Snapshot, service: types.Service) -> types.UpdateConfig:
    """The service's update settings with the swarm's defaults filled in.

    Stop-first overrides any other order for a singleton, a service for which `always_stops_first` holds, and a service whose
    new task inherits data in an anonymous volume."""
    config = deepcopy(service.spec.update)
    config.failure_action = effective_failure_action(snapshot, service.spec)
    config.order = config.order or default_update_order(snapshot, service)
    if (
        is_singleton(service.spec)
        or always_stops_first(snapshot, service)
        or path_with_inherited_data(snapshot, service)
    ):
        config.order = types.UPDATE_ORDER_STOP_FIRST
    return config


def would_start_first(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the service's updates start the new task first, if data in anonymous volumes is ignored.

    Such data forces stop-first, because the new task inherits it."""
    order = service.spec.update.order or default_update_order(snapshot, service)
    is_allowed = not (is_singleton(service.spec) or always_stops_first(snapshot, service))
    return order == types.UPDATE_ORDER_START_FIRST and is_allowed


def serving_task(snapshot: Snapshot, service: types.Service) -> types.Task | None:
    """Any serving task of the service that is no canary, or None."""
    return next((task for task in snapshot.tasks.of_service(service.id) if is_serving(task) and not task.canary), None)


def client_ports_of_service(snapshot: Snapshot, service: types.Service) -> set[int]:
    """The TCP ports that a serving task of the service has opened, except for those of Prometheus exporters."""
    return client_ports(serving_task(snapshot, service) or types.Task())


def client_ports(task: types.Task) -> set[int]:
    """The TCP ports that the task has opened, except for those of Prometheus exporters (METRICS_PORTS)."""
    return {port for port in task.status.open_ports if port in DATABASE_PORTS or port not in METRICS_PORTS}


def has_separately_updated_sidecar(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether another service uses this one's network namespace, but its tasks are not replaced together with this one's.

    Such a sidecar joins a new task only after the old one has exited. The open ports may be the sidecar's own."""
    users = snapshot.services.using_network_of(service.spec.name)
    return any(main_service_of(snapshot, other.id) is None for other in users)


def sidecar_forces_stop_first(sidecar: types.Service) -> bool:
    """Whether this sidecar forces its main service to stop the old task first, whatever that service's update order is."""
    is_allowed = sidecar.spec.update.order == types.UPDATE_ORDER_START_FIRST
    return is_singleton(sidecar.spec) or (not is_allowed and any(_describe_exclusive_resources(sidecar.spec.task)))


def _describe_exclusive_resources(task: types.TaskSpec) -> Iterator[str]:
    """Yields a phrase for each thing that two such tasks could not safely use at once, as in `uses a device`."""
    for mount in shared_mounts(task.container.mounts):
        yield f"writes to {'volume ' if mount.type == types.MOUNT_TYPE_VOLUME else ''}{mount.source}"
    kinds_of_resources = (each.kind for each in (*task.reservations.generic, *task.reservations.shared))
    if task.container.devices or any(map(device_kind, kinds_of_resources)):
        yield "uses a device"
    if task.container.privileged or task.container.host_pid or task.container.host_ipc:
        yield "is privileged or shares the PID or IPC namespace of its host"


def why_tasks_cannot_overlap(snapshot: Snapshot, service: types.Service) -> str:
    """Why an old and a new task should not run together. Empty if they may."""
    return next(_reasons_against_overlap(snapshot, service), "")


def _reasons_against_overlap(snapshot: Snapshot, service: types.Service) -> Iterator[str]:
    spec = service.spec
    if is_singleton(spec):
        yield "it is a singleton"
    old = snapshot.revisions.get((serving_task(snapshot, service) or types.Task()).revision_id)
    for task in (spec.task, *([old.spec.task] if old else [])):
        yield from (f"it {use}" for use in _describe_exclusive_resources(task))
        if any(each.network in PREDEFINED_NETWORKS for each in task.networks):
            yield "it has no network of its own"
    for sidecar in sidecars_of(snapshot, service.id):
        if is_singleton(sidecar.spec):
            yield f"its sidecar {sidecar.spec.name} is a singleton"
        yield from (
            f"its sidecar {sidecar.spec.name} {use}" for use in _describe_exclusive_resources(sidecar.spec.task)
        )
    if has_separately_updated_sidecar(snapshot, service):
        yield "another service shares its network namespace"
    if not all(map(is_ingress_port, spec.ports)):
        yield "it uses a host port"
    if found := DATABASE_PORTS & {
        *client_ports_of_service(snapshot, service),
        *(port.target_port for port in spec.ports),
    }:
        yield f"port {min(found)} is that of a database"
    if always_stops_first(snapshot, service):
        yield "it is a database"


def _serves_requests(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the service has routes, published ports other than for metrics, or clients in its stack.

    An open port alone does not show this: a worker may have one for its health check."""
    is_published = any(port.target_port not in METRICS_PORTS for port in service.spec.ports)
    return bool(service.spec.routes) or is_published or any(clients_of(snapshot, service))


def clients_of(snapshot: Snapshot, service: types.Service) -> Iterator[types.Service]:
    """The services of the same stack that depend on this one, or name one of its open ports in their settings."""
    return clients_using_ports(snapshot, service, client_ports_of_service(snapshot, service))


def is_rollback_running_or_paused(service: Service) -> bool:
    return service.update_status.state in (UPDATE_STATE_ROLLBACK_STARTED, UPDATE_STATE_ROLLBACK_PAUSED)


def active_update_config(service: Service) -> UpdateConfig:
    """The service's rollback settings during a rollback, and otherwise its update settings."""
    return service.spec.rollback if is_rollback_running_or_paused(service) else service.spec.update


def advice_to_set_parallelism(snapshot: Snapshot, service: Service, count: int) -> str:
    """Advice with the command that sets only the parallelism of the current update or rollback.

    The command has `--detach`, because this advice is given while replicas are missing, and the command would wait for them."""
    spec = service.spec
    is_unpinned = not spec.task.container.image_digest  # a digest would begin another update
    if is_rollback_running_or_paused(service):
        command = swarmctl(
            "service update --detach --no-resolve-image? --rollback-parallelism {} {}", is_unpinned, count, spec.name
        )
    else:
        command = swarmctl(
            "service update --detach --no-resolve-image? --update-parallelism {} {}", is_unpinned, count, spec.name
        )
    return origin_of_settings(snapshot, spec.labels).lasting(command)


def monitor_period(config: UpdateConfig) -> float:
    """The number of seconds after the start of a new task in which its exit fails the update."""
    return seconds_of(config.monitor) if config.HasField("monitor") else DEFAULT_MONITOR


def is_urgent_rollback(service: Service) -> bool:
    """Whether a rollback is running that skips the monitor period and the wait for connections, because most requests fail."""
    return service.update_status.hurries and service.update_status.state == UPDATE_STATE_ROLLBACK_STARTED


def seconds_before_replacing(service: Service) -> float:
    """For how many seconds a new task must run before it replaces the old one."""
    return 0.0 if is_urgent_rollback(service) else monitor_period(active_update_config(service))


def max_slots_updating_at_once(service: Service, slots: int) -> int:
    """In how many slots the current update or rollback may prepare or start new tasks at the same time.

    While most requests fail, a rollback replaces several slots at once, unless the user has set a parallelism. It does
    not replace all at once, because their old tasks may still run."""
    config = active_update_config(service)
    may_widen = is_urgent_rollback(service) and not config.parallelism and not service.spec.ordered
    return max(effective_parallelism(config, slots), max(HURRIED_SLOTS, slots // HURRIED_SLOTS) if may_widen else 1)


def effective_parallelism(config: UpdateConfig, slots: int) -> int:
    """How many slots an update with these settings may replace at the same time."""
    return max(1, slots) if config.all_at_once else config.parallelism or 1

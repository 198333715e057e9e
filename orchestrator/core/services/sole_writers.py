"""Says which services must be the only writer of their shared storage, and whether a lease enforces that. Pure.

A *sole writer* is a database with one replica, or the writer of a single-writer volume. A node kills a task whose
*lease* the managers have not renewed. So the next task can start safely when a host is lost. But the lease also kills
the task when the managers are lost. So a sole writer gets none if the failure of a single manager would kill it, or if
no other node could take over. For the tasks without a lease, see `volumes.shared_storage`.
"""

from collections.abc import Iterator, Sequence

from swarm.basics.names import DATABASE_LABEL
from swarm.specs.scheduling.declarations import is_singleton
from swarm.specs.scheduling.modes import mode_name, most_replicas
from swarm.specs.storage.volumes import is_single_writer
from swarm.specs.storage.writers import may_hold_data
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import MOUNT_TYPE_BIND, NODE_ROLE_WORKER, Service

from orchestrator.core.queries.pods import pod_of
from orchestrator.core.queries.roles import always_stops_first, is_database, role_of
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_run, is_confirmed_stopped
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.shared_storage import (
    has_several_allowed_nodes,
    nodes_meeting_constraints,
    writable_mounts_of_shared_storage,
)
from orchestrator.core.volumes.slot_data import placeholder_task
from orchestrator.core.volumes.slots import local_volume_names
from orchestrator.validation.services import starts_first

MIN_MANAGERS = 3


def is_sole_writer(snapshot: Snapshot, service: Service) -> bool:
    """Whether only one task of the service or its sidecars may write to its shared storage, such as a database on NFS.

    False if a local volume keeps the tasks on one node, because no task can then start on a second node."""
    pod = _main_service_and_sidecars(snapshot, service)
    main = pod[0].spec
    if mode_name(main).startswith("global") or main.task.HasField("one_off"):
        return False
    if not any(_has_shared_storage_for_one_writer(snapshot, each, most_replicas(main)) for each in pod):
        return False
    return not any(name for each in pod for name in local_volume_names(snapshot, each.spec.task, with_fresh=False))


def never_overlaps_tasks(snapshot: Snapshot, service: Service) -> bool:
    """Whether an old task always stops before its successor starts."""
    if is_singleton(service.spec) or any(
        always_stops_first(snapshot, each) for each in _main_service_and_sidecars(snapshot, service)
    ):
        return True
    return is_sole_writer(snapshot, service) and (
        _has_several_allowed_nodes(snapshot, service) or _may_run_on_excluded_node(snapshot, service)
    )


def needs_lease(snapshot: Snapshot, service: Service) -> bool:
    """Whether the service's tasks need a lease, so that a node that loses the managers stops them.

    Once this becomes false, new tasks get no lease, and the leases of running tasks are lifted."""
    managers = sum(node.spec.desired_role != NODE_ROLE_WORKER for node in snapshot.nodes.managers())
    if is_singleton(service.spec):
        return True
    may_fail_over = (
        managers >= MIN_MANAGERS and is_sole_writer(snapshot, service) and _has_several_allowed_nodes(snapshot, service)
    )
    return may_fail_over and not _is_single_replica_pinned_by_directory(snapshot, service)


def ignored_start_first_warnings(snapshot: Snapshot, old: Service, new: Service) -> Iterator[str]:
    """Warns that start-first has no effect on this service, if the change sets that order or replaces tasks.

    Singletons have their own warning."""
    spec = new.spec
    is_news = not starts_first(old.spec) or old.revision_id != new.revision_id
    if not (starts_first(spec) and is_news) or is_singleton(spec) or not never_overlaps_tasks(snapshot, new):
        return
    if (role := role_of(snapshot, new)).is_database:
        yield (
            f"service {spec.name} stops its old task first, despite start-first, because it is {role}; "
            f"if two of its tasks may write to its files at once, give it the label {DATABASE_LABEL}=false"
        )
    else:
        yield (
            f"service {spec.name} stops its old task first, despite start-first, "
            "because only one task may write to its volume, or to that of its sidecar"
        )


def unlabelled_shared_writer_warnings(snapshot: Snapshot, old: Service, new: Service) -> Iterator[str]:
    """Warns if a service without the label `swarm.database` has one replica that begins to write to a multi-node volume.

    Without the label, nothing shows whether two of its tasks may write there at once."""
    storage = _shared_volume_of_single_replica(snapshot, new)
    is_news = storage and storage != _shared_volume_of_single_replica(snapshot, old)
    if is_news and role_of(snapshot, new).is_undeclared and not never_overlaps_tasks(snapshot, new):
        yield (
            f"service {new.spec.name} writes to the shared volume {storage}, and if its node loses contact with the "
            "managers, the old task keeps writing there while its replacement runs; "
            f"if only one task may write at a time, give the service the label {DATABASE_LABEL}=true, "
            f"and otherwise {DATABASE_LABEL}=false"
        )


def _shared_volume_of_single_replica(snapshot: Snapshot, service: Service) -> str:
    """A shared volume that the service's only replica writes to. Empty if there is none."""
    spec = service.spec
    is_single = mode_name(spec) == "replicated" and most_replicas(spec) <= 1 and not spec.task.HasField("one_off")
    return (
        min((each.source for each in writable_mounts_of_shared_storage(snapshot, spec.task)), default="")
        if is_single
        else ""
    )


def _main_service_and_sidecars(snapshot: Snapshot, service: Service) -> Sequence[Service]:
    """The service and those whose tasks run as one unit with it, the main service first."""
    pod = pod_of(snapshot, service.id)
    return (service,) if pod is None else (pod.main, *pod.sidecars)


def _has_several_allowed_nodes(snapshot: Snapshot, service: Service) -> bool:
    main = _main_service_and_sidecars(snapshot, service)[0]
    return has_several_allowed_nodes(snapshot, main.id, main.spec.task)


def _may_run_on_excluded_node(snapshot: Snapshot, service: Service) -> bool:
    """Whether a task may still run on a node that the constraints exclude."""
    main = _main_service_and_sidecars(snapshot, service)[0]
    used = {
        task.node_id for task in snapshot.tasks.of_service(main.id) if task.node_id and not is_confirmed_stopped(task)
    }
    return not used <= {node.id for node in nodes_meeting_constraints(snapshot, main.id, main.spec.task)}


def _has_shared_storage_for_one_writer(snapshot: Snapshot, service: Service, replicas: int) -> bool:
    volumes = list(writable_mounts_of_shared_storage(snapshot, service.spec.task))
    if any(
        is_single_writer(each.volume.spec, stored_volume_or_placeholder(snapshot, each.source).spec) for each in volumes
    ):
        return True
    return (
        replicas <= 1
        and bool(volumes or _may_write_to_file_server(snapshot, service))
        and is_database(snapshot, service)
    )


def _may_write_to_file_server(snapshot: Snapshot, service: Service) -> bool:
    """Whether the service may write data to a bind-mounted host directory that is on a file server.

    Only a node knows whether a directory is on a file server, so this is assumed until a task of the service has run."""
    binds = (each for each in service.spec.task.container.mounts if each.type == MOUNT_TYPE_BIND)
    if not any(not each.read_only and may_hold_data(each) for each in binds):
        return False
    return _has_writable_mount_on_file_server(snapshot, service) or not any(
        map(has_run, snapshot.tasks.of_service(service.id))
    )


def _is_single_replica_pinned_by_directory(snapshot: Snapshot, service: Service) -> bool:
    main = _main_service_and_sidecars(snapshot, service)[0]
    return most_replicas(main.spec) <= 1 and any(
        each.data.node_id for each in directories_pinning_task(snapshot, placeholder_task(main, 1))
    )


def _has_writable_mount_on_file_server(snapshot: Snapshot, service: Service) -> bool:
    return any(
        in_slot(mount.source, task.service_name, task.slot) in task.status.network_directories
        for task in snapshot.tasks.of_service(service.id)
        for mount in service.spec.task.container.mounts
        if not mount.read_only
    )

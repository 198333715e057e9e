"""Reports services whose replicas should share files, but run on several nodes with a separate volume on each."""

from collections.abc import Iterator

from swarm.basics.names import some_of
from swarm.specs.storage.replicas import asks_for_own_volumes, names_slot
from swarm.specs.storage.volumes import has_primary
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Node, Service

from orchestrator.core.queries.advice import node_reference, origin_of_settings
from orchestrator.core.queries.replica_volumes import VolumeSharing, volume_sharing_of, volumes_written_by_all_replicas
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_run, is_live
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.primary_nodes import services_using_volume
from orchestrator.core.volumes.replicas import volumes_written_by
from orchestrator.features.findings.finding import finding


def split_replica_findings(snapshot: Snapshot, service: Service) -> Iterator[Finding]:
    """Reports a service whose replicas see different files, because each node has its own volume.

    Databases and services that ask for separate volumes are not reported. If it is not known whether the service is a
    database, it is reported only once its replicas have written something."""
    spec = service.spec
    if not spec.mode.HasField("replicated") or not (names := _volumes_meant_to_be_shared(snapshot, service)):
        return
    nodes = [
        node
        for node in _running_task_nodes_in_slot_order(snapshot, service)
        if any(used.name in names for used in node.description.used_volumes)
    ]
    if len(nodes) > 1:
        where = some_of(sorted(map(node_name, nodes)))
        problem = f"has replicas on {where}, which see different files: each node has its own volume {some_of(names)}"
        yield finding(
            "service",
            spec.name,
            "replicas-differ",
            problem,
            _advice_to_share_or_separate_volumes(snapshot, service, names, nodes),
        )


def _volumes_meant_to_be_shared(snapshot: Snapshot, service: Service) -> list[str]:
    """The local volumes in which all replicas should see the same files. Empty if the user chose separate volumes."""
    spec = service.spec
    names = [
        name
        for name in volumes_written_by_all_replicas(snapshot, spec)
        if not has_primary(stored_volume_or_placeholder(snapshot, name))
    ]
    if not names or asks_for_own_volumes(spec):
        return []
    match volume_sharing_of(snapshot, service):
        case VolumeSharing.SHARED:
            return names
        case VolumeSharing.SEPARATE if not names_slot(spec):  # an earlier release has guessed that it is a database
            return names
        case VolumeSharing.UNDECLARED:
            return sorted(volumes_written_by(snapshot, service).intersection(names))
    return []


def _running_task_nodes_in_slot_order(snapshot: Snapshot, service: Service) -> list[Node]:
    """The nodes of the running tasks, in slot order. The first slot's node has had the volumes longest."""
    tasks = (task for task in snapshot.tasks.of_service(service.id) if is_live(task) and has_run(task))
    ids = dict.fromkeys(task.node_id for task in sorted(tasks, key=lambda task: task.slot) if not task.canary)
    return [snapshot.nodes[id_] for id_ in ids if id_ in snapshot.nodes]


def _advice_to_share_or_separate_volumes(
    snapshot: Snapshot, service: Service, names: list[str], nodes: list[Node]
) -> str:
    kept, other = (node_reference(snapshot, node) for node in nodes[:2])
    users = sorted(
        {
            each.spec.name
            for name in names
            for each in services_using_volume(snapshot, stored_volume_or_placeholder(snapshot, name))
        }
    )
    promotions = (swarmctl("volume promote --own --node {} {}", kept, name) for name in names)
    join = " && ".join((swarmctl("service stop {}", users), *promotions, swarmctl("service start {}", users)))
    save = swarmctl("volume backup --node {} {} > ARCHIVE", other, names[0])
    spread = swarmctl("service update --placement-pref-add spread=node.id {}", service.spec.name)
    return (
        f"save the files that only the other nodes have (`{save}`), and continue with those of {kept}: `{join}`. "
        f"Or, if each node should have its own: {origin_of_settings(snapshot, service.spec.labels).lasting(spread)}"
    )

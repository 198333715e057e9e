"""Checks that a test of a stack's backups has really restored the data of each database. Pure.

The test, a *rehearsal from backups*, restores the backups into a clone, which is an isolated copy of the stack. A database
must have backups of all its volumes, or a restore command (`x-clone.restore`) that fills them. Restore commands may connect
to any address, but that access ends before the clone's services start. So a restored database cannot write to the backup
archive of production.
"""

from collections.abc import Iterator, Sequence

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.specs.storage.writers import written_data, written_volumes
from swarm.specs.templates import in_slot
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import StackCopy

from orchestrator.core.queries.roles import is_database
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.usage import tasks_by_node_and_volume
from orchestrator.features.delivery.releases.contents import service_named

NOT_PROVED = "the test of the backups has failed"


def check_databases_restorable(snapshot: Snapshot, clone: StackCopy, specs: Sequence[types.ServiceSpec]) -> None:
    """Raises SwarmError if nothing can be restored, or if a database would start empty in the clone.

    `specs` are the services of the stack that is cloned."""
    if not clone.volumes and not any(spec.clone.restore.args for spec in specs):
        raise FailedPrecondition(f'no volume of stack "{clone.source}" has backups; add `x-backups` to its volumes')
    for spec in specs:
        service = service_named(snapshot, spec.name)
        if service is None or spec.clone.HasField("restore") or not is_database(snapshot, service):
            continue
        if lacking := data_without_backups(clone, spec):
            raise DeadlineExceeded(
                f"{NOT_PROVED}: database {spec.name} has data in {min(lacking)}, which has no backups; "
                "add `x-backups` to that volume or `x-clone.restore` to the service, and deploy that change first"
            )


def data_without_backups(clone: StackCopy, spec: types.ServiceSpec) -> set[str]:
    """Returns the volumes or host paths of a service that neither a backup nor its command `x-clone.restore`
    restores."""
    return (
        set()
        if spec.clone.restore.args
        else _data_volumes_or_host_paths(spec) - {volume.source for volume in clone.volumes}
    )


def volumes_filled_by_jobs(snapshot: Snapshot, name: str) -> Iterator[StackCopy.Volume]:
    """Yields the volumes that the completed restore jobs of the clone `name` have written.

    A volume gets `is_filled` only after its node has reported that the volume exists. Until then, the scheduler would not
    know on which node to start the tasks that mount it."""
    for job in services_of(snapshot, name):
        volumes = [each for each in _data_volumes_or_host_paths(job.spec) if "{{" not in each]
        for task in snapshot.tasks.of_service(job.id):
            if task.status.state != types.TASK_STATE_COMPLETE:
                continue
            for volume in sorted(volumes):
                is_known = any(node.id == task.node_id for node in snapshot.nodes.with_volume(volume))
                yield StackCopy.Volume(name=volume, node_id=task.node_id, is_filled=is_known)


def check_restored_volumes_used(snapshot: Snapshot, clone: StackCopy) -> None:
    """Raises FailedPrecondition if a volume was restored on one node, but all tasks that mount it run on other nodes.

    Those tasks have an empty volume, so they would not test the backup."""
    used = tasks_by_node_and_volume(snapshot)
    for volume in clone.volumes:
        if (volume.node_id, volume.name) not in used and any(name == volume.name for _, name in used):
            place = snapshot.nodes.name_of(volume.node_id)
            raise FailedPrecondition(
                f"the backup of {volume.name} was not tested: it was restored on {place}, "
                "but its service started on another node"
            )


def _data_volumes_or_host_paths(spec: types.ServiceSpec) -> set[str]:
    """Returns the volumes to which the service's first replica writes data.

    Without such volumes, returns its host paths."""
    data = written_data(spec)
    return {in_slot(each, spec.name, 1) for each in data & written_volumes(spec) or data}

"""Advice for returning a database to its earlier version and data, after a new version has failed on its files.

A *volume snapshot* preserves a volume's files as they were before a new version of its service started. The argument
`snapshot` is unrelated: it is a read-only view of the swarm's state.
"""

from swarm.basics.names import STACK_LABEL, superseded_volume
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.writers import written_volumes
from swarm.specs.templates import in_slot
from swarm.text.advice import swarmctl
from swarm.v1.stacks_pb2 import Release
from swarm.v1.types_pb2 import DATA_OUTCOME_RESTORED, DATA_OUTCOME_UNCHANGED, Node, Service, Task

from orchestrator.core.queries.update_status import is_rollback
from orchestrator.core.services.databases import rollback_endangers_data
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.contents import trusted_nodes_reporting_volume
from orchestrator.core.volumes.members import cluster_members_of
from orchestrator.stacks.states import has_served

_UNLESS_MEMBER = (
    "; it may be a member of a cluster, and restoring older data to one member can break the cluster. "
    "If it is not a member, you can"
)


def advice_to_restore_data(snapshot: Snapshot, service: Service) -> str:
    """A clause to append to the advice for a paused update: how to restore the earlier data and roll back.

    Empty if a plain rollback is enough, because the earlier version can use the current data."""
    name, served = service.spec.name, service.served_revisions
    if (release := snapshot.releases.newest_with_service(service)) and (
        commands := commands_to_return_to_snapshots(snapshot, release)
    ):
        return f", or return to the snapshots, which lack all later writes: {commands}"
    if is_rollback(service) and (restores := _restore_commands_after_rollback(snapshot, service)):
        commands = " && ".join((swarmctl("service stop {}", name), *restores, swarmctl("service start {}", name)))
        return f", or, if its files were converted, return to the snapshot, which lacks all later writes: {commands}"
    revisions = (each for each in snapshot.revisions.of_service(service.id) if each.number in served)
    number = max(
        (each.number for each in revisions if rollback_endangers_data(snapshot, service, each.spec)), default=0
    )
    if not number:
        return ""
    rollback = swarmctl("service rollback --to {} {}", number, name)
    if quorum_of(service.spec):
        return (
            f", or roll back, if the program's manual says that the earlier version can open the new data: {rollback}"
        )
    other = _UNLESS_MEMBER if cluster_members_of(snapshot, service.spec) else ", or"
    if not (restores := _restore_commands_since_revision(snapshot, service, number)):
        return f"{other} restore a backup of its data, which lacks all later writes, and roll back: {rollback}"
    commands = " && ".join((swarmctl("service stop {}", name), *restores, rollback, swarmctl("service start {}", name)))
    return f"{other} return to the snapshot, which lacks all later writes: {commands}"


def commands_to_return_to_snapshots(snapshot: Snapshot, release: Release) -> str:
    """The commands that undo a release (a stack's deployment) with its data: they restore its volume snapshots and roll back.

    Empty if the release has no volume snapshots, or if no earlier release has run successfully."""
    stack, at = release.stack, release.snapshots.at.seconds
    earlier = [each for each in snapshot.releases.of_stack(stack) if has_served(each) and each.number < release.number]
    if not (release.snapshots.are_taken and earlier):
        return ""
    specs = [each.spec for each in snapshot.services if each.spec.labels.get(STACK_LABEL) == stack]
    names = {spec.name for spec in specs if not is_job(spec)}
    stored = {used.name for node in snapshot.nodes for used in node.description.used_volumes}
    written = {volume for spec in specs for volume in written_volumes(spec)}
    own = sorted(volume for volume in stored if volume in written or volume.startswith(f"{stack}_"))
    restores = [
        _command_to_restore_volume_snapshot(kept, volume)
        for volume in own
        if _is_volume_snapshot_on_same_node(snapshot, kept := superseded_volume(volume, at), volume)
    ]
    rollback = swarmctl("stack rollback --yes --detach --to {} {}", earlier[-1].number, stack)
    start = swarmctl("service start {}", sorted(names & {spec.name for spec in earlier[-1].contents.services}))
    return " && ".join((swarmctl("service stop {}", sorted(names)), *restores, rollback, start)) if restores else ""


def _is_volume_snapshot_on_same_node(snapshot: Snapshot, kept: str, volume: str) -> bool:
    """Whether one node has both `volume` and its volume snapshot `kept`.

    Without this check, any node could report a volume named `kept`, and the advice would restore that node's files."""
    holders = {node.id for node in trusted_nodes_reporting_volume(snapshot, volume)}
    return any(node.id in holders for node in snapshot.nodes.with_volume(kept))


def _command_to_restore_volume_snapshot(kept: str, volume: str) -> str:
    return f"{swarmctl('volume backup {}', kept)} | {swarmctl('volume restore {}', volume)}"


def _restore_commands_after_rollback(snapshot: Snapshot, service: Service) -> list[str]:
    """The commands that restore the volume snapshots taken before the update that a rollback has undone.

    Empty if that update has not changed the data, or if the data is restored already."""
    undone = [task for task in snapshot.tasks.of_service(service.id) if task.revision_id != service.revision_id]
    last = max(undone, key=lambda task: task.meta.created_index, default=None)
    if last is None or last.status.data in (DATA_OUTCOME_UNCHANGED, DATA_OUTCOME_RESTORED):
        return []
    return _restore_commands_for_tasks(snapshot, service, [last])


def _restore_commands_since_revision(snapshot: Snapshot, service: Service, after: int) -> list[str]:
    """The commands that restore the existing volume snapshots taken for revisions with a number above `after`."""
    later = {each.id for each in snapshot.revisions.of_service(service.id) if each.number > after}
    return _restore_commands_for_tasks(
        snapshot, service, [each for each in snapshot.tasks.of_service(service.id) if each.revision_id in later]
    )


def _restore_commands_for_tasks(snapshot: Snapshot, service: Service, tasks: list[Task]) -> list[str]:
    """For each volume, the command that restores the newest volume snapshot that was taken for these tasks and still exists."""
    commands = {}
    for task in sorted(tasks, key=lambda task: task.meta.created_index):
        revision, node = snapshot.revisions.get(task.revision_id), snapshot.nodes.get(task.node_id) or Node()
        if revision is None:
            continue
        named = (in_slot(template, service.spec.name, task.slot) for template in written_volumes(revision.spec))
        for volume in (*named, *(each.name for each in task.inherited)):
            kept = superseded_volume(volume, task.upgrade.snapshot_at.seconds or task.snapshot_at.seconds)
            if any(used.name == kept for used in node.description.used_volumes):
                commands[volume] = _command_to_restore_volume_snapshot(kept, volume)
    return sorted(commands.values())

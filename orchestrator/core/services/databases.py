"""Says which version of a service last wrote to its data, and whether a rollback to an earlier one is safe. Pure.

A new version of a database may convert its files, and the old version may then fail on them. An *application* is a service
whose files any of its versions can read. A service that is not known to be an application is treated as a database. A
rollback is still safe if the nodes report that the new version only added files, and changed none."""

from collections.abc import Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.rules.task_causes import cause_of
from swarm.specs.containers.health import has_check
from swarm.specs.images.references import split_reference
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.writers import common_data, writable_paths, written_data
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.restarts import exited_by_itself, running_seconds
from orchestrator.core.queries.roles import has_data, role_of
from orchestrator.core.services.update_defaults import monitor_period
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_run, is_confirmed_stopped, is_ended, is_live


def may_be_database(spec: types.ServiceSpec) -> bool:
    """Whether the service is no job, and has a writable mount that may hold data."""
    return not is_job(spec) and bool(written_data(spec))


def may_convert_data(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether a new version might convert the service's files: it has data, and is not known to be an application."""
    return has_data(snapshot, service) and not role_of(snapshot, service).is_application


def removed_database_specs(snapshot: Snapshot, stack: str) -> list[types.ServiceSpec]:
    """The specs of the databases that deployments have removed from the stack, the last one first."""
    return [spec for release in reversed(snapshot.releases.of_stack(stack)) for spec in release.opened]


def spec_before_rename(snapshot: Snapshot, spec: types.ServiceSpec) -> types.ServiceSpec | None:
    """The spec of the last removed database of the stack that had the same data as `spec`, or None.

    A service that is renamed in its Compose file is removed and created again, so this is its spec under the old name."""
    removed = removed_database_specs(snapshot, spec.labels.get(STACK_LABEL, ""))
    return next((each for each in removed if common_data(each, spec)), None)


def last_writing_revision(snapshot: Snapshot, service: types.Service) -> types.ServiceRevision | None:
    """The revision that may have written to the service's data last, or None.

    If the slots have different last writers, the current revision is preferred, and then the newest."""
    slots = (_last_writer_in_slot(snapshot, service, tasks) for _, tasks in snapshot.tasks.slots(service.id))
    return max(filter(None, slots), key=lambda each: (each.id == service.revision_id, each.number), default=None)


def _last_writer_in_slot(
    snapshot: Snapshot, service: types.Service, slot: Sequence[types.Task]
) -> types.ServiceRevision | None:
    """The revision that may have been the last to write to this slot's data, or None.

    Among revisions with the same image and command, one that became ready is preferred. A task is ignored if it only added
    files and never became ready. A task of a revision other than the current one is also ignored if an older task of the slot
    outlived it."""
    last = None
    for task in reversed(slot):
        revision = snapshot.revisions.get(task.revision_id)
        if revision is None or not may_have_changed_data(task):
            continue
        is_harmless = task.status.has_only_added and not was_ready_and_may_have_written(task, revision.spec)
        if is_harmless or (revision.id != service.revision_id and was_outlived_by_older_task(task, slot)):
            continue
        if last is not None and runs_other_version_on_same_data(last.spec, revision.spec):
            break
        if was_ready_and_may_have_written(task, revision.spec):
            return revision
        last = last or revision
    return last


def may_have_changed_data(task: types.Task) -> bool:
    """Whether the task may have changed its data.

    If the node compared the files before and after the task ran, that comparison decides. Otherwise the answer is True for
    any task that may have started, because a database converts its files before it accepts connections."""
    status = task.status
    if status.data:
        return status.data == types.DATA_OUTCOME_CHANGED
    if not is_confirmed_stopped(task) or status.state == types.TASK_STATE_ORPHANED:
        may_start = status.state == types.TASK_STATE_READY and task.desired_state == types.TASK_STATE_RUNNING
        return may_start or status.state >= types.TASK_STATE_STARTING
    was_lost = status.state == types.TASK_STATE_SHUTDOWN and cause_of(status) == types.TASK_CAUSE_HOST_RESTARTED
    return has_run(task) or bool(status.health) or was_lost or cause_of(status) == types.TASK_CAUSE_STEP_FAILED


def was_outlived_by_older_task(task: types.Task, slot: Sequence[types.Task]) -> bool:
    """Whether the task has ended while an older task of its slot kept running, as after a failed start-first update."""
    ended_at = seconds_of(task.status.recorded_at)
    older = (each for each in slot[: slot.index(task)] if each.status.HasField("running_since"))
    return is_ended(task) and any(
        is_live(each)
        or (each.status.state != types.TASK_STATE_ORPHANED and seconds_of(each.status.recorded_at) > ended_at)
        for each in older
    )


def has_only_added_files_since(snapshot: Snapshot, service: types.Service, earlier: types.ServiceSpec) -> bool:
    """Whether the tasks of every slot have only added files, and changed none, since the version of `earlier` ran."""
    for _, slot in snapshot.tasks.slots(service.id):
        for task in filter(may_have_changed_data, reversed(slot)):
            revision = snapshot.revisions.get(task.revision_id)
            if revision is not None and not runs_other_version_on_same_data(revision.spec, earlier):
                break
            if not task.status.has_only_added:
                return False
    return True


def has_current_revision_been_ready(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether a task of the current revision has become ready on the service's data."""
    own = (task for task in snapshot.tasks.of_service(service.id) if task.revision_id == service.revision_id)
    began = seconds_of(service.update_status.started_at)  # a rollback returns to a revision that has old tasks
    return any(
        was_ready_and_may_have_written(task, service.spec)
        and (is_live(task) or seconds_of(task.meta.created_at) >= began)
        for task in own
    )


def was_ready_and_may_have_written(task: types.Task, spec: types.ServiceSpec) -> bool:
    """Whether the task became ready. False if it is known to have left its data unchanged, or if its writes were undone.

    A task with no health check, readiness check or port is reported as running at once. Such a task was ready only if it
    did not exit within the update's monitor period."""
    if task.status.data in (types.DATA_OUTCOME_UNCHANGED, types.DATA_OUTCOME_RESTORED):
        return False  # it left no trace
    container = spec.task.container
    has_ports = bool(task.status.open_ports or task.expected.ports)
    is_checked = has_check(container.health) or has_check(container.readiness) or has_ports
    has_lasted = not exited_by_itself(task) or running_seconds(task) > monitor_period(spec.update)
    return task.status.HasField("running_since") and (is_checked or has_lasted)


def may_current_revision_be_last_writer(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the current revision may have been the last to write to the service's data."""
    opened = last_writing_revision(snapshot, service)
    return opened is not None and opened.id == service.revision_id


def runs_other_version_on_same_data(one: types.ServiceSpec, other: types.ServiceSpec) -> bool:
    """Whether the two specs run a different image or command on the same data.

    Other settings, such as variables, do not change the format of the data."""
    first, second = one.task.container, other.task.container
    is_pinned = first.image_digest and second.image_digest
    is_same_image = first.image_digest == second.image_digest if is_pinned else first.image == second.image
    is_same = is_same_image and (first.command, first.args) == (second.command, second.args)
    return not is_same and (
        bool(common_data(one, other)) or (one.name == other.name and _may_share_data_outside_named_volumes(one, other))
    )


def _may_share_data_outside_named_volumes(one: types.ServiceSpec, other: types.ServiceSpec) -> bool:
    """Whether two specs of a service write to the same host directory, or both can have data only in anonymous volumes."""
    return bool(writable_paths(one) & writable_paths(other)) or not (written_data(one) or written_data(other))


def rollback_endangers_data(snapshot: Snapshot, service: types.Service, earlier: types.ServiceSpec) -> bool:
    """Whether a rollback to `earlier` would start it on data that the current version may have converted."""
    return (
        runs_other_version_on_same_data(service.spec, earlier)
        and may_convert_data(snapshot, service)
        and may_current_revision_be_last_writer(snapshot, service)
        and not has_only_added_files_since(snapshot, service, earlier)
    )


def downgrade_warning(earlier: types.ServiceSpec) -> str:
    image, digest = earlier.task.container.image, earlier.task.container.image_digest
    if digest and not split_reference(image).tag:  # all its versions have this name
        image += f"@{digest.partition(':')[2][:7]}"
    return f"{earlier.name} returns to an older image ({image}), which may be unable to read the data that the newer one wrote"

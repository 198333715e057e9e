"""Finds services that would let two containers write to one volume at the same time.

If the volume has the label `swarm.single-writer=true`, the managers refuse such a service. Otherwise they may warn.
"""

from collections.abc import Iterator

from swarm.basics.errors import FailedPrecondition
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.volumes import binds, has_primary, is_single_writer, plugin_of, volume_mounts
from swarm.specs.storage.writers import written_volumes
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.validation.services import check_sole_writer, starts_first, why_two_writers


def check_no_second_writer(snapshot: Snapshot, spec: types.ServiceSpec) -> None:
    """Raises FailedPrecondition if the service would be a second writer of a volume that allows only one.

    A command of `service run` conflicts only with services that have tasks now."""
    is_one_off = spec.task.HasField("one_off")
    for mount in _writable_mounts(spec):
        declared = stored_volume_or_placeholder(snapshot, mount.source).spec
        if not (
            is_single_writer(declared, mount.volume.spec) or snapshot.services.declares_single_writer(mount.source)
        ):
            continue
        others = (
            service.spec
            for service in snapshot.services.may_mount(mount.source)
            if not is_one_off or any(map(is_live, snapshot.tasks.of_service(service.id)))
        )
        check_sole_writer(spec, mount, declared, others)


def check_labelled_volume_has_one_writer(snapshot: Snapshot, volume: types.VolumeSpec) -> None:
    """Raises FailedPrecondition if a volume that allows a single writer has several already."""
    if not is_single_writer(volume):
        return
    users = [
        (service.spec, mount)
        for service in snapshot.services
        for mount in _writable_mounts(service.spec)
        if mount.source == volume.name and not service.removing
    ]
    names = sorted({spec.name for spec, _ in users})
    why = next(
        (f'in service "{spec.name}" {why}' for spec, mount in users if (why := why_two_writers(spec, mount, volume))),
        "",
    )
    if why or len(names) > 1:
        why = why or f'services "{names[0]}" and "{names[1]}" write to it'
        raise FailedPrecondition(
            f'volume "{volume.name}" cannot have a single writer: {why}; '
            "first update the services so that only one task at a time mounts the volume read-write"
        )


def check_rollback_adds_no_second_writer(
    snapshot: Snapshot, service: types.Service, restored: types.ServiceSpec
) -> None:
    """Raises FailedPrecondition if a rollback would write to a volume that another service has taken over since."""
    regained = written_volumes(restored) - written_volumes(service.spec)
    if not regained or is_job(restored):
        return
    given_up_at = snapshot.revisions[service.revision_id].meta.created_index
    for other in snapshot.services:
        if other.removing or is_job(other.spec):
            continue
        earlier = (each for each in snapshot.revisions.of_service(other.id) if each.meta.created_index < given_up_at)
        shared = {name for revision in earlier for name in written_volumes(revision.spec)}
        if name := min(regained & written_volumes(other.spec) - shared, default=""):
            raise FailedPrecondition(
                f'service "{restored.name}" would write to the volume "{name}" again, which service "{other.spec.name}" '
                "now writes to; remove that service first, or roll back the whole stack"
            )


def new_second_writer_warnings(snapshot: Snapshot, spec: types.ServiceSpec, before: types.ServiceSpec) -> list[str]:
    """Warns if `spec` lets two tasks write to a volume at once, unless the spec `before` did so already."""
    known = set(_second_writer_warnings(snapshot, before))
    return [warning for warning in _second_writer_warnings(snapshot, spec) if warning not in known]


def _second_writer_warnings(snapshot: Snapshot, spec: types.ServiceSpec) -> Iterator[str]:
    for mount in _writable_mounts(spec):
        volume = stored_volume_or_placeholder(snapshot, mount.source)
        plugin = plugin_of(mount.volume.spec) or plugin_of(volume.spec)
        if not (plugin or binds(mount.volume.spec, volume.spec)) or not (
            why := why_two_writers(spec, mount, volume.spec)
        ):
            continue
        if plugin:
            yield (
                f"two tasks may write to the volume {mount.source} at once, because {why}; "
                f"if the plugin {plugin} attaches a disk, one task can detach that disk while the other still uses it"
            )
        elif has_primary(volume) or starts_first(spec):
            yield f"two tasks may write to the volume {mount.source} at once, because {why}"


def _writable_mounts(spec: types.ServiceSpec) -> Iterator[types.Mount]:
    return (mount for mount in volume_mounts(spec.task) if not mount.read_only)

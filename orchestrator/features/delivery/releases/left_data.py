"""Finds the data that the services of a stack would leave behind in a deployment. Pure.

A database without its files starts empty and looks healthy. So only the specs can show this.
"""

import re
from collections.abc import Collection
from posixpath import normpath

from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.replacements import volume_of
from swarm.specs.storage.writers import holds_data, source_of, written_data, written_volumes
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.queries.stacks import services_of
from orchestrator.core.services.databases import may_convert_data
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.emptying import Replacement, emptied, had_files, replacements
from orchestrator.features.delivery.releases.contents import by_name
from orchestrator.stacks.model import Stack

_DATA_SETTING = re.compile(r"(data|data.?(dir|directory|path)|dbpath)$", re.IGNORECASE)


def left_data(snapshot: Snapshot, stack: Stack, *, prune: bool, empty: Collection[str] = ()) -> list[str]:
    """A sentence for each volume that no service would mount any more, and for each mount or path that a database loses.

    Also for each other path that would get an empty volume. `empty`: as in `volumes.emptying`."""
    services, named = services_of(snapshot, stack.name), by_name(stack, "service")
    current = {service.spec.name: service.spec for service in services}
    after = named if prune else {**current, **named}
    added = [spec for name, spec in named.items() if name not in current and not is_job(spec)]
    mounted = {source_of(spec, mount) for spec in after.values() for mount in spec.task.container.mounts}
    found, left = [], set(empty)
    for service in services:
        name, volumes = service.spec.name, written_volumes(service.spec)
        heirs = [after.get(name, ServiceSpec()), *added]  # it may be renamed
        kept = {place for spec in heirs for place in data_mounts(spec)}
        for source, _, target in sorted(data_mounts(service.spec) - kept):
            if source not in empty and (source in volumes - mounted or may_convert_data(snapshot, service)):
                left.add(source)
                change = f"start without that data at {target}" if name in after else "be removed"
                found.append(f"{name} has data in {source}, and would {change}")
        heir = next((spec for spec in heirs if data_mounts(spec) & data_mounts(service.spec)), None)
        if heir and (paths := _changed_paths(service.spec, heir)) and may_convert_data(snapshot, service):
            found.append(f"{name} may look for its data elsewhere, because its setting for {min(paths)} changes")
    others = emptied(snapshot, replacements(snapshot, stack.services), empty)
    return [*found, *(str(each) for each in others if source_of(each.mounts.before, each.mounts.old) not in left)]


def replaced_by_rollbacks(snapshot: Snapshot, name: str) -> list[Replacement]:
    """The paths at which earlier releases of the stack had other volumes."""
    return [each for old in snapshot.releases.of_stack(name) for each in replacements(snapshot, old.contents.services)]


def unwritten_volumes(snapshot: Snapshot, stack: Stack, empty: Collection[str]) -> set[str]:
    """The volumes without files that `stack` would replace, as the specs name them."""
    found = replacements(snapshot, stack.services)
    written = {each.mounts.old.source for each in found if had_files(snapshot, each, empty)}
    return {each.mounts.old.source for each in found if volume_of(each.new) not in ("", volume_of(each.old))} - written


def _changed_paths(old: ServiceSpec, new: ServiceSpec) -> set[str]:
    """Returns the data paths that `new` no longer names, or else those that it adds.

    A new setting that names the mount itself only spells out the default."""
    targets = {target for _, _, target in data_mounts(old)}
    before, after = _named_paths(old, targets), _named_paths(new, targets)
    return before - after or after - before - targets


def _named_paths(spec: ServiceSpec, targets: set[str]) -> set[str]:
    """Returns the data paths in the container's variables, command and arguments.

    A path counts if it leads into one of the `targets`, or if its setting has a name such as PGDATA."""
    container, found, inside = spec.task.container, set(), tuple(f"{target}/" for target in targets)
    for word in (*container.env, *container.command, *container.args):
        setting, _, value = word.rpartition("=")
        if value.startswith("/") and (f"{value}/".startswith(inside) or _DATA_SETTING.search(setting)):
            found.add(normpath(value))
    return found


def data_mounts(spec: ServiceSpec) -> set[tuple[str, str, str]]:
    """The source, subpath and target of each mount that the service writes to, except for caches."""
    written = written_data(spec)
    return {
        (source_of(spec, mount), mount.volume.subpath, normpath(mount.target))
        for mount in spec.task.container.mounts
        if source_of(spec, mount) in written and holds_data(mount)
    }

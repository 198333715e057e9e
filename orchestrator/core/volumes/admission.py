"""The last check before a task gets a node: would it find the current contents of all its volumes there?

Every way of choosing a node passes this check, so no task starts with outdated contents, or with none if some are known.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from swarm.rules import volume_versions as versions
from swarm.specs.storage.volumes import has_primary, plugin_of
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import Contents, ContentsVersion, Node, Task, TaskSpec

from orchestrator.core.queries.node_filters import demand_of
from orchestrator.core.queries.standby import ON_STANDBY, is_on_standby
from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.states import has_run
from orchestrator.core.store.task_table import slot_key
from orchestrator.core.volumes.contents import Candidate, candidates, conflict_on, on_node
from orchestrator.core.volumes.members import is_own_volume
from orchestrator.core.volumes.remedies import stayed_behind, volume_named, waits_for_choice
from orchestrator.core.volumes.slots import (
    has_single_slot,
    is_excluded_by_name,
    is_taken,
    local_volumes,
    primary_of,
)


@dataclass(frozen=True)
class Admission:
    refusal: Waiting | None = None  # the status of a task that has to wait
    supersedes: Sequence[Contents] = ()  # see `Task.supersedes`


def admit(snapshot: Snapshot, task: Task, spec: TaskSpec, node: Node) -> Admission:
    """Decides whether the task may use the volumes of the node."""
    if is_on_standby(snapshot.cluster) and (target := _written_on_server(snapshot, spec)):
        return Admission(Waiting(f"the original may use the file server of {target}, and {ON_STANDBY}"))
    given_up: list[Contents] = []
    ran_on = {other.node_id for other in snapshot.tasks.in_slot(task.service_id, slot_key(task)) if has_run(other)}
    ran_on.discard(node.id)
    service = snapshot.services.get(task.service_id)
    for source in local_volumes(snapshot, spec, with_fresh=False):
        name = in_slot(source, task.service_name, task.slot)
        is_alone = service is not None and has_single_slot(service, name)
        follows_slot = not has_primary(volume_named(snapshot, name)) and (is_alone or ran_on)
        if conflict := conflict_on(snapshot, name, node):
            return Admission(waits_for_choice(snapshot, name, conflict))
        if not follows_slot:
            continue  # thousands of nodes may have a volume of this name, so do not list them
        found = candidates(snapshot, name)
        own = on_node(found, node.id, own=True)
        for other in _elsewhere(snapshot, task, source, node, found):
            holder = snapshot.nodes[other.node_id]
            if not is_excluded_by_name(holder, demand_of(spec)):
                is_awaited = (is_alone or holder.id in ran_on) and not _has_left(snapshot, task, spec, name, holder)
                if (own is None or own.is_empty) and is_awaited:
                    return Admission(stayed_behind(snapshot, task, name, holder, node))
            elif is_alone and holder.id in ran_on and versions.has_version(other.contents):
                given_up.append(Contents(name=name, version=ContentsVersion(term=other.contents.version.term)))
    return Admission(supersedes=given_up[: versions.MAX_SUPERSEDED])


def _has_left(snapshot: Snapshot, task: Task, spec: TaskSpec, name: str, holder: Node) -> bool:
    """Whether the task is a member of a quorum that has used the volume on another node since. It must never go back."""
    service, last = snapshot.services.get(task.service_id), primary_of(snapshot, task, spec)
    is_elsewhere = last is not None and last.volume == name and last.node_id != holder.id
    return is_elsewhere and service is not None and is_own_volume(snapshot, service.spec, name)


def _written_on_server(snapshot: Snapshot, spec: TaskSpec) -> str:
    """The target of a writable mount with a plugin, or a remote device such as `HOST:/PATH`. Empty if there is none."""
    for mount in spec.container.mounts:
        for volume in (mount.volume.spec, volume_named(snapshot, mount.source).spec):
            device = volume.options.get("device", "")
            if not mount.read_only and (plugin_of(volume) or ":/" in device or device.startswith("//")):
                return mount.target
    return ""


def _elsewhere(
    snapshot: Snapshot, task: Task, source: str, node: Node, found: Sequence[Candidate]
) -> Iterator[Candidate]:
    """The volumes of other nodes that tasks have filled, and that belong to no other slot or service."""
    for each in found:
        is_filled = each.is_own and not each.is_empty and not each.is_standalone
        if is_filled and each.node_id != node.id and not is_taken(snapshot, task, source, each.node_id):
            yield each

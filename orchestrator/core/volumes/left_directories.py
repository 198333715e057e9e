"""Lets the service that replaces a removed one return to the nodes with its bind-mounted host directories.

The replacement is a new service with the same name, or one of the same stack that mounts the directory, as after a
rename in the Compose file. Nodes report their volumes, but not their directories. So the managers keep a list of them
(`Cluster.left_directories`).
"""

from collections.abc import Iterable, Iterator
from functools import partial

from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.modes import mode_name
from swarm.v1.types_pb2 import Cluster, LeftDirectory, Service, SlotData

from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.volumes.directories import bind_mounts_with_data, is_pinning_directory
from orchestrator.core.volumes.slot_data import data_of_service

MAX_LEFT = 1000  # directories in the list; the oldest go first


def record_directories_of_removed_services(snapshot: Snapshot, service_ids: Iterable[str]) -> Iterator[Change]:
    """Updates `Cluster.left_directories`, the host directories of removed services, after a change to these services.

    Call this before a removed service is deleted from the store, because afterwards its directories cannot be found."""
    changed = filter(None, map(snapshot.services.get, service_ids))
    if snapshot.cluster is None or not any(
        (each.removing or each.slot_data) and _may_be_pinned_by_directory(each) for each in changed
    ):
        return
    if (left := _unclaimed_directories(snapshot)) != list(snapshot.cluster.left_directories):
        cluster = copy_of(snapshot.cluster)
        del cluster.left_directories[:]
        cluster.left_directories.extend(left)
        yield Update(cluster)


def inherited_directories(snapshot: Snapshot, service: Service) -> list[SlotData]:
    """The host directories that a new service takes over from a removed one, as its `slot_data`.

    A directory is left out if its node was removed after the old service, so the new service does not wait for that node."""
    left = (
        [each for each in _unclaimed_directories(snapshot) if is_pinning_directory(service, each.data)]
        if _may_be_pinned_by_directory(service)
        else []
    )
    names = [each.service_name for each in left if each.stack and each.stack == _stack_of(service)]
    predecessor = service.spec.name
    if names and all(each.service_name != predecessor for each in left):
        predecessor = names[-1]
    found = (each.data for each in left if each.service_name == predecessor)
    return [each for each in found if each.hostname or each.node_id in snapshot.nodes]


def _unclaimed_directories(snapshot: Snapshot) -> list[LeftDirectory]:
    """The host directories of removed services, and of those being removed, that no other service has taken over."""
    left = {_directory_key(each): each for each in (snapshot.cluster or Cluster()).left_directories}
    if not left and not snapshot.services.being_removed():
        return []
    passed_on: set[tuple[str, int, str, str]] = set()
    for service in sorted(filter(_may_be_pinned_by_directory, snapshot.services), key=lambda each: each.id):
        stack = _stack_of(service)
        if not service.removing:
            passed_on.update((stack or service.spec.name, *_slot_path_and_node(each)) for each in service.slot_data)
            continue
        for data in filter(partial(is_pinning_directory, service), data_of_service(snapshot, service)):
            new = LeftDirectory(service_id=service.id, service_name=service.spec.name, stack=stack, data=data)
            new.data.ClearField("task_id")
            new.data.ClearField("past_tasks")
            # A stored entry reappears when the reaper has taken the task that overruled it.
            if data.task_id or left.get(_directory_key(new), LeftDirectory()).service_id != service.id:
                left[_directory_key(new)] = new
    kept = (
        each
        for each in left.values()
        if (each.stack or each.service_name, *_slot_path_and_node(each.data)) not in passed_on
    )
    return list(kept)[-MAX_LEFT:]


def _directory_key(left: LeftDirectory) -> tuple[str, int, str]:
    return left.service_name, left.data.slot, left.data.name


def _slot_path_and_node(data: SlotData) -> tuple[int, str, str]:
    return data.slot, data.name, data.node_id


def _stack_of(service: Service) -> str:
    return service.spec.labels.get(STACK_LABEL, "")


def _may_be_pinned_by_directory(service: Service) -> bool:
    is_replicated = mode_name(service.spec) == "replicated" and not service.spec.task.HasField("one_off")
    return is_replicated and bool(bind_mounts_with_data(service))

"""Which objects (secrets, configs, volumes) the managers have sent to each host, as the dispatcher's real mirrors say."""

from collections.abc import Collection
from typing import Any, cast

from swarm.basics.packing import unpacked
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1.proxy_pb2 import ProxySettings, RoutedService
from swarm.v1.types_pb2 import TASK_STATE_ASSIGNED, TASK_STATE_RUNNING, Node, Task

from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Snapshot, Store, kinds


class NoLoop:
    """A watch's loop that never runs: the simulation asks for events itself."""

    def call_soon_threadsafe(self, *_: object) -> None:
        return


class Deliveries:
    """`held`: host → ids of what it has in memory."""

    def __init__(self, store: Store) -> None:
        _, self._watch = store.watch(loop=cast("Any", NoLoop()))
        self._mirrors = AssignmentTracker(store.snapshot())
        self.held: dict[str, set[str]] = {}

    def follow(self, connected: Collection[str]) -> None:
        """The hosts that are connected get what changed; all others will get everything when they are back."""
        events = self._watch.take()
        if events is None:
            return
        changes = events.changes
        diff = self._mirrors.apply(
            events.snapshot, None if changes is None else [(change.kind, change.id) for change in changes]
        )
        for node_id in self.held.keys() - connected:
            del self.held[node_id]
        for node_id in connected:
            if diff is None or node_id not in self.held:
                self.held[node_id] = set()
                self._receive(node_id, self._mirrors.all_assignments_of(node_id))
            else:
                changed = diff.changes_for_node(node_id).items()
                self._receive(node_id, [part for key, part in changed if key.kind == dispatcher.ASSIGNED_KIND_OTHER])

    def _receive(self, node_id: str, fragments: list[bytes]) -> None:
        message = dispatcher.Assignments.FromString(b"".join(fragments))
        objects = (cast("Any", unpacked(change.other)) for change in message.changes if change.HasField("other"))
        derived = ProxySettings | RoutedService | dispatcher.FailoverImages
        self.held[node_id].update(each.id for each in objects if not isinstance(each, derived))
        self.held[node_id].difference_update(removal.key.rpartition("/")[2] for removal in message.removals)


def objects_of_task(snapshot: Snapshot, task: Task) -> set[str]:
    """The ids of the secrets, configs and volumes that the task needs on its host. A volume may be removed while tasks of an
    older version of its service still run: they have made theirs."""
    revision = snapshot.revisions.get(task.revision_id)
    if revision is None or not TASK_STATE_ASSIGNED <= task.status.state <= TASK_STATE_RUNNING:
        return set()
    container = revision.spec.task.container
    volumes = {mount.declared.id for mount in container.mounts} & set(snapshot.table(kinds.VOLUME).ids())
    return {used.id for used in (*container.secrets, *container.configs)} | volumes


def volumes_on(snapshot: Snapshot, node_id: str) -> set[str]:
    """The ids of the volumes whose primary node or copy the host has, or which it has old contents of."""
    description = (snapshot.nodes.get(node_id) or Node()).description
    reported = {each.name for each in (*description.volumes, *description.used_volumes)}
    return {
        volume.id
        for volume in snapshot.table(kinds.VOLUME)
        if volume.HasField("home")
        and (
            node_id in (volume.home.node_id, volume.home.next_node_id)
            or node_id in [copy.node_id for copy in volume.copies]
            or volume.spec.name in reported
        )
    }

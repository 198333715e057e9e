"""Lets the tasks of a cache volume start empty elsewhere when the cache's primary node is lost.

A *cache* is a volume whose tasks may start empty, so a drain normally leaves it. But if no service uses the volume, or
two use it during a rename, nothing shows that it is a cache. A drain then moves it, which gives it a *primary node*, the
only node on which its tasks may run.
"""

from swarm.v1.types_pb2 import Volume

from orchestrator.core.queries.roles import is_cache_volume
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.states import has_run
from orchestrator.core.volumes.primary_nodes import is_primary_lost, services_using_volume


def clear_lost_primary_of_cache(snapshot: Snapshot, volume: Volume) -> list[Change]:
    """The change that clears the lost primary node of a cache volume, so that its tasks start empty. Otherwise no change.

    There is no change until a task of the volume's services has run. A database's volume is never a cache, and some
    databases are recognized only by the port that a running task opens."""
    if not volume.home.node_id or volume.HasField("namesake") or not is_primary_lost(snapshot, volume):
        return []
    released = copy_of(volume)
    released.ClearField("home")
    changes: list[Change] = [Update(released)]
    tasks = (
        task for service in services_using_volume(snapshot, volume) for task in snapshot.tasks.of_service(service.id)
    )
    is_cache = is_cache_volume(snapshot.with_changes(changes), volume.spec.name)
    return changes if is_cache and any(map(has_run, tasks)) else []

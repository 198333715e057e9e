"""Lets the tasks of a cache volume start empty elsewhere when the cache's primary node is lost.

A cache can get a primary node from a drain. That also moves a volume that no service uses, or that two use during a
rename. Nothing shows then that it is a cache.
"""

from swarm.v1.types_pb2 import Volume

from orchestrator.core.queries.roles import is_cache_volume
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.states import has_run
from orchestrator.core.volumes.homes import is_lost, users_of


def release_lost_cache(snapshot: Snapshot, volume: Volume) -> list[Change]:
    """The change that clears the lost primary node of a cache volume, so that its tasks start empty. Empty for others.

    Its service must have run, because only its open port may show that it is a database."""
    if not volume.home.node_id or volume.HasField("namesake") or not is_lost(snapshot, volume):
        return []
    released = copy_of(volume)
    released.ClearField("home")
    changes: list[Change] = [Update(released)]
    tasks = (task for service in users_of(snapshot, volume) for task in snapshot.tasks.of_service(service.id))
    is_cache = is_cache_volume(snapshot.with_changes(changes), volume.spec.name)
    return changes if is_cache and any(map(has_run, tasks)) else []

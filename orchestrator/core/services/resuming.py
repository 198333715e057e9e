"""Lets the updates in a restored swarm continue when that swarm is no longer isolated from the original. Pure.

A swarm that was restored from a backup can be *isolated*, so that it does not disturb the original, which may still
run.
"""

from swarm.rules.restores import is_isolated
from swarm.v1.types_pb2 import UPDATE_STATE_UPDATING, Cluster

from orchestrator.core.queries.isolated_nodes import is_from_original_swarm
from orchestrator.core.queries.update_status import set_update_status
from orchestrator.core.store import Change, Snapshot, Update, copy_of


def restart_updates_after_isolation(snapshot: Snapshot, cluster: Cluster, now: float) -> list[Change]:
    """Resets the start time of the updates that were in progress in the backup, if `cluster` ends the swarm's isolation.

    Those updates then ignore the tasks that failed during the isolation. Commit the changes together with `cluster`."""
    if is_isolated(cluster) or not is_isolated(snapshot.cluster):
        return []
    changes: list[Change] = []
    for service in snapshot.services:
        is_updating = service.update_status.state == UPDATE_STATE_UPDATING
        if is_updating and is_from_original_swarm(snapshot, snapshot.revisions[service.revision_id].meta):
            changed = copy_of(service)
            set_update_status(changed, UPDATE_STATE_UPDATING, now)
            changes.append(Update(changed))
    return changes

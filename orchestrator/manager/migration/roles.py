"""Records how earlier releases protected and placed each service, where today's rules differ. Pure.

Only `Service.earlier_role` changes, so no task is replaced. The previous release keeps that field without knowing it.
"""

from swarm.rules.earlier_roles import EarlierSwarm

from orchestrator.core.store import Change, Snapshot, Update, copy_of


def migrate_roles(snapshot: Snapshot) -> list[Change]:
    changes: list[Change] = []
    for service, record in EarlierSwarm(snapshot.services, snapshot.volumes, snapshot.tasks.of_service).find_records():
        if record != service.earlier_role:
            changed = copy_of(service)
            changed.earlier_role.CopyFrom(record)
            changes.append(Update(changed))
    return changes

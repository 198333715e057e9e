"""Docker's `PreviousSpec`: the spec before the last update through Docker's API, even if that changed no task. Pure.

The record holds until another command changes the service. A rollback or a new version of a secret ends it too, unless the
service then has the recorded tasks. So it never leads back to a version that was rolled back automatically.
"""

from collections.abc import Mapping
from copy import deepcopy

from swarm.specs.https.routes import route_secrets
from swarm.v1.types_pb2 import PreviousSpec, Service, ServiceSpec


def record_previous_spec(old: Service, new: Service, index: int) -> None:
    """Records the spec of `old` in `new`, which must be a copy. `index`: that of the log."""
    record = PreviousSpec(spec=old.spec, revision_id=old.revision_id, updated_revision_id=new.revision_id, index=index)
    record.spec.ClearField("task")
    for secret in route_secrets(record.spec.routes):
        secret.ClearField("id")  # a rollback must not undo a later rotation
    new.previous_spec.CopyFrom(record)


def recorded_spec(service: Service, of_revisions: Mapping[str, ServiceSpec]) -> ServiceSpec | None:
    """The whole recorded spec, or None if no record holds. `of_revisions`: the specs of revisions, by id."""
    record = service.previous_spec
    holds = service.revision_id in (record.revision_id, record.updated_revision_id)
    if not holds or record.revision_id not in of_revisions or any(edit.index > record.index for edit in service.edits):
        return None
    spec = deepcopy(record.spec)
    spec.task.CopyFrom(of_revisions[record.revision_id].task)
    return spec

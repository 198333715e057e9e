"""Measures the progress of the change that one command or release has made to a service.

Other users may change the same service meanwhile, and their changes may replace this one."""

from swarm.v1.control_pb2 import OUTCOME_OVERTAKEN, OUTCOME_ROLLED_BACK
from swarm.v1.types_pb2 import UPDATE_STATE_ROLLBACK_STARTED, UpdateStatus

from orchestrator.core.controllers.progress import RolloutProgress, measure_rollout
from orchestrator.core.queries.update_status import has_completed_automatic_rollback, is_automatic_rollback
from orchestrator.core.services.edits import TrackedChange
from orchestrator.core.store import Snapshot


def measure_own_change(snapshot: Snapshot, own: TrackedChange, before: UpdateStatus, now: float) -> RolloutProgress:
    """Measures the progress of the change that one command or release has made to a service.

    If a later change has replaced this one, or it was undone, the outcome says so even if the service has converged."""
    service = own.service
    if sentence := own.describe_overriding_edit():
        return RolloutProgress(OUTCOME_OVERTAKEN, sentence)
    if own.is_undone(snapshot):
        if not is_automatic_rollback(service):  # an update with only the later changes has taken the rollback's place
            sentence = f"the update of service {service.spec.name} failed and was rolled back"
            return RolloutProgress(
                OUTCOME_ROLLED_BACK, ": ".join(filter(None, (sentence, service.update_status.reason)))
            )
    elif (
        (own.settings or own.later)
        and has_completed_automatic_rollback(service)
        and before.state != UPDATE_STATE_ROLLBACK_STARTED
    ):
        before = service.update_status  # the change of another user has failed
    return measure_rollout(snapshot, service, before, now)

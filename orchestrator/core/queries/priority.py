"""Says which services have low priority. `scheduler.preemption` explains what that means for their tasks. Pure."""

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.store import Snapshot


def has_low_priority(snapshot: Snapshot, service_name: str) -> bool:
    """Whether the service's tasks may use only resources that no other task needs. True for services of cloned stacks."""
    return find_owning_clone(snapshot, service_name) is not None

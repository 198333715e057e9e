"""The response for `swarmctl status`: the size of the swarm, and its findings."""

from __future__ import annotations

from swarm.v1.overview_pb2 import GetStatusResponse

from orchestrator.controllers.progress import TaskCounts
from orchestrator.findings import Observed, all_findings
from orchestrator.findings.managers import voters
from orchestrator.store import Snapshot

MAX_FINDINGS = 1000


def status_of(snapshot: Snapshot, observed: Observed, now: float) -> GetStatusResponse:
    """`now` is the wall-clock time."""
    counts = TaskCounts(snapshot)
    services = [service for service in snapshot.services if not service.removing]
    return GetStatusResponse(
        findings=all_findings(snapshot, observed, now)[:MAX_FINDINGS],
        leader=snapshot.nodes.name_of(observed.consensus.leader_id),
        managers=len(voters(observed.consensus)),
        nodes=len(snapshot.nodes),
        services=len(services),
        running_tasks=sum(counts.of(service).running for service in services),
    )

"""All problems of the swarm: the one list for `swarmctl status`, the console, `watch`, metrics and notifications.

Each finding says what is wrong, where, since when, how urgent it is, and what to do. Pure functions of a snapshot and of
what the leading manager observes (`Observed`). One module for each subject: managers, nodes, paths, encryption, services,
images, volumes, and the swarm itself. May import `controllers`, `identity` and the layers below them.
"""

from __future__ import annotations

from swarm.v1.overview_pb2 import Finding

from orchestrator.findings.backups import backup_findings, restore_findings, set_findings
from orchestrator.findings.clones import clone_findings, without_alerts_of_clones
from orchestrator.findings.data import anonymous_data_findings
from orchestrator.findings.encryption import encryption_findings
from orchestrator.findings.faults import fault_findings, state_findings
from orchestrator.findings.finding import Observed, most_urgent_first
from orchestrator.findings.fitness import fitness_findings
from orchestrator.findings.floating import floating_findings
from orchestrator.findings.images import image_findings
from orchestrator.findings.leaderless import leaderless_findings
from orchestrator.findings.limits import limit_findings
from orchestrator.findings.listeners import listener_findings
from orchestrator.findings.managers import manager_findings
from orchestrator.findings.memory import memory_findings
from orchestrator.findings.nodes import node_findings
from orchestrator.findings.paths import path_findings, reported_paths
from orchestrator.findings.plugins import plugin_findings
from orchestrator.findings.proxies import proxy_findings, record_findings
from orchestrator.findings.releases import release_findings
from orchestrator.findings.services import service_findings
from orchestrator.findings.sites import site_findings
from orchestrator.findings.sources import source_findings
from orchestrator.findings.subnets import subnet_findings
from orchestrator.findings.swarm import swarm_findings
from orchestrator.findings.team_limits import team_limit_findings
from orchestrator.findings.teams import with_teams
from orchestrator.findings.traffic import traffic_findings
from orchestrator.findings.trust import trust_findings
from orchestrator.findings.unfinished import unfinished_findings
from orchestrator.findings.volumes import volume_findings
from orchestrator.store import Snapshot

__all__ = ["Observed", "all_findings"]


def all_findings(snapshot: Snapshot, observed: Observed, now: float) -> list[Finding]:
    """The most urgent first. `now` is the wall-clock time."""
    found = [
        *fitness_findings(snapshot),
        *manager_findings(snapshot, observed, now),
        *leaderless_findings(snapshot, observed.answers),
        *node_findings(snapshot, observed, now),
        *fault_findings(snapshot, observed.faults),
        *state_findings(snapshot, observed),
        *plugin_findings(snapshot),
        *path_findings(snapshot, reported_paths(snapshot, now)),
        *encryption_findings(snapshot, now),
        *service_findings(snapshot, now),
        *memory_findings(snapshot, now),
        *release_findings(snapshot, now),
        *source_findings(snapshot),
        *clone_findings(snapshot, now),
        *listener_findings(snapshot),
        *traffic_findings(snapshot, observed.failing),
        *proxy_findings(snapshot),
        *floating_findings(snapshot),
        *record_findings(snapshot, observed),
        *site_findings(snapshot, now),
        *image_findings(snapshot, now),
        *trust_findings(snapshot),
        *volume_findings(snapshot, now),
        *anonymous_data_findings(snapshot),
        *backup_findings(snapshot, now),
        *set_findings(snapshot),
        *restore_findings(snapshot),
        *team_limit_findings(snapshot),
        *limit_findings(snapshot, now),
        *subnet_findings(snapshot),
        *unfinished_findings(snapshot),
        *swarm_findings(snapshot, observed, now),
    ]
    found = list(without_alerts_of_clones(snapshot, found))
    once = {finding.SerializeToString(): finding for finding in found}  # services may share a volume
    return with_teams(snapshot, most_urgent_first(once.values()))

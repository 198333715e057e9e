"""All problems of the swarm: the one list for `swarmctl status`, the console, `watch`, metrics and notifications.

Each finding says what is wrong, where, since when, how urgent it is, and what to do. Pure functions of a snapshot and of
what the leading manager observes (`Observed`). May import `controllers`, `identity` and the layers below them.

Begin with `all_findings` below, which runs each check. The checks are grouped by subject: `cluster/`, `network/`, `routes/`,
`workloads/`, `storage/` and `stacks/`. `finding` has the fields and kinds, `causes` links effects to their causes, and
`dates` says when each problem began. `teams` selects the findings for a team's member, and `scope` those for a stack.
"""

from collections.abc import Callable, Iterable

from swarm.v1.overview_pb2 import Finding

from orchestrator.core.store import Snapshot
from orchestrator.features.findings.causes import with_listed_causes
from orchestrator.features.findings.cluster.cleanup import delayed_cleanup_findings
from orchestrator.features.findings.cluster.clocks import future_date_findings
from orchestrator.features.findings.cluster.faults import (
    diverged_manager_findings,
    failed_check_findings,
    skipped_object_findings,
)
from orchestrator.features.findings.cluster.fitness import fitness_findings
from orchestrator.features.findings.cluster.host_names import host_name_findings
from orchestrator.features.findings.cluster.leaderless import leaderless_findings
from orchestrator.features.findings.cluster.limits import limit_findings
from orchestrator.features.findings.cluster.managers import manager_findings
from orchestrator.features.findings.cluster.nodes import node_findings
from orchestrator.features.findings.cluster.old_nodes import too_old_node_findings
from orchestrator.features.findings.cluster.swarm import swarm_findings
from orchestrator.features.findings.finding import STEP, Observed, most_urgent_first
from orchestrator.features.findings.network.encryption import encryption_findings
from orchestrator.features.findings.network.paths import blocked_path_findings, reported_blocked_paths
from orchestrator.features.findings.network.subnets import overlapping_subnet_findings
from orchestrator.features.findings.routes.floating import floating_address_findings
from orchestrator.features.findings.routes.proxies import dns_record_findings, proxy_findings
from orchestrator.features.findings.routes.sites import route_certificate_findings
from orchestrator.features.findings.routes.traffic import traffic_findings
from orchestrator.features.findings.stacks.clones import clone_findings, without_alerts_of_clones
from orchestrator.features.findings.stacks.gaps import ignored_security_setting_findings
from orchestrator.features.findings.stacks.recent_releases import add_release_advice
from orchestrator.features.findings.stacks.releases import jobs_blocking_release_findings
from orchestrator.features.findings.stacks.sources import source_findings
from orchestrator.features.findings.stacks.unfinished import unfinished_restore_or_deploy_findings
from orchestrator.features.findings.storage.anonymous import anonymous_volume_findings
from orchestrator.features.findings.storage.backups import (
    backup_findings,
    non_simultaneous_backup_findings,
    stack_restore_findings,
)
from orchestrator.features.findings.storage.comparisons import copy_checksum_findings
from orchestrator.features.findings.storage.majorities import lost_majority_findings
from orchestrator.features.findings.storage.plugins import plugin_findings
from orchestrator.features.findings.storage.project_files import data_in_container_findings
from orchestrator.features.findings.storage.read_back import unreadable_backup_findings
from orchestrator.features.findings.storage.volumes import volume_findings
from orchestrator.features.findings.teams import assign_findings_to_teams
from orchestrator.features.findings.workloads.alerts import alert_and_expression_findings
from orchestrator.features.findings.workloads.causes import link_symptoms_to_outages
from orchestrator.features.findings.workloads.images import image_findings
from orchestrator.features.findings.workloads.listeners import not_listening_findings
from orchestrator.features.findings.workloads.memory import out_of_memory_findings
from orchestrator.features.findings.workloads.quorums import quorum_on_one_host_findings
from orchestrator.features.findings.workloads.scrapes import scrape_findings
from orchestrator.features.findings.workloads.services import service_findings
from orchestrator.features.findings.workloads.team_limits import team_limit_findings
from orchestrator.features.findings.workloads.trust import trust_findings

__all__ = ["Observed", "all_findings"]


def all_findings(snapshot: Snapshot, observed: Observed, now: float) -> list[Finding]:
    """Runs all checks, and returns their findings, the most urgent first. `now` is the wall-clock time."""
    faults = observed.own_faults
    found: list[Finding] = []
    for subject, check in _checks_by_subject(snapshot, observed, now).items():
        with faults.guard(f"{STEP} with {subject}"):
            found += check()  # an exception keeps the earlier ones
    with faults.guard(f"{STEP} with dependencies"):
        link_symptoms_to_outages(snapshot, found, observed, now)
    with faults.guard(f"{STEP} with clones"):
        found = list(without_alerts_of_clones(snapshot, found))
    with faults.guard(f"{STEP} with recent releases"):
        add_release_advice(snapshot, found, observed, now)
    faults.end_round()
    found += failed_check_findings(snapshot, faults.found)
    found = with_listed_causes(found)
    once = {finding.SerializeToString(): finding for finding in found}  # services may share a volume
    return assign_findings_to_teams(snapshot, most_urgent_first(once.values()))


def _checks_by_subject(
    snapshot: Snapshot, observed: Observed, now: float
) -> dict[str, Callable[[], Iterable[Finding]]]:
    """All checks, by a description of their subject. Users see that description if the check raises."""
    return {
        "unfit nodes": lambda: fitness_findings(snapshot),
        "managers": lambda: manager_findings(snapshot, observed, now),
        "tasks without a leader": lambda: leaderless_findings(snapshot, observed.answers),
        "nodes": lambda: node_findings(snapshot, observed, now),
        "host names": lambda: host_name_findings(snapshot),
        "old nodes": lambda: too_old_node_findings(snapshot, now),
        "objects that the managers skip": lambda: skipped_object_findings(snapshot, observed.faults),
        "the managers' states": lambda: diverged_manager_findings(snapshot, observed),
        "plugins": lambda: plugin_findings(snapshot),
        "paths between nodes": lambda: blocked_path_findings(snapshot, reported_blocked_paths(snapshot, now)),
        "encryption": lambda: encryption_findings(snapshot, now),
        "quorums without a majority": lambda: lost_majority_findings(snapshot),
        "services": lambda: service_findings(snapshot, now, observed.own_faults),
        "quorums": lambda: quorum_on_one_host_findings(snapshot, now),
        "out-of-memory kills": lambda: out_of_memory_findings(snapshot, now),
        "releases": lambda: jobs_blocking_release_findings(snapshot, now),
        "sources": lambda: source_findings(snapshot),
        "clones": lambda: clone_findings(snapshot, now),
        "listening ports": lambda: not_listening_findings(snapshot),
        "metrics of services": lambda: scrape_findings(snapshot, observed.unscraped, now),
        "alerts": lambda: alert_and_expression_findings(snapshot, observed.readings),
        "traffic": lambda: traffic_findings(snapshot, observed.failing),
        "proxies": lambda: proxy_findings(snapshot),
        "floating addresses": lambda: floating_address_findings(snapshot),
        "DNS records": lambda: dns_record_findings(snapshot, observed),
        "certificates of routes": lambda: route_certificate_findings(snapshot, now),
        "images": lambda: image_findings(snapshot, now),
        "trust rules": lambda: trust_findings(snapshot),
        "volumes": lambda: volume_findings(snapshot, now, observed.own_faults),
        "checksums of copies": lambda: copy_checksum_findings(snapshot, now, observed.own_faults),
        "anonymous volumes": lambda: anonymous_volume_findings(snapshot),
        "bind mounts of Compose projects": lambda: data_in_container_findings(snapshot),
        "ignored security settings": lambda: ignored_security_setting_findings(snapshot),
        "backups": lambda: backup_findings(snapshot, now),
        "backup sets": lambda: non_simultaneous_backup_findings(snapshot),
        "reading backups back": lambda: unreadable_backup_findings(snapshot, now),
        "dates in the future": lambda: future_date_findings(snapshot, now),
        "restores": lambda: stack_restore_findings(snapshot),
        "limits of teams": lambda: team_limit_findings(snapshot),
        "limits": lambda: limit_findings(snapshot, now),
        "the clean-up": lambda: delayed_cleanup_findings(snapshot),
        "subnets": lambda: overlapping_subnet_findings(snapshot),
        "unfinished deployments": lambda: unfinished_restore_or_deploy_findings(snapshot),
        "the swarm's settings": lambda: swarm_findings(snapshot, observed, now),
    }

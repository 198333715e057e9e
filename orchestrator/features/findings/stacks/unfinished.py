"""Reports restores and deployments that the managers cannot finish without the operator."""

from collections.abc import Iterator

from swarm.basics.names import UNFINISHED_DEPLOY
from swarm.rules.restores import is_isolated
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.queries.standby import RESUME, is_on_standby
from orchestrator.core.store import Snapshot
from orchestrator.features.findings.finding import CRITICAL, finding


def unfinished_restore_or_deploy_findings(snapshot: Snapshot) -> Iterator[Finding]:
    if is_on_standby(snapshot.cluster):
        problem = (
            "This restored swarm is on standby: it makes no backups, sends no notifications and orders no certificates"
        )
        if is_isolated(snapshot.cluster):
            problem += ". Tasks on its new hosts reach nothing outside, and schedules do not fire"
        yield finding("swarm", "", "standby", problem, f"if you are only testing the restore, do nothing; {RESUME}")
    for service in sorted((each for each in snapshot.services if not each.removing), key=lambda each: each.spec.name):
        name, stop = service.spec.name, service.restore_stop
        if stop.volume and not stop.HasField("until"):
            problem = f"is stopped until its lost volume {stop.volume} is restored"
            advice = (
                f"if `{swarmctl('volume restore --restart {}', stop.volume)}` was interrupted, repeat it; "
                f"if the volume's node is back, and is still its primary node: {swarmctl('service start {}', name)}"
            )
            yield finding("service", name, "restore-unfinished", problem, advice, severity=CRITICAL)
        elif UNFINISHED_DEPLOY in service.spec.task.placement.constraints:
            problem = (
                "is stopped until a deploy has finished replacing its network, or giving its volume to another service"
            )
            advice = f"if it was interrupted, repeat it: {origin_of_settings(snapshot, service.spec.labels).redeploy()}"
            yield finding("service", name, "deploy-unfinished", problem, advice, severity=CRITICAL)

"""Operations that the operator has to finish."""

from orchestrator.features.findings.stacks.unfinished import unfinished_restore_or_deploy_findings
from orchestrator.stacks.handover import interim
from tests.support.snapshots.volumes import service, world


def test_a_service_that_a_deploy_left_without_tasks_is_a_problem() -> None:
    db = service()
    db.spec.task.networks.add(network="old")
    assert not list(unfinished_restore_or_deploy_findings(world(db)))
    db.spec.CopyFrom(interim(db.spec, (), ["old"]))
    (found,) = unfinished_restore_or_deploy_findings(world(db))
    assert (found.name, found.kind, found.severity) == ("db", "deploy-unfinished", "critical")

"""`swarm resume` and the updates that came with the snapshot."""

import pytest
from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.rules.restores import isolating_from
from swarm.v1.types_pb2 import UPDATE_STATE_UPDATING

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.queries.update_status import set_update_status
from orchestrator.core.store import Update, copy_of
from tests.support.cli.routed_services import Swarm, swarm

__all__ = ["swarm"]


@pytest.mark.slow
def test_an_update_begins_anew_when_the_isolation_ends(swarm: Swarm) -> None:
    swarm.run("service create -d web")
    service, cluster = copy_of(swarm.service("web")), copy_of(require_cluster(swarm.served.api.snapshot))
    set_update_status(service, UPDATE_STATE_UPDATING, 1.0)
    cluster.spec.labels[RESTORED_LABEL] = isolating_from(9)
    swarm.served.commit([Update(service), Update(cluster)])
    swarm.run("swarm update --task-history-limit 4")
    assert swarm.service("web").update_status.started_at.seconds == 1
    swarm.run("swarm resume")
    assert swarm.service("web").update_status.started_at.seconds > 1

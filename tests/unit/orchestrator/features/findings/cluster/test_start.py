"""After all managers have restarted, `status` does not trust the stored state until the nodes have reported."""

import asyncio
from unittest.mock import Mock

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.liveness import HeartbeatDeadlines
from orchestrator.core.store.history import EventHistory
from orchestrator.features.findings.observer import FIRST_REPORTS, Observer
from orchestrator.features.findings.teams import caller_in_team, visible_findings
from tests.support.clock import ManualClock
from tests.support.snapshots.findings import NOW, kinds, managers, service, swarm, task, three


@pytest.mark.virtual_time
async def test_status_does_not_know_until_each_node_has_reported_or_is_down() -> None:
    snapshot = swarm(types.Cluster(id="c"), *three(), service(), task("t", types.TASK_STATE_RUNNING))
    consensus = Mock(status=lambda: managers("m1", "m2", "m3").consensus)
    observer = Observer(Mock(snapshot=lambda: snapshot, history=EventHistory()), consensus, ManualClock(NOW))
    liveness = HeartbeatDeadlines(1.0, 0.0)
    liveness.set_first_deadlines(["m1", "m2"])
    watching = asyncio.create_task(observer.watch_for_first_node_reports(liveness.has_heard_from_all_nodes))
    liveness.record_heartbeat("m1", 60.0)
    await asyncio.sleep(60)
    found = await observer.findings()
    assert "warning  just-started" in kinds(found)
    assert kinds(visible_findings(snapshot, found, caller_in_team("other"), NOW)) == ["warning  just-started"]

    assert liveness.take_expired_nodes(60.0) == ["m2"]
    await asyncio.sleep(FIRST_REPORTS - 1)
    assert observer.observed().has_just_started
    await watching
    assert not observer.observed().has_just_started

"""What the allocator and the scheduler write into the status of a waiting task."""

from __future__ import annotations

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Snapshot, features
from orchestrator.core.store.decisions import Waiting, waiting_because


@pytest.mark.parametrize("level", [features.STATUS_CAUSES - 1, features.STATUS_CAUSES])
def test_a_cause_is_written_only_if_no_older_leader_could_keep_it_with_another_message(level: int) -> None:
    snapshot = Snapshot().with_changes([Create(types.Cluster(id="c", feature_level=level))])
    [change] = waiting_because(snapshot, 0.0, types.Task(id="t"), Waiting("why", types.TASK_CAUSE_AWAITS_DATA))
    assert bool(change.status.cause) == (level == features.STATUS_CAUSES)
    [change] = waiting_because(snapshot, 0.0, types.Task(id="t", status=change.status), Waiting("another reason"))
    assert not change.status.cause

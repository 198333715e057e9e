"""Data that the next restart would lose."""

from __future__ import annotations

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.features.findings.storage.data import anonymous_data_findings
from tests.unit.orchestrator.features.findings.test_findings import service, swarm, task, three


@pytest.mark.parametrize("written", [[], ["/var/lib/postgresql"]])
def test_an_anonymous_volume_outside_a_stack_is_named_once_it_has_files(written: list[str]) -> None:
    running = task("t1", types.TASK_STATE_RUNNING, ran=9)
    running.status.anonymous_data.extend(written)
    found = anonymous_data_findings(swarm(*three(), service(volume="data"), running))
    assert [(each.name, written[0] in each.problem) for each in found] == [("db", True)] * len(written)

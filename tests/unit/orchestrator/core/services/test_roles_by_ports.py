"""The ports of its tasks make a service a database."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.roles import role_of
from orchestrator.core.store import Create, Remove, Store, kinds
from tests.support.effort import at_most_lines
from tests.support.snapshots.volumes import writer


@pytest.mark.parametrize(
    "seen", [{"status": {"open_ports": [5432]}}, {"status": {"exposed_ports": [5432]}}, {"expected": {"ports": [5432]}}]
)
def test_a_port_counts_until_its_last_task_is_forgotten(seen: dict) -> None:
    service = writer("shop")
    tasks = [types.Task(id=f"t{slot}", service_id=service.id, slot=slot, **seen) for slot in (1, 2)]
    snapshot = Store().snapshot().with_changes([Create(service), *map(Create, tasks)])
    for task in tasks:
        assert str(role_of(snapshot, service)) == "a database: it uses port 5432"
        snapshot = snapshot.with_changes([Remove(kinds.TASK, task.id)])
    assert role_of(snapshot, service).is_undeclared


def test_the_role_of_a_service_does_not_cost_more_with_many_tasks() -> None:
    service = writer("shop")
    tasks = [types.Task(id=f"t{slot}", service_id=service.id, slot=slot) for slot in range(1, 1001)]
    snapshot = Store().snapshot().with_changes([Create(service), *map(Create, tasks)])
    with at_most_lines(500):
        assert role_of(snapshot, service).is_undeclared

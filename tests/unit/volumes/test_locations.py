"""`locate_slot_data` finds the node with a slot's data, and says whether the next task must wait for it."""

from math import inf

import pytest
from swarm.specs.storage.anonymous import lasting_name
from swarm.v1 import types_pb2 as types

from orchestrator.core.volumes.anonymous import DOWN_NODE_TIMEOUT
from orchestrator.core.volumes.locations import DataLocation, SharedVolumes, locate_slot_data
from tests.support.managers.stored_objects import snapshot
from tests.support.snapshots.scheduling import has_run, mounting, node, services, task

DB = mounting("db", "data")


def located(of: types.ServiceRevision, *objects: object, now: float = 0.0, **decided: object) -> DataLocation | None:
    state = snapshot(node("n2"), *services(of), *objects)
    return locate_slot_data(state, task(1, of, suffix="-next"), of.spec.task, now, **decided)


def stopped_on_n1(of: types.ServiceRevision) -> types.Task:
    return has_run(of, "n1", types.TASK_STATE_SHUTDOWN)


def test_a_new_slot_may_run_anywhere() -> None:
    assert located(DB) is None


def test_a_slot_requires_the_node_where_it_has_used_a_volume() -> None:
    found = located(DB, node("n1"), stopped_on_n1(DB), shared_on=["n2"])
    assert (found.node_id, found.data.name, found.awaited_until) == ("n1", "data", inf)


def test_the_primary_node_counts_more_than_where_the_slot_ran() -> None:
    volume = types.Volume(id="v", spec={"name": "data", "copies": {"count": 1}}, home={"node_id": "n2"})
    assert located(DB, node("n1"), stopped_on_n1(DB), volume) == DataLocation("n2", volume, inf)


def test_a_slot_only_prefers_its_empty_volume_and_leaves_it_for_its_companions() -> None:
    holder = node("n1")
    holder.description.used_volumes.add(name="data", empty=True, used_at={"seconds": 950})
    found = located(DB, holder, stopped_on_n1(DB))
    assert (found.node_id, found.is_required) == ("n1", False)
    assert located(DB, holder, stopped_on_n1(DB), shared_on=["n2"]) == DataLocation("n2", SharedVolumes(["n2"]), inf)


@pytest.mark.parametrize(("now", "until"), [(1000.0, 1000 + DOWN_NODE_TIMEOUT), (1000 + DOWN_NODE_TIMEOUT, 0.0)])
def test_a_slot_waits_for_an_anonymous_volume_on_a_lost_node_only_for_a_while(now: float, until: float) -> None:
    web, lost = mounting("w" * 25), node("n1", state=types.NODE_STATE_DOWN)  # the name holds an id
    lost.status.since.seconds = 1000
    old = stopped_on_n1(web)
    old.service_name = "web"
    old.status.anonymous_volumes.add(name=lasting_name(old, "/data"), target="/data")
    found = located(web, lost, old, now=now)
    assert (found.node_id, found.awaited_until) == ("n1", until)

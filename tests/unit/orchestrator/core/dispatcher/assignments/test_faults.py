"""An exception for one object keeps no other from the nodes, and takes no task from them."""

from typing import Any

import pytest
from swarm.v1.types_pb2 import Volume

from orchestrator.core.dispatcher.assignments import proxies, task_records, tracker, volumes
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Create, kinds
from orchestrator.core.store.faults import Faults
from orchestrator.features.findings.cluster.faults import skipped_object_findings
from tests.support.managers.dispatcher_worlds import (
    BACK,
    ENDPOINT,
    NETWORK,
    REVISION,
    TASK,
    World,
    complete,
    revision,
    service,
    task,
)
from tests.support.simulations.control_plane.actions import raising

BUGS = [
    (task_records, "endpoints_of", lambda found, *_: found.id == "t1"),
    (kinds, "keys_used_by_task", lambda spec: spec.container.hostname == "odd"),
    (tracker, "service_endpoints_of", lambda found, *_: found.id == "web"),
    (proxies.ProxyAssignments, "_put_object", lambda _, type_, id_, message: id_ == "web"),
]


def of_db(id_: str, address: int) -> Create:
    made = task(id_, "n1", BACK, address=address)
    made.service_id, made.revision_id = "db", "r2"
    return Create(made)


async def two_services() -> World:
    world, odd = World(), revision("r1", "web")
    odd.spec.task.container.hostname = "odd"
    await world.initialize()
    await world.commit(Create(odd), Create(service("web", BACK)), Create(task("t1", "n1", BACK)))
    await world.commit(Create(revision("r2", "db")), Create(service("db", BACK)), of_db("t2", 6))
    return world


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug[1])
async def test_a_manager_starts_and_continues_beside_an_object_that_raises(
    bug: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, faults = await two_services(), Faults()
    with monkeypatch.context() as patch:
        raising(patch, *bug)
        with pytest.raises(KeyError):
            AssignmentTracker(world.store.snapshot())
        mirrors = AssignmentTracker(world.store.snapshot(), faults=faults)
    with monkeypatch.context() as patch:
        snapshot = await world.commit(of_db("t3", 7))
        raising(patch, *bug)
        assert mirrors.apply(snapshot, [(kinds.TASK, "t3")]) is not None
    held = complete(mirrors, "n1")
    assert (held.names(TASK), held.names(REVISION)) == ({"t1", "t2", "t3"}, {"r1", "r2"})
    assert BACK in held.names(NETWORK) and held.names(ENDPOINT) >= {f"{BACK}/t2", f"{BACK}/t3"}
    assert [each.name for each in skipped_object_findings(snapshot, faults.found)] == ["web"]

    mirrors.apply(snapshot := await world.commit(of_db("t4", 8)), [(kinds.TASK, "t4")])
    assert not faults.found
    assert complete(mirrors, "n1").objects == complete(AssignmentTracker(snapshot), "n1").objects


async def test_a_volume_that_raises_keeps_no_task_from_the_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    world, faults = await two_services(), Faults()
    snapshot = await world.commit(Create(Volume(id="v", spec={"name": "bad"})))
    raising(monkeypatch, volumes, "is_single_writer", lambda _: True)
    assert complete(AssignmentTracker(snapshot, faults=faults), "n1").names(TASK) == {"t1", "t2"}
    assert [(each.type, each.name) for each in skipped_object_findings(snapshot, faults.found)] == [("volume", "bad")]


async def test_mirrors_that_an_exception_left_half_updated_are_rebuilt(monkeypatch: pytest.MonkeyPatch) -> None:
    world = await two_services()
    mirrors, snapshot = AssignmentTracker(world.store.snapshot()), await world.commit(of_db("t3", 7))
    with monkeypatch.context() as patch, pytest.raises(KeyError):
        raising(patch, task_records, "endpoint_phase_of", lambda *_: True)
        mirrors.apply(snapshot, [(kinds.TASK, "t3")])
    assert mirrors.apply(snapshot, None) is None  # as the restarted loop does
    assert f"{BACK}/t3" in complete(mirrors, "n1").names(ENDPOINT)

"""Where a service's names lead before its tasks are healthy: from the managers' state to a host's records and rules."""

import pytest
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import Endpoint, ServiceEndpoint

from agent.network.container.rules import balancing
from agent.network.dns.records import network_records
from agent.network.view import NetworkView, OverlayView
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Create, SetTaskStatus, Update, copy_of, kinds
from tests.support.managers.dispatcher_worlds import BACK, INGRESS, World, complete, revision, service, task

STATUSES = {
    "preparing": types.TaskStatus(state=types.TASK_STATE_PREPARING),
    "healthy": types.TaskStatus(state=types.TASK_STATE_RUNNING, health=types.HEALTH_STATE_HEALTHY),
}
PROBING = types.TaskStatus(state=types.TASK_STATE_STARTING, health=types.HEALTH_STATE_STARTING)


@pytest.mark.parametrize(
    ("check", "states", "reached"),
    [
        ("CMD", "preparing probing", [5, 6]),
        ("", "preparing probing", [6]),  # the check is the image's
        ("NONE", "preparing", []),
        ("CMD", "probing healthy", [6]),
        ("CMD", "probing stopping lost", [5]),
    ],
)
async def test_names_lead_to_starting_tasks_while_none_is_healthy(check: str, states: str, reached: list[int]) -> None:
    world, spec = World(), revision("r1", "web")
    await world.initialize()
    spec.spec.task.container.health.test.extend(check.split())
    lost = copy_of((await world.commit(Create(spec), Create(service("web", BACK)))).nodes["n3"])
    lost.status.state = types.NODE_STATE_DOWN
    for number, state in enumerate(states.split(), 5):
        desired = types.TASK_STATE_SHUTDOWN if state == "stopping" else types.TASK_STATE_RUNNING
        made = task(state, "n3" if state == "lost" else "n1", BACK, INGRESS, address=number, desired=desired)
        made.status.CopyFrom(STATUSES.get(state, PROBING))
        await world.commit(Create(made))
    held = complete(AssignmentTracker(await world.commit(Update(lost))), "n1").objects.values()
    back, ingress = (
        OverlayView(
            types.Network(id=id_),
            tuple(one.endpoint for one in held if one.endpoint.network_id == id_),
            tuple(one.service for one in held if one.service.network_id == id_),
        )
        for id_ in (BACK, INGRESS)
    )
    view, addresses = NetworkView(1, "n1", 1, "", {}, (back,)), [f"10.0.0.{number}" for number in reached]
    assert network_records(view)[BACK]["names"]["tasks.web"] == addresses
    assert balancing(view)[BACK] == {"10.0.0.2": tuple(addresses)}
    assert bool(ingress.serving()) == ("healthy" in states)


async def test_traffic_avoids_a_silent_node_only_if_it_can_go_elsewhere() -> None:
    world = World()
    await world.initialize()
    old = task("old", "n3", BACK, INGRESS, address=5)
    old.status.CopyFrom(STATUSES["healthy"])
    mirrors = AssignmentTracker(
        await world.commit(Create(revision("r1", "web")), Create(service("web", BACK)), Create(old))
    )

    async def serving(change) -> list[set[str]]:
        mirrors.apply(await world.commit(change), [(kinds.TASK, "new"), (kinds.NODE, "n3")])
        held = [one.endpoint for one in complete(mirrors, "n3").objects.values() if one.endpoint.serving]
        return [{each.task_id for each in held if each.network_id == id_} for id_ in (BACK, INGRESS)]

    silent = copy_of(world.store.snapshot().nodes["n3"])
    silent.status.state = types.NODE_STATE_DOWN
    assert await serving(Update(silent)) == [{"old"}, {"old"}]
    new = task("new", "n1", BACK, INGRESS, address=6)
    new.status.CopyFrom(PROBING)
    assert await serving(Create(new)) == [set(), {"old"}], "the successor may have to reach itself"
    assert await serving(SetTaskStatus("new", STATUSES["healthy"])) == [{"new"}, {"new"}]


def test_a_shared_alias_leads_only_to_the_healthy_service() -> None:
    endpoints = (
        Endpoint(service_id="blue", address="10.0.0.5", serving=True),
        Endpoint(service_id="green", address="10.0.0.6", starting=True),
    )
    services = tuple(ServiceEndpoint(service_id=name, name=name, aliases=["web"]) for name in ("blue", "green"))
    view = NetworkView(1, "n1", 1, "", {}, (OverlayView(types.Network(id=BACK), endpoints, services),))
    names = network_records(view)[BACK]["names"]
    assert (names["web"], names["green"]) == (["10.0.0.5"], ["10.0.0.6"])

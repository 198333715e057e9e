"""The mirrors of nodes: what each node holds, and that differences always lead to the same as a complete mirror."""

import random
from typing import Any

import pytest
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Create, Remove, SetDesiredState, SetTaskStatus, Update, copy_of, kinds
from tests.support import widget
from tests.support.effort import at_most_lines
from tests.support.managers.dispatcher_worlds import (
    BACK,
    ENDPOINT,
    FRONT,
    INGRESS,
    NETWORK,
    OTHER,
    PEER,
    REVISION,
    SERVICE,
    TASK,
    ReferenceMirror,
    World,
    complete,
    network,
    node,
    revision,
    service,
    task,
)


def wheel(id_: str) -> Any:
    return widget.Widget(id=id_, spec=widget.WidgetSpec(name=id_, colour="red"))


async def test_a_node_holds_its_tasks_their_networks_and_all_that_is_on_them() -> None:
    world = World()
    await world.initialize()
    snapshot = await world.commit(
        Create(revision("r1", "web")),
        Create(service("web", BACK)),
        Create(task("t1", "n1", BACK)),
        Create(task("t2", "n2", BACK, address=6)),
        Create(task("t3", "n2", FRONT, address=7)),
    )
    mirrors = AssignmentTracker(snapshot)

    first = complete(mirrors, "n1")
    assert first.names(TASK) == {"t1"}
    assert first.names(REVISION) == {"r1"}
    assert first.names(NETWORK) == {INGRESS, BACK}
    assert first.names(ENDPOINT) == {f"{BACK}/t1", f"{BACK}/t2"}
    assert first.names(SERVICE) == {f"{BACK}/web"}
    assert first.names(PEER) == {"n2", "n3"}

    idle = complete(mirrors, "n3")
    assert idle.names(TASK) == set()
    assert idle.names(NETWORK) == {INGRESS}
    assert idle.names(ENDPOINT) == set()


async def test_a_report_of_a_node_reaches_its_tasks_only_if_it_concerns_them() -> None:
    world, named = World(), revision("r1", "web")
    named.spec.task.container.hostname = "{{.Node.Hostname}}"
    await world.initialize()
    tasks = [Create(task(f"t{number}", "n1", BACK, address=number)) for number in range(3, 250)]
    mirrors = AssignmentTracker(await world.commit(Create(named), Create(service("web", BACK)), *tasks))

    async def reported(**description: Any) -> Any:
        changed = copy_of(world.store.snapshot().nodes["n1"])
        changed.description.MergeFrom(types.NodeDescription(**description))
        return await world.commit(Update(changed))

    snapshot = await reported(kernel="7.0")
    with at_most_lines(2000):
        mirrors.apply(snapshot, [(kinds.NODE, "n1")])
    before = complete(mirrors, "n1").objects
    mirrors.apply(await reported(hostname="renamed"), [(kinds.NODE, "n1")])
    assert before != complete(mirrors, "n1").objects == complete(AssignmentTracker(mirrors.snapshot), "n1").objects


async def test_standalone_containers_are_known_on_their_networks() -> None:
    """For other nodes, each is a service with one task."""
    world = World()
    await world.initialize()
    snapshot = await world.commit(Create(task("t1", "n2", BACK)))
    mirrors = AssignmentTracker(snapshot)
    mirror, other = complete(mirrors, "n1"), complete(mirrors, "n2")

    async def change(**more: Any) -> None:
        changed = copy_of(world.store.snapshot().nodes["n1"])
        changed.MergeFrom(types.Node(**more))
        if not more:
            del changed.attachments[:]
        diff = mirrors.apply(await world.commit(Update(changed)), [(kinds.NODE, "n1")])
        assert diff is not None
        for node_id, held in (("n1", mirror), ("n2", other)):
            held.take(
                wire.serialize_manager_messages(
                    list(diff.changes_for_node(node_id).values()), epoch=1, index=mirrors.index, complete=False
                )
            )
            assert (
                held.objects
                == complete(mirrors, node_id).objects
                == complete(AssignmentTracker(mirrors.snapshot), node_id).objects
            )

    given = types.NetworkAttachment(network_id=BACK, address="10.0.0.9/20", aliases=["traefik", "proxy"])
    answer = types.ContainerAttachment(request=types.AttachmentRequest(container_id="c1"), attachment=given)
    await change(attachments=[answer])
    assert mirror.names(NETWORK) == {INGRESS, BACK} and mirror.names(ENDPOINT) == {f"{BACK}/t1", f"{BACK}/c1"}
    endpoint = other.objects[wire.endpoint_key(BACK, "c1")].endpoint
    name = other.objects[wire.service_key(BACK, "c1")].service
    assert (endpoint.address, endpoint.serving, name.name, list(name.aliases)) == (
        "10.0.0.9",
        True,
        "traefik",
        ["proxy"],
    )
    await change(status=types.NodeStatus(state=types.NODE_STATE_DOWN))
    assert not other.objects[wire.endpoint_key(BACK, "c1")].endpoint.serving
    await change()
    assert mirror.names(NETWORK) == {INGRESS} and other.names(ENDPOINT) == {f"{BACK}/t1"} and not other.names(SERVICE)


async def test_a_node_does_not_hear_of_a_global_task_before_it_is_assigned() -> None:
    """A global service's task that found no room (too little memory, a taken host port) or no address said so in `service
    ps`, and was started all the same: its agent took it up at once, without addresses where it had none yet."""
    world = World()
    await world.initialize()
    waiting = task("t1", "n1", BACK, state=types.TASK_STATE_PENDING)
    snapshot = await world.commit(Create(revision("r1", "web")), Create(service("web", BACK)))
    mirrors = AssignmentTracker(snapshot)
    mirror = complete(mirrors, "n1")
    snapshot = await world.commit(Create(waiting))
    diff = mirrors.apply(snapshot, [(kinds.TASK, "t1")])
    assert diff is not None
    assert (
        not diff.changes_for_node("n1")
        and not complete(mirrors, "n1").names(TASK)
        and not complete(mirrors, "n1").names(REVISION)
    )

    placed = copy_of(snapshot.tasks["t1"])
    placed.status.state = types.TASK_STATE_ASSIGNED
    diff = mirrors.apply(await world.commit(Update(placed)), [(kinds.TASK, "t1")])
    assert diff is not None
    mirror.take(
        wire.serialize_manager_messages(
            list(diff.changes_for_node("n1").values()), epoch=1, index=mirrors.index, complete=False
        )
    )
    assert mirror.names(TASK) == {"t1"}
    assert mirror.objects == complete(mirrors, "n1").objects


async def test_an_endpoint_serves_while_its_task_runs_healthy_and_is_wanted() -> None:
    world = World()
    await world.initialize()
    mirrors = AssignmentTracker(await world.commit(Create(task("t1", "n1", BACK, state=types.TASK_STATE_ASSIGNED))))

    def serving() -> bool:
        mirror = complete(mirrors, "n1")
        return mirror.objects[wire.endpoint_key(BACK, "t1")].endpoint.serving

    async def step(change: object) -> None:
        mirrors.apply(await world.commit(change), [(kinds.TASK, "t1"), (kinds.NODE, "n1")])  # type: ignore[arg-type]

    assert not serving()
    starting = types.TaskStatus(state=types.TASK_STATE_RUNNING, health=types.HEALTH_STATE_STARTING)
    await step(SetTaskStatus("t1", starting))
    assert not serving()
    await step(SetTaskStatus("t1", types.TaskStatus(state=types.TASK_STATE_RUNNING, health=types.HEALTH_STATE_HEALTHY)))
    assert serving()
    down = copy_of(world.store.snapshot().nodes["n1"])
    down.status.state = types.NODE_STATE_DOWN
    await step(Update(down))
    assert serving(), "its node is only silent, and no other task serves"
    down = copy_of(world.store.snapshot().nodes["n1"])
    down.status.cause = types.NODE_CAUSE_SHUT_DOWN
    await step(Update(down))
    assert not serving()
    up = copy_of(world.store.snapshot().nodes["n1"])
    up.status.state = types.NODE_STATE_READY
    await step(Update(up))
    assert serving()
    await step(SetDesiredState("t1", types.TASK_STATE_SHUTDOWN))
    assert not serving()
    assert mirrors.has_stopping_task("n1")
    await step(SetTaskStatus("t1", types.TaskStatus(state=types.TASK_STATE_SHUTDOWN)))
    assert complete(mirrors, "n1").names(ENDPOINT) == set()
    assert complete(mirrors, "n1").names(NETWORK) == {INGRESS}
    assert not mirrors.has_stopping_task("n1")


async def test_endpoints_that_begin_to_serve_may_wait_for_others_of_their_service() -> None:
    world = World()
    await world.initialize()
    mirrors = AssignmentTracker(world.store.snapshot())
    running = types.TaskStatus(state=types.TASK_STATE_RUNNING)

    async def may_wait(task_id: str, change: object) -> bool:
        diff = mirrors.apply(await world.commit(change), [(kinds.TASK, task_id)])  # type: ignore[arg-type]
        assert diff is not None
        assert diff.changes_for_node("n1")
        return diff.may_be_delayed(diff.changes_for_node("n1"))

    for number, task_id in enumerate(("t1", "t2")):
        new = Create(task(task_id, "n1", BACK, address=5 + number, state=types.TASK_STATE_ASSIGNED))
        assert not await may_wait(task_id, new), "neighbours need it"
    assert await may_wait("t1", SetTaskStatus("t1", running)), "another one is about to serve"
    assert not await may_wait("t2", SetTaskStatus("t2", running)), "the last one takes the others along"
    assert not await may_wait("t1", SetDesiredState("t1", types.TASK_STATE_SHUTDOWN))
    assert not await may_wait("t1", SetTaskStatus("t1", types.TaskStatus(state=types.TASK_STATE_SHUTDOWN)))


async def test_an_agent_hears_nothing_of_the_statuses_that_it_reported() -> None:
    world = World()
    await world.initialize()
    mirrors = AssignmentTracker(await world.commit(Create(task("t1", "n1", BACK, state=types.TASK_STATE_ASSIGNED))))
    status = types.TaskStatus(state=types.TASK_STATE_PREPARING, message="pulling image")
    diff = mirrors.apply(await world.commit(SetTaskStatus("t1", status)), [(kinds.TASK, "t1")])
    assert diff is not None
    assert diff.affected_nodes() == set()


async def test_a_change_on_a_network_concerns_only_the_nodes_on_it() -> None:
    world = World()
    await world.initialize(5)
    mirrors = AssignmentTracker(
        await world.commit(Create(task("t1", "n1", BACK)), Create(task("t2", "n2", BACK, address=6)))
    )
    snapshot = await world.commit(SetDesiredState("t1", types.TASK_STATE_SHUTDOWN))
    diff = mirrors.apply(snapshot, [(kinds.TASK, "t1")])
    assert diff is not None
    assert diff.affected_nodes() == {"n1", "n2"}
    assert diff.nodes_that_must_acknowledge() == {"n1", "n2"}
    assert list(diff.changes_for_node("n2")) == [wire.endpoint_key(BACK, "t1")]
    assert set(diff.changes_for_node("n1")) == {wire.endpoint_key(BACK, "t1"), wire.task_key("t1")}
    assert diff.changes_for_node("n3") == {}


async def test_a_change_on_the_ingress_network_concerns_every_node() -> None:
    world = World()
    await world.initialize()
    mirrors = AssignmentTracker(world.store.snapshot())
    diff = mirrors.apply(await world.commit(Create(task("t1", "n1", INGRESS))), [(kinds.TASK, "t1")])
    assert diff is not None
    assert diff.affected_nodes() is None
    assert diff.nodes_that_must_acknowledge() is None
    assert wire.endpoint_key(INGRESS, "t1") in diff.changes_for_node("n3")


async def test_a_new_node_is_a_peer_of_all_others_and_not_of_itself() -> None:
    world = World()
    await world.initialize()
    mirrors = AssignmentTracker(world.store.snapshot())
    diff = mirrors.apply(await world.commit(Create(node(4))), [(kinds.NODE, "n4")])
    assert diff is not None
    assert list(diff.changes_for_node("n1")) == [wire.peer_key("n4")]
    assert diff.changes_for_node("n4") == {}
    assert diff.nodes_that_must_acknowledge() == set()  # no node's endpoint table changes


async def test_a_service_that_is_being_removed_has_no_name_any_more() -> None:
    world = World()
    await world.initialize()
    mirrors = AssignmentTracker(await world.commit(Create(service("web", BACK)), Create(task("t1", "n1", BACK))))
    assert complete(mirrors, "n1").names(SERVICE) == {f"{BACK}/web"}
    removing = copy_of(world.store.snapshot().services["web"])
    removing.removing = True
    mirrors.apply(await world.commit(Update(removing)), [(kinds.SERVICE, "web")])
    assert complete(mirrors, "n1").names(SERVICE) == set()


async def test_lost_events_and_a_new_ingress_network_rebuild_all_mirrors() -> None:
    world = World()
    await world.commit(Create(types.Cluster(id="c1", epoch=1)), Create(node(1)))
    mirrors = AssignmentTracker(world.store.snapshot())
    assert mirrors.apply(world.store.snapshot(), None) is None
    assert mirrors.apply(await world.commit(Create(network(INGRESS, ingress=True))), [(kinds.NETWORK, INGRESS)]) is None
    assert complete(mirrors, "n1").names(NETWORK) == {INGRESS}


@pytest.mark.slow
async def test_differences_lead_to_the_same_mirror_as_a_complete_one() -> None:
    """Random histories, random batches: every node's mirror stays what a fresh one would be."""
    with widget.declared():
        for seed in range(12):
            await _random_history(random.Random(seed))


async def test_only_nodes_whose_tasks_name_an_object_get_it() -> None:
    """What counts is a task that has not ended. The node keeps no copy after that, and hears of changes until then."""
    with widget.declared():
        world = World()
        await world.initialize()
        await world.commit(Create(revision("r1", "web", widget="w1")), Create(revision("r2", "db")))
        await world.commit(Create(wheel("w1")), Create(wheel("w2")))
        await world.commit(Create(task("t1", "n1", BACK)), Create(task("t2", "n2", BACK, address=6, revision_id="r2")))
        mirrors = AssignmentTracker(world.store.snapshot())
        first, second = complete(mirrors, "n1"), complete(mirrors, "n2")
        assert (first.names(OTHER), second.names(OTHER)) == ({"swarm.v1.Widget/w1"}, set())
        (carrier,) = (found for key, found in first.objects.items() if key.kind == OTHER)
        assert carrier.memory_only

        changed = copy_of(world.store.snapshot().table(widget.WIDGET)["w1"])
        changed.spec.colour = "blue"
        diff = mirrors.apply(await world.commit(Update(changed)), [(widget.WIDGET, "w1")])
        assert diff is not None and diff.affected_nodes() == {"n1"}
        assert b"blue" in b"".join(diff.changes_for_node("n1").values())

        ended = SetTaskStatus("t1", types.TaskStatus(state=types.TASK_STATE_COMPLETE))
        diff = mirrors.apply(await world.commit(ended), [(kinds.TASK, "t1")])
        assert diff is not None
        first.take(
            wire.serialize_manager_messages(
                diff.changes_for_node("n1").values(), epoch=1, index=diff.index, complete=False
            )
        )
        assert first.names(OTHER) == complete(mirrors, "n1").names(OTHER) == set()
        assert first.names(REVISION) == {"r1"}


async def _random_history(rng: random.Random) -> None:
    world = World()
    await world.initialize(4)
    await world.commit(Create(revision("r1", "web", widget="w1")), Create(revision("r2", "web", widget="w2")))
    mirrors = AssignmentTracker(world.store.snapshot())
    nodes = ["n1", "n2", "n3", "n4"]
    held = {node_id: complete(mirrors, node_id) for node_id in nodes}
    _, watch = world.store.watch()
    for step in range(120):
        await _random_change(world, rng, step)
        if rng.random() < 0.5:
            continue  # more changes in one batch
        events = watch.take()
        if events is None:
            continue
        assert events.changes is not None
        diff = mirrors.apply(events.snapshot, [(change.kind, change.id) for change in events.changes])
        assert diff is not None
        concerned = diff.affected_nodes()
        for node_id in nodes:
            changes = diff.changes_for_node(node_id)
            assert not changes or concerned is None or node_id in concerned
            held[node_id].take(
                wire.serialize_manager_messages(changes.values(), epoch=1, index=diff.index, complete=False)
            )
        fresh = AssignmentTracker(events.snapshot)
        for node_id in nodes:
            wanted = _without_reported(complete(fresh, node_id))
            assert _without_reported(complete(mirrors, node_id)) == wanted
            assert _without_reported(held[node_id]) == wanted


async def _random_change(world: World, rng: random.Random, step: int) -> None:
    snapshot = world.store.snapshot()
    tasks = list(snapshot.tasks)
    services = list(snapshot.services)
    match rng.randrange(9):
        case 0 | 1:
            networks = rng.sample([INGRESS, BACK, FRONT], rng.randint(0, 2))
            made = task(f"t{step}", rng.choice(["", "n1", "n2", "n3", "n4"]), address=step + 3)
            made.revision_id = rng.choice(["r1", "r2"])
            made.status.state = types.TASK_STATE_ASSIGNED if made.node_id else types.TASK_STATE_PENDING
            for network_id in networks:
                made.attachments.add(network_id=network_id, address=f"10.0.0.{step + 3}/24")
            await world.commit(Create(made))
        case 2 if tasks:
            chosen = rng.choice(tasks)
            state = rng.choice([types.TASK_STATE_STARTING, types.TASK_STATE_RUNNING, types.TASK_STATE_FAILED])
            if chosen.node_id:
                await world.commit(SetTaskStatus(chosen.id, types.TaskStatus(state=state)))
        case 3 if tasks:
            await world.commit(SetDesiredState(rng.choice(tasks).id, types.TASK_STATE_SHUTDOWN))
        case 4 if tasks:
            await world.commit(Remove(kinds.TASK, rng.choice(tasks).id))
        case 5:
            await world.commit(Create(service(f"s{step}", *rng.sample([INGRESS, BACK, FRONT], rng.randint(1, 3)))))
        case 6 if services:
            chosen_service = rng.choice(services)
            if rng.random() < 0.5:
                await world.commit(Remove(kinds.SERVICE, chosen_service.id))
            else:
                changed = copy_of(chosen_service)
                changed.virtual_ips[0].address = f"10.9.0.{step}"
                await world.commit(Update(changed))
        case 7:
            id_ = rng.choice(["w1", "w2"])
            stored: Any = snapshot.get(widget.WIDGET, id_)
            if stored is None:
                await world.commit(Create(wheel(id_)))
            elif rng.random() < 0.5:
                await world.commit(Remove(widget.WIDGET, id_))
            else:
                stored = copy_of(stored)
                stored.spec.colour = str(step)
                await world.commit(Update(stored))
        case _:
            changed_node = copy_of(rng.choice(list(snapshot.nodes)))
            changed_node.status.state = rng.choice([types.NODE_STATE_READY, types.NODE_STATE_DOWN])
            changed_node.description.address = f"192.0.2.{rng.randint(1, 200)}"
            await world.commit(Update(changed_node))


def _without_reported(mirror: ReferenceMirror) -> dict[wire.Key, dispatcher.AssignedObject]:
    """The objects, without what an agent is not sent again: its own statuses, and versions."""
    result = {}
    for key, found in mirror.objects.items():
        bare = dispatcher.AssignedObject()
        bare.CopyFrom(found)
        if bare.WhichOneof("object") == "task":
            bare.task.ClearField("status")
            bare.task.ClearField("meta")
        result[key] = bare
    return result


async def test_the_last_task_takes_connections_until_its_successor_can() -> None:
    """A user who updated a service with one task got no answers for the whole stop grace period."""
    world = World()
    await world.initialize()
    ready = types.TASK_STATE_READY
    snapshot = await world.commit(
        Create(revision("r1", "web")), Create(service("web", BACK)), Create(task("old", "n1", BACK))
    )
    mirrors = AssignmentTracker(snapshot)

    async def serving(change: Any) -> set[str]:
        snapshot = await world.commit(change)
        mirrors.apply(snapshot, [(kinds.TASK, change.object.id if isinstance(change, Create) else change.task_id)])
        found = []
        for same in (mirrors, AssignmentTracker(snapshot)):
            held = complete(same, "n1").objects.values()
            found.append({each.endpoint.task_id for each in held if each.endpoint.serving})
        assert found[0] == found[1]
        return found[0]

    def status(state: types.TaskState.ValueType) -> types.TaskStatus:
        return types.TaskStatus(state=state)

    assert await serving(Create(task("new", "n1", BACK, address=6, state=ready))) == {"old"}
    assert await serving(SetDesiredState("old", types.TASK_STATE_SHUTDOWN)) == {"old"}
    assert await serving(SetTaskStatus("new", status(types.TASK_STATE_RUNNING))) == {"new"}
    assert await serving(SetDesiredState("new", types.TASK_STATE_SHUTDOWN)) == set(), "nothing comes after them"


async def test_only_nodes_with_tasks_of_a_service_get_its_logins() -> None:
    world = World()
    await world.initialize(2)
    await world.commit(Create(service("web")), Create(revision("r1", "web")))
    mirrors = AssignmentTracker(await world.commit(Create(task("t1", "n1"))))
    first = complete(mirrors, "n1")
    assert first.names(OTHER) == set()
    login = types.LoginSpec(name="r.example", username="me", password="mine")
    changes = (Create(types.ServiceLogins(id="web", logins=[login])), Remove(kinds.SERVICE_LOGINS, "web"))
    for change, names in zip(changes, ({"swarm.v1.ServiceLogins/web"}, set()), strict=True):
        diff = mirrors.apply(await world.commit(change), [(kinds.SERVICE_LOGINS, "web")])
        assert diff is not None and diff.affected_nodes() == {"n1"}
        first.take(
            wire.serialize_manager_messages(
                diff.changes_for_node("n1").values(), epoch=1, index=diff.index, complete=False
            )
        )
        assert first.names(OTHER) == complete(mirrors, "n1").names(OTHER) == names
        assert all(found.memory_only for key, found in first.objects.items() if key.kind == OTHER)
        assert complete(mirrors, "n2").names(OTHER) == set()

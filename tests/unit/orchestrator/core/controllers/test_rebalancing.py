"""Moves to emptier nodes: they make the load more even, and they end."""

import random
from collections import Counter

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.rebalancing import MovePlan, plan_moves
from orchestrator.core.store import Create, Snapshot, Update, copy_of

RUNNING = types.TASK_STATE_RUNNING


def node(name: str, **labels: str) -> types.Node:
    return types.Node(
        id=name,
        spec=types.NodeSpec(labels=labels),
        status=types.NodeStatus(state=types.NODE_STATE_READY),
        description=types.NodeDescription(resources=types.Resources(nano_cpus=4 * 10**9, memory_bytes=4 << 30)),
    )


def service(name: str, places: str, **task_spec: object) -> list[Create]:
    """A service whose first task runs on the node `places[0]`, and so on."""
    spec = types.ServiceSpec(name=name, task=types.TaskSpec(**task_spec))  # type: ignore[arg-type]
    spec.mode.replicated.replicas = len(places)
    return [
        Create(types.Service(id=name, revision_id=f"{name}-1", spec=spec)),
        Create(types.ServiceRevision(id=f"{name}-1", service_id=name, number=1, spec=spec)),
        *(
            Create(
                types.Task(
                    id=f"{name}.{slot}", service_id=name, service_name=name, revision_id=f"{name}-1", slot=slot,
                    node_id=place, desired_state=RUNNING, status=types.TaskStatus(state=RUNNING),
                )
            )
            for slot, place in enumerate(places, 1)
        ),
    ]  # fmt: skip


def plan(snapshot: Snapshot) -> MovePlan:
    return plan_moves(snapshot, sorted(snapshot.services, key=lambda one: one.id), 1000.0)


def after(snapshot: Snapshot, made: MovePlan) -> Snapshot:
    """The moves that may begin, ended."""
    changes = []
    for move in made.begin:
        moved = copy_of(snapshot.tasks[move.task.id])
        moved.node_id = move.node_id
        changes.append(Update(moved))
    return snapshot.with_changes(changes)


def load(snapshot: Snapshot) -> dict[str, int]:
    return dict(Counter(task.node_id for task in snapshot.tasks))


def test_a_node_that_came_back_gets_tasks_one_at_a_time() -> None:
    snapshot = Snapshot().with_changes([*(Create(node(name)) for name in "abc"), *service("web", "aaabbb")])
    first = plan(snapshot)
    assert (len(first.begin), len(first.later)) == (1, 1)
    assert {move.node_id for move in [*first.begin, *first.later]} == {"c"}


def test_services_with_a_single_task_spread_too() -> None:
    nodes = [Create(node(name)) for name in "ab"]
    services = [change for name in "pqrs" for change in service(name, "a")]
    snapshot = Snapshot().with_changes([*nodes, *services])
    assert load(after(snapshot, plan(snapshot))) == {"a": 2, "b": 2}


def test_one_move_is_enough_if_it_evens_a_service_and_the_nodes() -> None:
    nodes = [Create(node(name)) for name in "abc"]
    made = plan(Snapshot().with_changes([*nodes, *service("db", "a"), *service("web", "abb")]))
    assert [(move.task.service_id, move.node_id) for move in [*made.begin, *made.later]] == [("web", "c")]


@pytest.mark.parametrize(
    "spec",
    [
        {"placement": types.Placement(constraints=["node.labels.disk==ssd"])},
        {"reservations": types.Resources(memory_bytes=5 << 30)},
        {"container": types.ContainerSpec(mounts=[types.Mount(type=types.MOUNT_TYPE_VOLUME, source="v", target="/v")])},
    ],
)
def test_a_task_stays_if_the_other_node_cannot_have_it_or_its_data_would_be_left(spec: dict[str, object]) -> None:
    snapshot = Snapshot().with_changes([Create(node("a")), Create(node("b")), *service("web", "aaaa", **spec)])
    assert plan(snapshot) == MovePlan()


@pytest.mark.parametrize("seed", range(60))
def test_moves_end_and_never_come_back_to_where_they_began(seed: int) -> None:
    rng = random.Random(seed)
    names = "abcdef"[: rng.randrange(2, 7)]
    changes = [Create(node(name, zone=rng.choice("xyz"))) for name in names]
    for number in range(rng.randrange(1, 6)):
        places = "".join(rng.choices(names[: rng.randrange(1, len(names) + 1)], k=rng.randrange(1, 9)))
        placement = types.Placement(
            spread=["node.labels.zone"] if rng.random() < 0.5 else [], max_replicas_per_node=rng.choice((0, 0, 8))
        )
        changes += service(f"s{number}", places, placement=placement)
    snapshot = Snapshot().with_changes(changes)
    seen = set()
    while True:
        state = tuple(sorted((task.id, task.node_id) for task in snapshot.tasks))
        assert state not in seen, "tasks move to and fro"
        seen.add(state)
        made = plan(snapshot)
        if not made.begin:
            break
        snapshot = after(snapshot, made)
    assert not made.later
    counts = [load(snapshot).get(name, 0) for name in names]
    if all(not one.spec.task.placement.spread for one in snapshot.services):
        assert max(counts) - min(counts) <= 1

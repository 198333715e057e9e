"""Small and large maps behave alike, and a change never reaches an earlier version."""

import random

import pytest
from swarm.v1.types_pb2 import Task

from orchestrator.core.store import Create, Remove, Snapshot, kinds, maps, persistence


@pytest.mark.parametrize("size", [0, maps.LARGEST_DICT - 5, 2 * maps.LARGEST_DICT + 1])
def test_every_version_keeps_its_entries(size: int) -> None:
    dice = random.Random(size)
    model = dict.fromkeys(range(size), 0)
    versions = [(maps.finish_draft(dict(model)), dict(model))]
    for _ in range(10):
        draft = maps.open_draft(versions[-1][0])
        for key in dice.choices(range(size - 10, size + 30), k=30):
            if key in model and dice.random() < 0.5:
                del model[key], draft[key]
            else:
                model[key] = draft[key] = dice.randrange(3)
            assert draft.get(key) == model.get(key)
        versions.append((maps.finish_draft(draft), dict(model)))
    for version, expected in versions:
        assert dict(version.items()) == expected


def test_managers_with_large_tables_agree_although_their_order_is_random() -> None:
    slots = range(1, maps.LARGEST_DICT + 10)
    tasks = [Task(id=f"t{slot}", service_id="web", slot=slot, node_id="n1") for slot in slots]
    one, other = (
        Snapshot().with_changes(map(Create, order)).with_changes([Remove(kinds.TASK, "t1")])
        for order in (tasks, reversed(tasks))
    )
    assert list(persistence.dump(one, [])) == list(persistence.dump(other, []))
    assert sorted(one.tasks.slot_keys("web")) == sorted(task.slot for task in other.tasks.on_node("n1")) == [*slots[1:]]


def test_slots_come_in_order_however_a_manager_learned_of_them() -> None:
    tasks = (
        Snapshot().with_changes(Create(Task(id=f"t{slot}", service_id="web", slot=slot)) for slot in (10, 1, 2)).tasks
    )
    assert [task.slot for task in tasks.of_service("web")] == [key for key, _ in tasks.slots("web")] == [1, 2, 10]

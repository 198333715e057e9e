"""Statuses between agents and the store: coalesced, forward only, of the reporter's own tasks."""

from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument, ResourceExhausted
from swarm.rpc.channels import MAX_MESSAGE_BYTES
from swarm.rules.reports import MAX_STATUS_BYTES, MAX_STATUS_TEXT
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.sessions import statuses
from orchestrator.core.dispatcher.sessions.reports import shorten_and_check_hello
from orchestrator.core.dispatcher.sessions.statuses import StatusQueue, status_changes
from orchestrator.core.store import Create, SetTaskStatus
from tests.support.managers.dispatcher_worlds import World, task


def update(task_id: str, state: types.TaskState.ValueType, message: str = "") -> dispatcher.TaskStatusUpdate:
    return dispatcher.TaskStatusUpdate(task_id=task_id, status=types.TaskStatus(state=state, message=message))


def states_of(queue: StatusQueue) -> dict[str, int]:
    return {task_id: status.state for (task_id, _), status in queue.take_batch().statuses.items()}


def test_the_newest_state_of_each_task_is_kept() -> None:
    queue = StatusQueue()
    queue.add_report("s", 1, "n1", [update("t1", types.TASK_STATE_PREPARING), update("t2", types.TASK_STATE_READY)])
    queue.add_report("s", 2, "n1", [update("t1", types.TASK_STATE_RUNNING)])
    queue.add_report("s", 3, "n1", [update("t1", types.TASK_STATE_PREPARING)])  # late
    batch = queue.take_batch()
    assert batch.sequences == {"s": 3}
    assert batch.statuses["t1", "n1"].state == types.TASK_STATE_RUNNING
    assert not queue


def test_what_was_not_committed_waits_again_behind_what_is_newer() -> None:
    queue = StatusQueue()
    queue.add_report("s", 1, "n1", [update("t1", types.TASK_STATE_PREPARING), update("t2", types.TASK_STATE_READY)])
    batch = queue.take_batch()
    queue.add_report("s", 2, "n1", [update("t1", types.TASK_STATE_RUNNING)])
    queue.requeue(batch)
    again = queue.take_batch()
    assert again.sequences == {"s": 2}
    assert {id_: status.state for (id_, _), status in again.statuses.items()} == {
        "t1": types.TASK_STATE_RUNNING,
        "t2": types.TASK_STATE_READY,
    }


async def test_a_report_on_the_task_of_another_node_does_not_displace_the_real_one() -> None:
    world, queue = World(), StatusQueue()
    await world.initialize()
    snapshot = await world.commit(Create(task("t1", "n1", state=types.TASK_STATE_PREPARING)))
    queue.add_report("s1", 1, "n1", [update("t1", types.TASK_STATE_RUNNING)])
    queue.add_report("s2", 1, "n2", [update("t1", types.TASK_STATE_FAILED)])
    running = types.TaskStatus(state=types.TASK_STATE_RUNNING)
    assert status_changes(snapshot, queue.take_batch()) == [SetTaskStatus("t1", running)]


def test_a_large_queue_is_taken_in_parts_and_acknowledged_with_the_last() -> None:
    queue = StatusQueue()
    count = statuses.MAXIMUM_BATCH + 10
    queue.add_report("s", 7, "n1", [update(f"t{i}", types.TASK_STATE_RUNNING) for i in range(count)])
    first, second = queue.take_batch(), queue.take_batch()
    assert (len(first.statuses), first.sequences) == (statuses.MAXIMUM_BATCH, {})
    assert (len(second.statuses), second.sequences) == (10, {"s": 7})


def test_long_statuses_travel_in_batches_that_fit_into_a_message() -> None:
    queue = StatusQueue()
    count = 1000
    long = "x" * (MAX_STATUS_BYTES - 100)
    queue.add_report("s", 1, "n1", [update(f"t{i}", types.TASK_STATE_RUNNING, long) for i in range(count)])
    taken = 0
    while queue:
        batch = queue.take_batch()
        taken += len(batch.statuses)
        assert 0 < sum(part.ByteSize() for part in batch.by_node()) < MAX_MESSAGE_BYTES
    assert (taken, batch.sequences) == (count, {"s": 1})


def test_texts_that_are_too_long_are_cut_and_what_is_still_too_large_is_refused() -> None:
    queue = StatusQueue()
    long = types.TaskStatus(state=types.TASK_STATE_FAILED, message="é" * 100_000, error="b" * 100_000)
    long.container.last_output = "c" * 100_000
    long.container.exit_code = 3
    queue.add_report("s", 1, "n1", [dispatcher.TaskStatusUpdate(task_id="t1", status=long)])
    [kept] = queue.take_batch().statuses.values()
    assert (
        kept.ByteSize() <= MAX_STATUS_BYTES and kept.state == types.TASK_STATE_FAILED and kept.container.exit_code == 3
    )
    for text in (kept.message, kept.error, kept.container.last_output):
        assert len(text) == MAX_STATUS_TEXT and text.endswith("(cut)")
    assert len(long.message) == 100_000, "what was reported is not changed in place"
    long.container.container_id = "d" * 100_000
    with pytest.raises(InvalidArgument, match="even after shortening"):
        queue.add_report("s", 2, "n1", [dispatcher.TaskStatusUpdate(task_id="t1", status=long)])


def hello(boot_id: str = "b", **description: Any) -> dispatcher.SessionHello:
    return dispatcher.SessionHello(boot_id=boot_id, description=types.NodeDescription(**description))


@pytest.mark.parametrize(
    ("said", "problem"),
    [
        (hello(boot_id=""), "must have a boot id"),
        (hello(boot_id="b" * 1000), "must have a boot id"),
        (hello(kernel="k" * 100_000), "description has"),
        (hello(hostname="a\x1b[2J"), r"host name 'a\\x1b\[2J' contains control characters"),
        (hello(hostname="h" * 300), "at most 256 characters"),
        (hello(address="fe80::1%\x9b2J"), "no IP address"),
        (hello(engine_version="1\u202e"), "version .* contains control"),
        (hello(kernel="6.1\r"), "kernel version .* contains control"),
        (hello(engine_labels={"rack": "1\nrole=manager"}), "label 'rack=1.* contains control"),
        (hello(resources={"generic": [{"kind": "gpu", "ids": ["\x1b"]}]}), "resource .* contains control"),
        (hello(address="10.0.0.1 }; flush ruleset"), "no IP address"),
        (hello(address="fe80::1%eth0 }; flush ruleset"), "no IP address"),
    ],
)
def test_a_hello_that_makes_no_sense_is_refused(said: dispatcher.SessionHello, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=problem):
        shorten_and_check_hello(said)


def test_what_honest_agents_say_is_taken() -> None:
    shorten_and_check_hello(hello(hostname="h1", address="10.0.0.1"))
    shorten_and_check_hello(hello(hostname="h1", address="fd00::1"))
    shorten_and_check_hello(
        hello(hostname="büro-東京", kernel="6.1.0-18-amd64", engine_labels={"owner": "Zoë 👩\u200d💻", "empty": ""})
    )
    shorten_and_check_hello(hello())


def test_a_full_queue_refuses() -> None:
    queue = StatusQueue(capacity=1)
    queue.add_report("s", 1, "n1", [update("t1", types.TASK_STATE_RUNNING)])
    with pytest.raises(ResourceExhausted):
        queue.add_report("s", 2, "n1", [update("t2", types.TASK_STATE_RUNNING)])


async def test_only_updates_of_the_reporters_own_tasks_is_written() -> None:
    world = World()
    await world.initialize()
    snapshot = await world.commit(
        Create(task("mine", "n1", state=types.TASK_STATE_PREPARING)),
        Create(task("known", "n1", state=types.TASK_STATE_RUNNING)),
        Create(task("ahead", "n1", state=types.TASK_STATE_RUNNING)),
        Create(task("ended", "n1", state=types.TASK_STATE_FAILED)),
        Create(task("theirs", "n2", state=types.TASK_STATE_PREPARING)),
        Create(task("orphan", "n1", state=types.TASK_STATE_ORPHANED)),
    )
    queue = StatusQueue()
    queue.add_report(
        "s",
        1,
        "n1",
        [
            update("mine", types.TASK_STATE_RUNNING),
            update("known", types.TASK_STATE_RUNNING),
            update("ahead", types.TASK_STATE_STARTING),
            update("ended", types.TASK_STATE_SHUTDOWN),
            update("theirs", types.TASK_STATE_RUNNING),
            update("orphan", types.TASK_STATE_SHUTDOWN),
            update("gone", types.TASK_STATE_RUNNING),
        ],
    )
    changes = status_changes(snapshot, queue.take_batch())
    assert [change.task_id for change in changes] == ["mine", "orphan"]
    assert all(isinstance(change, SetTaskStatus) for change in changes)


@pytest.mark.parametrize(
    "state", [types.TASK_STATE_ASSIGNED, types.TASK_STATE_REMOVE, types.TASK_STATE_ORPHANED, 95, 999]
)
async def test_an_agent_cannot_write_states_that_belong_to_managers(state: types.TaskState.ValueType) -> None:
    """A task whose broken or hostile agent said 999 of it had ended for good and never counted as stopped: it kept its
    addresses, whatever was said of it afterwards, until its node was removed."""
    world = World()
    await world.initialize()
    snapshot = await world.commit(Create(task("t1", "n1", state=types.TASK_STATE_PENDING)))
    queue = StatusQueue()
    queue.add_report("s", 1, "n1", [update("t1", state)])
    assert status_changes(snapshot, queue.take_batch()) == []


async def test_a_new_message_in_the_same_state_is_written() -> None:
    world = World()
    await world.initialize()
    snapshot = await world.commit(Create(task("t1", "n1", state=types.TASK_STATE_PREPARING)))
    queue = StatusQueue()
    queue.add_report("s", 1, "n1", [update("t1", types.TASK_STATE_PREPARING, "pulling image")])
    assert len(status_changes(snapshot, queue.take_batch())) == 1

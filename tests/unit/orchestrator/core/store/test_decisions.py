"""What the allocator and the scheduler write into the status of a waiting task."""

from swarm.v1 import types_pb2 as types

from orchestrator.core.store.decisions import Waiting, changes_to_set_waiting_reason


def test_the_cause_and_the_remedy_change_with_the_message() -> None:
    reason = Waiting("why", types.TASK_CAUSE_AWAITS_DATA, types.Remedy(advice="do this"))
    [change] = changes_to_set_waiting_reason(0.0, types.Task(id="t"), reason)
    assert (change.status.cause, change.status.remedy) == (reason.cause, reason.remedy)
    assert not list(changes_to_set_waiting_reason(0.0, types.Task(id="t", status=change.status), reason))
    [change] = changes_to_set_waiting_reason(0.0, types.Task(id="t", status=change.status), Waiting("another reason"))
    assert not change.status.cause and not change.status.HasField("remedy")


def test_a_task_that_has_waited_since_an_earlier_release_gets_its_remedy() -> None:
    task = types.Task(id="t", status={"message": "why", "cause": types.TASK_CAUSE_AWAITS_DATA})
    [change] = changes_to_set_waiting_reason(
        0.0, task, Waiting("why", types.TASK_CAUSE_AWAITS_DATA, types.Remedy(advice="do this"))
    )
    assert change.status.remedy.advice == "do this"

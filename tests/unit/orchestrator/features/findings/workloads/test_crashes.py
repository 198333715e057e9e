"""When a second crash is a loop."""

from unittest.mock import Mock

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.pace import HandoverLimiter
from orchestrator.core.controllers.service_view import NodeCondition, Slot
from orchestrator.core.services.crashes import crash_loop_began_at, find_crash_loop
from tests.support.snapshots.findings import NOW, service, task


def slot(lived: float, codes: tuple[int, int], *, out_of_memory: bool = False, ago: float = 5) -> list[types.Task]:
    """A task crashed after a day, and the next one after `lived` seconds. The third has run since."""
    first = task("t1", types.TASK_STATE_FAILED, ran=86400, ended=ago + lived, error="first")
    second = task("t2", types.TASK_STATE_FAILED, ran=ago + lived, ended=ago, error="second")
    for each, code in zip((first, second), codes, strict=True):
        each.status.container.exit_code, each.status.container.out_of_memory = code, out_of_memory
    return [first, second, task("t3", types.TASK_STATE_RUNNING, ran=ago)]


@pytest.mark.parametrize(
    ("tasks", "is_loop"),
    [
        pytest.param(slot(90, (1, 1)), True, id="the same crash again"),
        pytest.param(slot(90, (137, 137), out_of_memory=True), True, id="out of memory again"),
        pytest.param(slot(90, (1, 1), ago=260), True, id="not recovered yet"),
        pytest.param(slot(90, (1, 1), ago=280), False, id="recovered"),
        pytest.param(slot(10, (1, 1)), False, id="its database was still starting"),
        pytest.param(slot(600, (1, 1)), False, id="far apart"),
        pytest.param(slot(90, (1, 2)), False, id="unrelated"),
        pytest.param(slot(90, (137, 137)), False, id="killed twice"),
    ],
)
def test_two_crashes(tasks: list[types.Task], is_loop: bool) -> None:
    assert (find_crash_loop(service(), tasks, NOW) is not None) == is_loop


@pytest.mark.parametrize(("codes", "waits"), [((1, 1), False), ((1, 2), True)])
def test_other_slots_wait_for_a_starting_task_unless_it_is_in_a_loop(codes: tuple[int, int], waits: bool) -> None:
    *crashed, _ = slot(90, codes)
    starting = task("t3", types.TASK_STATE_STARTING)
    view = Mock(service=service(), now=NOW, node_condition=lambda _: NodeCondition.OK)
    assert HandoverLimiter(view, ()).may_delay_other_slots(Slot(1, (*crashed, starting), [starting])) == waits


def test_a_loop_begins_with_its_first_crash() -> None:
    unrelated = task("t0", types.TASK_STATE_FAILED, ran=90000, ended=86400, error="yesterday")
    assert crash_loop_began_at(service(), [unrelated, *slot(47, (1, 1))], NOW) == NOW - 5 - 47
    assert crash_loop_began_at(service(), slot(600, (1, 1)), NOW) == 0

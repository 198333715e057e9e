"""Tasks that run together."""

import asyncio

import pytest
from swarm.concurrency.task_groups import first_failure, first_of


@pytest.mark.parametrize("fails_at_once", [True, False])
async def test_a_failed_group_does_not_leave_its_caller_marked_as_cancelled(fails_at_once: bool) -> None:
    async def fail() -> None:
        if not fails_at_once:
            await asyncio.sleep(0)
        raise OSError("broken")

    with pytest.raises(OSError, match="broken"):
        async with first_failure() as group:
            group.create_task(fail())
            other = group.create_task(asyncio.Event().wait())
    assert other.cancelled() and not asyncio.current_task().cancelling()


async def test_a_group_waits_for_tasks_that_its_tasks_have_started() -> None:
    started = []

    async def start_another() -> None:
        started.append(group.create_task(asyncio.sleep(0, "done")))

    async with first_failure() as group:
        group.create_task(start_another())
    assert [task.result() for task in started] == ["done"]


async def test_the_first_wait_that_ends_decides_and_cancels_the_others() -> None:
    other, failing = asyncio.Future(), asyncio.Future()
    await first_of(other, asyncio.sleep(0))
    assert other.cancelled()
    failing.set_exception(OSError("broken"))
    with pytest.raises(OSError, match="broken"):
        await first_of(asyncio.Future(), failing)

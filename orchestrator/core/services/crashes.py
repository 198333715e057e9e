"""Recognizes crash loops from the task history of a service's slots. Pure.

A slot in a crash loop has a running task only part of the time. So a running task does not end the loop until it has run
clearly longer than the tasks that crashed. Otherwise the warning in `swarmctl status` would come and go.
"""

import signal
from collections.abc import Sequence
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.restarts import (
    STABLE_AFTER,
    exited_by_itself,
    failures_in_a_row,
    restart_at,
    running_seconds,
)
from orchestrator.core.services.verdicts import has_crashed
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended, is_live, is_wanted, running_since
from orchestrator.core.store.task_table import SlotKey, slot_key

CRASHES = 3  # in one slot for a loop, and in all slots for `crashes_after_long_runs`
CRASH_WINDOW = 1800.0  # seconds within which crashes belong together
RECOVERY_FACTOR = 3  # a task has recovered if it runs this many times longer than those that crashed
SHORT_RUN = 300.0  # seconds; a loop has a task that crashed sooner
LONG_START = 40.0  # seconds; a task that crashes sooner may only be waiting for another service
STOP_CODES = (128 + signal.SIGKILL, 128 + signal.SIGTERM)  # an operator may have ended the task
RESTART_WINDOW = 3600.0  # seconds

type Slot = Sequence[types.Task]  # the oldest first


class CrashLoop(NamedTuple):
    """A crash loop of one slot. `task` is the slot's newest failed task, or its current task if the history has no failed
    one."""

    reason: str
    task: types.Task


def find_crash_loop(service: types.Service, tasks: Sequence[types.Task], now: float) -> CrashLoop | None:
    """The crash loop of the first slot that has one, or None. `now` is the wall-clock time."""
    for slot in _slots_with_exits_or_failures(tasks):
        for task in filter(is_wanted, slot):
            if _has_loop_by_failure_count(service, task, slot, now) or _has_loop_by_history(task, slot, now):
                if (failed := newest_failed_task(slot)) is not None:
                    return CrashLoop(failed.status.error, failed)
                return CrashLoop("its tasks exit soon after they start", task)
    return None


def crash_loop_began_at(service: types.Service, tasks: Sequence[types.Task], now: float) -> float:
    """The wall-clock time of the earliest crash of any crash loop that the task history still has. 0 without a loop."""
    return min((_exited_at(crashes[0]) for crashes in crashes_of_each_loop(service, tasks, now)), default=0.0)


def crashes_of_each_loop(service: types.Service, tasks: Sequence[types.Task], now: float) -> list[Slot]:
    """For each slot in a crash loop, the tasks that have exited since it last recovered, the oldest first."""
    looping = (slot for slot in _slots_with_exits_or_failures(tasks) if find_crash_loop(service, slot, now))
    return list(filter(None, map(_last_series_of_crashes, looping)))


def last_task_of_crash_loop(snapshot: Snapshot, service: types.Service, now: float) -> types.Task | None:
    """The task that crashed last, if the current revision is in a crash loop.

    None if there is no loop, or if the cause lies outside the task, such as a restart of its host."""
    if is_job(service.spec) or not snapshot.tasks.count_failures_by_node(service.revision_id, now - CRASH_WINDOW, now):
        return None
    tasks = [task for task in snapshot.tasks.of_service(service.id) if task.revision_id == service.revision_id]
    loop = find_crash_loop(service, tasks, now)
    return loop.task if loop and has_crashed(loop.task) else None


def has_running_slot_without_recent_exits(tasks: Sequence[types.Task], now: float) -> bool:
    """Whether a task runs in a slot in which no task has exited within the last `CRASH_WINDOW` seconds."""
    exited = set[SlotKey]()
    for task in tasks:
        if exited_by_itself(task) and _exited_at(task) > now - CRASH_WINDOW:
            exited.add(slot_key(task))
        elif is_live(task) and task.status.state == types.TASK_STATE_RUNNING and slot_key(task) not in exited:
            return True
    return False


def crashes_after_long_runs(service: types.Service, tasks: Sequence[types.Task], now: float) -> list[types.Task]:
    """The current revision's tasks that ran for at least `STABLE_AFTER` seconds and then crashed, the newest last.

    Only crashes of the last `RESTART_WINDOW` seconds are included. Empty if there are fewer than `CRASHES`, or if the crashes
    are a crash loop or may still become one."""
    crashed = [
        task
        for task in tasks
        if has_crashed(task) and task.revision_id == service.revision_id and _exited_at(task) > now - RESTART_WINDOW
    ]
    late = sorted((task for task in crashed if running_seconds(task) >= STABLE_AFTER), key=_exited_at)
    if len(late) < CRASHES or any(map(_are_crashes_a_loop, _slots_with_exits_or_failures(crashed))):
        return []
    may_become_loop = _exited_at(late[0]) > now - (CRASHES - 1) * SHORT_RUN
    return [] if may_become_loop else late


def newest_failed_task(tasks: Sequence[types.Task]) -> types.Task | None:
    failed = [task for task in tasks if task.status.error and exited_by_itself(task)]
    return max(failed, key=lambda task: task.meta.created_index, default=None)


def _slots_with_exits_or_failures(tasks: Sequence[types.Task]) -> list[Slot]:
    slots: dict[SlotKey, list[types.Task]] = {
        slot_key(task): [] for task in tasks if task.consecutive_failures or exited_by_itself(task)
    }
    if not slots:
        return []
    for task in tasks:
        if (slot := slots.get(slot_key(task))) is not None:
            slot.append(task)
    return list(slots.values())


def _last_series_of_crashes(slot: Slot) -> Slot:
    """The tasks of the slot's last series of crashes. A recovery, another revision or a planned stop separates two series."""
    series: list[types.Task] = []
    for task in filter(is_ended, reversed(slot)):
        if task.revision_id != slot[-1].revision_id or not exited_by_itself(task):
            break
        if series and running_seconds(series[0]) >= min(SHORT_RUN, _seconds_to_recover(running_seconds(task))):
            break
        series.insert(0, task)
    return series


def _seconds_to_recover(usual_run: float) -> float:
    """How long a task must run to end a loop whose tasks crash after `usual_run` seconds."""
    return max(STABLE_AFTER, RECOVERY_FACTOR * usual_run)


def _has_loop_by_failure_count(service: types.Service, task: types.Task, slot: Slot, now: float) -> bool:
    """Whether the slot is in a crash loop, judged by the count of consecutive failures that also delays restarts.

    That count needs no task history, and includes tasks that never start."""
    last = next(filter(exited_by_itself, reversed(slot)), None)
    if last is not None and last.status.state == types.TASK_STATE_COMPLETE and _is_exit_intended(service, last, slot):
        return False
    if exited_by_itself(task):
        return failures_in_a_row(task) >= CRASHES
    return task.consecutive_failures >= CRASHES and _seconds_running(task, now) < STABLE_AFTER


def _is_exit_intended(service: types.Service, task: types.Task, slot: Slot) -> bool:
    """Whether exit code 0 is intended: the service is a job, does not restart the task, or runs periodically.

    A service without domains and published ports may use its restart delay as a schedule."""
    spec, policy = service.spec, service.spec.task.restart
    is_periodic = seconds_of(policy.delay) > 0 and not spec.routes and not spec.ports
    return is_job(spec) or is_periodic or restart_at(task, slot, policy) is None


def _has_loop_by_history(task: types.Task, slot: Slot, now: float) -> bool:
    """Whether the slot is in a crash loop, judged by its task history.

    The history also shows loops whose tasks run long enough to reset the count of consecutive failures."""
    opened = max((place for place, each in enumerate(slot) if each.opens_slot), default=0)
    history = [each for each in slot[opened:] if each.revision_id == task.revision_id]
    crashed = list(filter(has_crashed, history))
    if task.status.state == types.TASK_STATE_COMPLETE or not _are_crashes_a_loop(crashed):
        return False
    # The first crash of a loop may have ended a run of months.
    usual = min(SHORT_RUN, max(map(running_seconds, crashed[1:][1 - CRASHES :])))
    later = history[history.index(crashed[-1]) + 1 :]
    return all(_seconds_running(each, now) < _seconds_to_recover(usual) for each in later)


def _are_crashes_a_loop(crashed: Slot) -> bool:
    recent = [task for task in crashed if _exited_at(task) > _exited_at(crashed[-1]) - CRASH_WINDOW]
    if len(recent) == 2:
        return _do_two_crashes_show_loop(*recent)
    return len(recent) >= CRASHES and min(map(running_seconds, recent)) < SHORT_RUN


def _do_two_crashes_show_loop(first: types.Task, second: types.Task) -> bool:
    """Whether two crashes with the same exit code already show a loop. A slow loop needs minutes for a third crash."""
    ended = second.status.container
    may_be_killed = ended.exit_code in STOP_CODES and not ended.out_of_memory
    is_alike = ended.exit_code == first.status.container.exit_code
    return is_alike and not may_be_killed and LONG_START <= running_seconds(second) < SHORT_RUN


def _seconds_running(task: types.Task, now: float) -> float:
    if is_ended(task) or not task.status.HasField("running_since"):
        return running_seconds(task)
    return now - running_since(task)


def _exited_at(task: types.Task) -> float:
    return seconds_of(task.status.recorded_at)

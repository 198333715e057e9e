"""Limits the cgroup of all containers, so that the kernel kills one of them before the host itself runs out of memory.

Only a member of a swarm has the limit and the order, and the file `host.order_switch` exists meanwhile. So they outlast a
restart of `swarmd`, and the runtime and the builder need not know the membership. The file holds the limit that this node has
set. Any other limit is the operator's, and it stays.
"""

import logging
import threading
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from swarm.basics.clock import timestamp
from swarm.basics.names import MEMORY_RAN_OUT, NO_MEMORY_RESERVE, some_of
from swarm.host.labs import memory_in_lab
from swarm.host.paths import exists
from swarm.specs.scheduling.schedules import show_time
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import TASK_STATE_RUNNING, HostProblem, NodeDescription

from agent.host.disk import text_or_empty
from agent.host.kernel_files import KernelFiles
from agent.node.host_usage import memory_sizes
from agent.node.memory import rules
from agent.node.memory.kills import KernelLog, Kill, kills_in
from agent.runtime import cgroups, host
from agent.runtime.parent_memory import ParentMemory
from agent.tasks.worker import TaskWorker

log = logging.getLogger(__name__)

MENTIONED_FOR = 3600.0  # seconds after a kill
_KEPT_KILLS = 1000


class TaskMemory(NamedTuple):
    id: str
    name: str
    reserved_bytes: int  # 0 unless it runs


def task_memory(workers: Iterable[TaskWorker]) -> list[TaskMemory]:
    def reserved(worker: TaskWorker) -> int:
        size = worker.spec.task.reservations.memory_bytes if worker.spec else 0
        holds = size and worker.status.state == TASK_STATE_RUNNING and not worker.task.team_limits.copies_host_paths
        return size if holds else 0

    return [TaskMemory(worker.task_id, worker.name, reserved(worker)) for worker in workers]


class _Report(NamedTuple):
    reserve_bytes: int = 0
    shortage: int = 0
    problems: tuple[HostProblem, ...] = ()


class MemoryKeeper:
    """Limits the memory of all containers together, so that the host keeps a reserve.

    `begin`, `end` and `check` write files, and may wait while the kernel frees memory."""

    def __init__(
        self,
        run_dir: Path,
        cgroup_parent: str,
        groups: cgroups.Hierarchies,
        kernel: KernelLog,
        proc: Path = Path("/proc"),
    ) -> None:
        self._switch = host.order_switch(run_dir)
        self._cgroup_parent, self._kernel, self._proc = cgroup_parent, kernel, KernelFiles(proc)
        self._parent = ParentMemory(groups, cgroup_parent)
        self._lock = threading.Lock()
        self._kills: deque[tuple[float, str]] = deque(maxlen=_KEPT_KILLS)  # when, and what
        self._report = _Report(_reserve(memory_sizes(self._proc)["MemTotal"]) if exists(self._switch) else 0)

    def begin(self) -> None:
        """Turns the order on. The next `check` sets the limit."""
        try:
            self._switch.touch()
        except OSError as error:
            log.warning("this host keeps no memory for itself: %s", error)

    def end(self) -> None:
        """Turns the order off, and lifts the limit. Call this when the host leaves its swarm."""
        with self._lock:
            try:
                if exists(self._switch):
                    self._parent.protect(0)
                    if self._parent.limit() == self._own_limit():
                        self._parent.set_limit(None)
                    self._switch.unlink()
            except OSError as error:
                log.warning("the limit of all containers cannot be lifted: %s", error)

    def describe(self, description: NodeDescription) -> None:
        description.memory_reserve_bytes, description.memory_shortage, problems = self._report
        description.problems.extend(problems)

    def check(self, tasks: Sequence[TaskMemory], now: float, *, is_stalled: bool) -> bool:
        """Keeps the memory reserve, and measures the shortage.

        Returns whether the description has changed. `is_stalled`: programs of the host wait for memory."""
        names, reserved_bytes = {task.id: task.name for task in tasks}, sum(task.reserved_bytes for task in tasks)
        with self._lock:
            before, reserve_bytes, steps = self._report, 0, 0
            problems = self._ran_out(names, now)
            if exists(self._switch):
                sizes, limit = memory_sizes(self._proc), self._parent.limit()
                wanted, reserve_bytes = rules.limit_of(sizes["MemTotal"]), _reserve(sizes["MemTotal"])
                used = self._parent.used(exact_above=min(wanted, limit or wanted) - rules.PLENTY)
                if obstacle := self._keep_reserve(limit, wanted, used, reserved_bytes):
                    problems.append(obstacle)
                free = min(sizes["MemAvailable"], (self._parent.limit() or sizes["MemTotal"]) - used)
                steps = rules.WORST_SHORTAGE if is_stalled else rules.shortage(free, before.shortage)
            self._report = _Report(reserve_bytes, steps, tuple(problems))
        for problem in problems:
            if problem not in before.problems:
                log.warning("this host %s", problem.problem)
        return self._report != before

    def _own_limit(self) -> int:
        return int(text_or_empty(self._switch) or 0)

    def _keep_reserve(self, limit: int | None, wanted: int, used: int, reserved_bytes: int) -> HostProblem | None:
        """Returns what prevents it."""
        if not self._parent.is_supported:
            advice = "boot it with cgroup_enable=memory; on a Raspberry Pi, add that to /boot/firmware/cmdline.txt"
            return _no_reserve("its cgroup controller memory is off", advice)
        try:
            if limit != wanted and limit in (None, self._own_limit()):
                if not rules.may_limit(wanted, used):
                    return _no_reserve("its containers use that memory already", "limit or move some services")
                self._parent.set_limit(wanted)
                self._switch.write_text(str(wanted))
            self._parent.protect(reserved_bytes)
        except OSError as error:
            advice = "give its swarmd a --cgroup-parent that it may limit"
            return _no_reserve(f"the cgroup {self._cgroup_parent} cannot be limited ({error.strerror})", advice)
        return None

    def _ran_out(self, names: Mapping[str, str], now: float) -> list[HostProblem]:
        self._kills.extend((now, _victim(kill, names)) for kill in kills_in(self._kernel.read(), self._cgroup_parent))
        while self._kills and now - self._kills[0][0] > MENTIONED_FOR:
            self._kills.popleft()
        if not self._kills:
            return []
        victims = some_of(list(dict.fromkeys(victim for _, victim in reversed(self._kills))), 5)
        return [
            HostProblem(
                kind=MEMORY_RAN_OUT,
                problem=f"ran out of memory: the kernel killed {victims}, the last at {show_time(self._kills[-1][0], '')}",
                advice=f"`{swarmctl('stats')}` shows what uses it. Set --limit-memory for that, or add memory or nodes",
                since=timestamp(self._kills[0][0]),
            )
        ]


def _reserve(host_bytes: int) -> int:
    """The bytes to keep from containers for the host itself. The memory of a lab's host is all for its containers."""
    return 0 if memory_in_lab() else host_bytes - rules.limit_of(host_bytes)


def _victim(kill: Kill, names: Mapping[str, str]) -> str:
    if kill.container_id.startswith("build-"):
        return f"{kill.program} in a build"
    if kill.container_id in names:
        return f"{kill.program} in {names[kill.container_id]}"
    return f"{kill.program} in the container {kill.container_id[:12]}" if kill.container_id else kill.program


def _no_reserve(reason: str, advice: str) -> HostProblem:
    return HostProblem(kind=NO_MEMORY_RESERVE, problem=f"keeps no memory for itself, because {reason}", advice=advice)

"""Finds containers and their states.

This process keeps no state about containers in memory. A restarted agent finds everything on disk and in the kernel:

* STATE/containers/ID/bundle: the container's configuration, and its exit code after it has exited
* RUN/containers/ID: pid files, and the kills for memory that were seen
* RUN/runc: the OCI runtime's own state
* the container's cgroups

Standalone containers have the same layout below STATE/engine and RUN/e.
"""

import contextlib
import functools
import signal
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import (
    FailedPrecondition,
    InternalError,
    NotFound,
)

from agent.host import processes
from agent.host.disk import text_or_empty
from agent.host.layout import ContainerOwner, Directories
from agent.runtime import cgroups, usage
from agent.runtime.interface import (
    Consumption,
    ContainerPhase,
    ContainerProcess,
    ContainerState,
    ContainerStats,
    Paused,
)
from agent.runtime.masks import Masks
from agent.runtime.monitor import MonitorFiles

KILLED = 128 + signal.SIGKILL
RECENT_KILL = 10.0  # seconds within which a kill for memory explains an exit
_SEEN_KILLS = "memory-kills"  # their number; the time of the file says when the last one was seen
MONITOR_LOST = "the container's monitor ended without recording an exit code (killed, or the host restarted)"


@dataclass(frozen=True)
class Roots:
    """The locations of one owner's containers on this host."""

    state: Path
    run: Path
    runtime: Path  # the OCI runtime's own state
    cgroup: str


def _number_in(path: Path) -> int:
    return int(text_or_empty(path) or 0)


def no_container(container_id: str) -> NotFound:
    return NotFound(f"there is no container {container_id} on this node")


class Observation:
    """The half of `OciRuntime` that changes nothing."""

    def __init__(self, state_dir: Path, run_dir: Path, cgroup_parent: str) -> None:
        self._directories = Directories(state_dir, run_dir)
        self._roots = {
            owner: Roots(
                self._directories.containers(owner),
                self._directories.run_of(owner) / "containers",
                self._directories.run_of(owner) / "runc",
                "/" + owner.cgroup_parent(cgroup_parent).strip("/"),
            )
            for owner in ContainerOwner
        }
        self._roots_of = functools.lru_cache(maxsize=32)(lambda id_: self._roots[self._directories.owner_of(id_)])
        self._files = functools.lru_cache(maxsize=32)(self._files_of)  # paths are slow to build

    async def state(self, container_id: str) -> ContainerState | None:
        return self._state_of(container_id)

    async def containers(self) -> list[ContainerState]:
        bundles = (path for roots in self._roots.values() for path in roots.state.glob("*/bundle/config.json"))
        names = sorted(path.parent.parent.name for path in bundles)
        return [state for name in names if (state := self._state_of(name)) is not None]

    def _state_of(self, container_id: str) -> ContainerState | None:
        files = self._files(container_id)
        if not files.configuration.exists():
            return None
        ended = self._ended(container_id)
        if ended is not None:
            return ended
        with self._container(container_id) or contextlib.nullcontext() as found:
            if found is not None:
                waiting = (self._runtime_state(container_id) / "exec.fifo").exists()
                phase = ContainerPhase.CREATED if waiting else ContainerPhase.RUNNING
                paused = cgroups.is_frozen(cgroups.hierarchies(), self._parent(container_id), container_id)
                return ContainerState(container_id, phase, found.pid, paused=paused)
        with self._monitor(container_id) or contextlib.nullcontext() as watched:
            if watched is not None:
                # The monitor is still creating the container, or is about to write the exit code.
                created = files.container_pid.exists()
                return ContainerState(container_id, ContainerPhase.RUNNING if created else ContainerPhase.CREATED)
        return self._ended(container_id) or ContainerState(
            container_id, ContainerPhase.EXITED, exit_code=KILLED, reason=MONITOR_LOST
        )

    def _ended(self, container_id: str) -> ContainerState | None:
        """Returns the final state if an exit code is recorded, else None. Raises InternalError if it cannot be read."""
        files = self._files(container_id)
        try:
            path = files.exit_code_in_memory if files.exit_code_in_memory.exists() else files.exit_code(container_id)
            ended_at, text = path.stat().st_mtime, path.read_text().strip()
            memory = self._was_killed_for_memory(container_id, since=ended_at - RECENT_KILL)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise InternalError(f"how container {container_id} ended cannot be read: {error.strerror}") from error
        code = int(text) if text.removeprefix("-").isdigit() else KILLED
        reason = ""
        if memory and code == KILLED:
            is_own = cgroups.has_reached_limit(cgroups.hierarchies(), self._parent(container_id), container_id)
            why = "its host ran out of memory" if is_own is False else "the memory limit was reached"
            reason = f"a process was killed because {why}"
        elif (files.bundle / "lost").exists():
            reason = MONITOR_LOST
        # The monitor records a negative code if it lost track of the container.
        return ContainerState(
            container_id,
            ContainerPhase.EXITED,
            exit_code=code if code >= 0 else KILLED,
            out_of_memory=memory and code != 0,
            reason=reason,
            ended_at=ended_at,
            before_boot=not files.run.exists(),
        )

    def _was_killed_for_memory(self, container_id: str, since: float) -> bool:
        """A kill that `memory_kills` has not seen counts as recent."""
        files = self._files(container_id)
        count = cgroups.memory_kills(cgroups.hierarchies(), self._parent(container_id), container_id)
        if not (seen := files.run / _SEEN_KILLS).exists():
            return bool(count) or (files.bundle / "oom").exists()
        return count > _number_in(seen) or seen.stat().st_mtime >= since

    async def memory_kills(self, container_id: str) -> int:
        count = cgroups.memory_kills(cgroups.hierarchies(), self._parent(container_id), container_id)
        with contextlib.suppress(OSError):
            if count and count > _number_in(seen := self._files(container_id).run / _SEEN_KILLS):
                seen.write_text(str(count))
        return count

    async def consumption(self, container_id: str) -> Consumption:
        if (used := usage.consumption(cgroups.hierarchies(), self._parent(container_id), container_id)) is None:
            raise no_container(container_id)
        return used

    async def stats(self, container_id: str) -> ContainerStats:
        pid = processes.read_pid(self._files(container_id).container_pid)
        used = usage.stats(cgroups.hierarchies(), self._parent(container_id), container_id, pid)
        if used is None:
            raise no_container(container_id)
        return used

    async def running_processes(self, container_id: str) -> list[ContainerProcess]:
        try:
            pids = cgroups.processes(cgroups.hierarchies(), self._parent(container_id), container_id)
        except OSError as error:
            raise InternalError(f"the cgroup of container {container_id} cannot be read: {error}") from error
        return usage.processes(pids, Masks.load(self._directories.files / container_id))

    def _check_running(self, container_id: str) -> None:
        state = self._state_of(container_id)
        if state is None:
            raise no_container(container_id)
        if state.phase is not ContainerPhase.RUNNING:
            raise FailedPrecondition(
                f"container {container_id} is {state.phase.value}, not running; nothing can be executed"
            )
        if state.paused:
            raise Paused(f"container {container_id} is paused; unpause it first")

    def _files_of(self, container_id: str) -> MonitorFiles:
        if not container_id or "/" in container_id or container_id.startswith("."):
            raise InternalError(f"{container_id!r} is not a container id")
        roots = self._roots_of(container_id)
        return MonitorFiles(roots.state / container_id / "bundle", roots.run / container_id)

    def _group(self, container_id: str) -> str:
        """The container's cgroup."""
        return f"{self._parent(container_id)}/{container_id}"

    def _runtime_state(self, container_id: str) -> Path:
        return self._roots_of(container_id).runtime / container_id

    def _parent(self, container_id: str) -> str:
        return self._roots_of(container_id).cgroup

    def _container(self, container_id: str) -> processes.Handle | None:
        """Returns the container's first process, or None if it has exited."""
        group = self._group(container_id)
        pid = processes.read_pid(self._files(container_id).container_pid)
        return processes.find(pid, lambda number: processes.in_group(number, group))

    def _monitor(self, container_id: str) -> processes.Handle | None:
        files = self._files(container_id)
        pid = processes.read_pid(files.monitor_pid)
        return processes.adopt(pid, files.bundle)

"""Runs the command of a `RUN` step in a container with the restrictions of a task.

The OCI runtime runs in the foreground, without conmon: a step must not outlive its build, and its output goes through pipes
to the client. The runtime's files are in memory, because they contain the secrets that the step gets as variables.
"""

import asyncio
import contextlib
import json
import os
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, InternalError, ResourceExhausted
from swarm.concurrency.cancellation import run_shielded
from swarm.host import oom
from swarm.host.process import kill_group

from agent.host import mounting
from agent.host.disk import text_or_empty
from agent.images.build.progress import StepReport
from agent.images.build.run.mount_points import removed_afterwards
from agent.runtime import cgroups, host, monitor
from agent.runtime.interface import ContainerSettings
from agent.runtime.spec.access import with_access
from agent.runtime.spec.document import HostFacts, Specification, specification
from agent.runtime.spec.users import Identity, identity

STEP_TIMEOUT = 12 * 3600.0  # seconds
_PIECE = 1 << 16  # bytes of output in one message


def step_specification(
    settings: ContainerSettings, who: Identity, facts: HostFacts, cgroup_path: str, *, offline: bool
) -> Specification:
    """The runtime specification of a build step, which is much like that of a task.

    With `offline`, the container has only a loopback interface."""
    spec = specification(settings, who, facts, cgroup_path)
    if settings.access is not None:
        spec = with_access(spec, settings.access, facts, peers={})
    if offline:
        spec.document["linux"]["namespaces"].append({"type": "network"})
    if not any(pair.startswith("HOSTNAME=") for pair in settings.environment):  # Docker sets it only for containers
        spec.document["process"]["env"].remove(f"HOSTNAME={settings.hostname}")
    for mount in spec.document["mounts"]:  # no source has mounts below it, and crun 1.8 fails on a file with "rro"
        mount["options"] = [option for option in mount["options"] if option != "rro"]
    return spec


@dataclass
class StepContainers:
    """Runs the containers of RUN steps.

    `state_dir` may hold a script for the OCI runtime. The AppArmor profile must already be loaded."""

    state_dir: Path
    cgroup_parent: str
    apparmor_profile: str = ""
    keeps_order: Callable[[], bool] = lambda: False  # see `HostFacts`

    @cached_property
    def _programs(self) -> tuple[Path, HostFacts]:
        return host.choose_runtime(None, self.state_dir), host.facts(self.apparmor_profile)

    async def run(self, settings: ContainerSettings, memory: Path, report: StepReport, *, offline: bool) -> int:
        """Returns the exit code when all processes of the step have exited. `memory` is from `in_memory`.

        The container's cgroup has the name `settings.id`. Raises SwarmError if the command cannot be started, and OSError.
        """
        runtime, facts = self._programs
        facts = replace(facts, keeps_order=self.keeps_order())
        who = identity(settings.rootfs, settings.user)
        group = f"/{self.cgroup_parent.strip('/')}/{settings.id}"
        spec = step_specification(settings, who, facts, group, offline=offline)
        for warning in spec.warnings:
            await report.status(warning)
        (memory / "config.json").write_text(json.dumps(spec.document))
        log, started = memory / "log", memory / "pid"
        words: list[str | Path] = [*oom.with_score(spec.document["process"]["oomScoreAdj"])]  # crun 1.8 skips 0
        words += [runtime, "--root", memory / "state", "--log", log, "run"]
        words += ["--bundle", memory, "--pid-file", started, settings.id]
        with removed_afterwards(settings.rootfs, [mount["destination"] for mount in spec.document["mounts"]]):
            try:
                if spec.disk_weight:
                    cgroups.weigh_disk(cgroups.hierarchies(), self.cgroup_parent, settings.id, spec.disk_weight)
                code = await _stream(words, report)
            finally:
                await run_shielded(self.kill(settings.id))
        if code and not started.exists():
            raise monitor.explain(_without_time(text_or_empty(log)), "the command cannot be started")
        return code

    async def kill(self, container_id: str) -> None:
        """Kills all processes of a step and removes its cgroup."""
        if not await cgroups.kill_and_remove(cgroups.hierarchies(), self.cgroup_parent, container_id):
            raise InternalError(f"the cgroup {container_id} is still busy; processes of a build do not exit")

    async def kill_all(self, prefix: str) -> None:
        """Kills the steps whose ids begin with `prefix`."""
        parents = cgroups.group_paths(cgroups.hierarchies(), self.cgroup_parent, "")
        for name in {group.name for parent in parents for group in parent.glob(f"{prefix}*")}:
            await self.kill(name)


@contextlib.asynccontextmanager
async def in_memory(directory: Path) -> AsyncIterator[Path]:
    """Mounts a tmpfs on the empty directory. Raises OSError."""
    mounting.mount_memory(directory)
    try:
        yield directory
    finally:
        await run_shielded(asyncio.to_thread(mounting.unmount, directory))


def _without_time(log: str) -> str:
    """Removes the time with which crun begins a line of its log."""
    return log.partition("Z: ")[2] or log


async def _stream(words: Sequence[str | Path], report: StepReport) -> int:
    """Runs a process and passes its output on. The process waits while the client does not read."""
    with contextlib.ExitStack() as readers:
        with contextlib.ExitStack() as writers:
            (stdout, to_stdout), (stderr, to_stderr) = [await _pipe(readers, writers) for _ in range(2)]
            try:
                process = await asyncio.create_subprocess_exec(
                    *words, stdin=asyncio.subprocess.DEVNULL, stdout=to_stdout, stderr=to_stderr, start_new_session=True
                )
            except (OSError, RuntimeError) as error:  # as in `swarm.host.process`
                raise ResourceExhausted(f"the OCI runtime could not be started: {error}") from error

        async def forward(stream: asyncio.StreamReader) -> None:
            while piece := await stream.read(_PIECE):
                await report.write(piece, stderr=stream is stderr)

        forwarding = [asyncio.create_task(forward(stream)) for stream in (stdout, stderr)]
        try:
            async with asyncio.timeout(STEP_TIMEOUT):
                await asyncio.gather(*forwarding)
                return await process.wait()
        except TimeoutError:
            raise DeadlineExceeded(f"the command did not finish within {STEP_TIMEOUT / 3600:g} hours") from None
        finally:
            for task in forwarding:
                task.cancel()
            await run_shielded(kill_group(process))


async def _pipe(readers: contextlib.ExitStack, writers: contextlib.ExitStack) -> tuple[asyncio.StreamReader, int]:
    """Opens a pipe, and returns a reader and the descriptor to write to.

    With asyncio's own pipes, waiting for a killed process also waits until its output has been read."""
    reading, writing = os.pipe()
    writers.callback(os.close, writing)
    stream = asyncio.StreamReader(_PIECE)
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(stream), os.fdopen(reading, "rb", buffering=0)
    )
    readers.callback(transport.close)
    return stream, writing

"""Stops the containers and processes that outlive `swarmd`, and removes their cgroups."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from swarm.basics import ids
from swarm.basics.errors import DeadlineExceeded
from swarm.specs.containers import stopping
from swarm.v1 import types_pb2 as types

from agent.containers import settings
from agent.host import processes
from agent.host.layout import PLUGIN_PREFIX, ContainerOwner, Directories
from agent.node.docker_socket import DockerSocket
from agent.node.options import Options
from agent.proxy.proxy import PROXY_DIRECTORY, Proxy
from agent.runtime import apparmor, cgroups, helpers
from agent.session.mirror import Mirror
from agent.session.mirror_file import MirrorFile
from agent.standalone.records import Records
from agent.tasks.records import TaskRecords

KILL_TIMEOUT = 120.0  # seconds; a process cannot exit while it waits for a disk
_UNIT = ("system.slice", "swarmd.service")  # its cgroup keeps the helpers of a daemon that was killed


async def stop_containers(options: Options) -> None:
    """Sends each container its stop signal, and waits for at most its grace period."""
    directories = Directories(options.state, options.run)

    async def stop(owner: ContainerOwner, name: str, signal_number: int, spec: types.ContainerSpec) -> None:
        parent = owner.cgroup_parent(options.cgroup_parent)
        pid = processes.read_pid(directories.run_of(owner) / "containers" / name / "pid")
        process = processes.find(pid, partial(processes.in_group, group=f"{parent.rstrip('/')}/{name}"))
        if process is not None:
            with process, contextlib.suppress(TimeoutError):
                await cgroups.freeze(cgroups.hierarchies(), parent, name, frozen=False)
                process.send(signal_number)
                await asyncio.wait_for(process.exited(), stopping.grace_period(spec))

    await asyncio.gather(*(stop(*container) for container in _containers(directories)))


def _containers(directories: Directories) -> Iterator[tuple[ContainerOwner, str, int, types.ContainerSpec]]:
    for record in Records(directories).load():
        spec = record.spec.task.container
        yield ContainerOwner.STANDALONE, record.id, settings.stop_signal(spec, settings.image_config(record)), spec
    assigned = MirrorFile(directories.state / "assignments").load() or Mirror()
    for task_id, task_record in TaskRecords(directories.state / "tasks").load().items():
        task = assigned.find(types.Task, task_id)
        service = (assigned.spec_of(task) if task else None) or types.ServiceSpec()
        yield ContainerOwner.TASK, task_id, task_record.stop_signal, service.task.container


async def kill_the_rest(options: Options) -> None:
    """Kills the processes that the node has left. Raises DeadlineExceeded if a process survives."""
    host, parent = cgroups.hierarchies(), options.cgroup_parent
    await DockerSocket(options).stop()
    await Proxy(options.run / PROXY_DIRECTORY).apply(None)
    try:
        async with asyncio.timeout(KILL_TIMEOUT):
            while True:
                groups, pids = [_UNIT, *((parent, name) for name in _own_groups(parent))], list(_helpers(options.run))
                for group in groups:
                    cgroups.kill(host, *group)
                for pid in pids:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
                left = [group for group in groups if not cgroups.remove(host, *group)]
                if not (left or pids):
                    break
                await asyncio.sleep(0.05)
    except TimeoutError as error:
        raise DeadlineExceeded(
            f"processes survive SIGKILL, probably because a disk or file server hangs; `systemd-cgls {parent}` lists them"
        ) from error
    cgroups.remove_parent(host, parent)
    await asyncio.to_thread(apparmor.unload_profile)


def _own_groups(parent: str) -> set[str]:
    """The names of our cgroups below the parent.

    The operator may have chosen a parent that also has the groups of other programs."""
    places = cgroups.group_paths(cgroups.hierarchies(), parent, "")
    names = {path.name for place in places for path in place.glob("*") if path.is_dir()}
    fixed = (cgroups.MONITORS, helpers.GROUP, ContainerOwner.STANDALONE.cgroup_parent("").strip("/"))
    return {name for name in names if name in fixed or ids.is_id(name) or name.startswith(("build-", PLUGIN_PREFIX))}


def _helpers(run: Path) -> Iterator[int]:
    """Our Python processes that were started outside the unit. Those in a container belong to another node."""
    namespace = Path("/proc/self/ns/pid").readlink()
    for path in Path("/proc").glob("[0-9]*"):
        words = processes.command_line(int(path.name))
        is_ours = (
            "-m" in words
            and "agent.removal" not in words
            and any(word.startswith(("agent.", "orchestrator.")) for word in words)
        )
        with contextlib.suppress(OSError):  # it has exited
            if is_ours and str(run) in words and (path / "ns/pid").readlink() == namespace:
                yield int(path.name)

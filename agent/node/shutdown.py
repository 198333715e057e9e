"""What a node does when its host reboots or powers off. systemd waits for it, and keeps the network up meanwhile.

1. The node's description says that it is shutting down. The managers then replace its tasks, as for a drained node. They
   leave its volumes and its availability alone, and the next `swarmd` sends a description without this mark. The health
   path of its proxy fails from now on, so that outer load balancers choose other nodes.
2. The node stops the tasks that remain, and the standalone containers. Then it copies its volumes once more, so that
   a failover loses nothing.
3. It stops its manager, which hands over its leadership, its proxy and the other helpers.

The first step needs a quorum, and is skipped without one. Every wait is bounded.

A real drain would move volumes, and overwrite the operator's availability. Replacements start first unless the service
names an order, so that an unattended reboot does not take a single replica down.
"""

import asyncio
import json
import logging
import signal
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.names import RUN_DIRECTORY
from swarm.host.durable import write_atomically
from swarm.host.paths import exists
from swarm.specs.containers.stopping import SHUTDOWN_LIMIT

from agent.host import systemd
from agent.node import children, leaving
from agent.node.docker_socket import DockerSocket
from agent.node.options import Options, parse

if TYPE_CHECKING:
    from agent.network.plane import LinuxDataPlane
    from agent.node.member import JoinedNode
    from agent.standalone.containers import StandaloneContainers

log = logging.getLogger(__name__)

NOTE = RUN_DIRECTORY / "swarmd.arguments"  # exists from the start of the systemd unit until the shutdown is done
HELPER_TIMEOUT = 15.0  # seconds
POLL_PERIOD = 0.05


@dataclass(frozen=True)
class Timeouts:
    """How many seconds each step of a shutdown may take."""

    recovery: float = 20.0  # for a daemon that has just started to adopt its tasks
    manager: float = 5.0  # for the managers to confirm, and for a lost session to return; covers an election
    replacement: float = 35.0  # the managers stop a task 30 s after they began to replace it
    stop: float = SHUTDOWN_LIMIT  # whatever the grace periods
    copies: float = 120.0  # for the last copies of volumes


TIMEOUTS = Timeouts()


def expect(arguments: Sequence[str], note: Path = NOTE) -> None:
    """Notes that containers may run, and the arguments with which `swarmd --shut-down` finds them."""
    try:
        note.parent.mkdir(parents=True, exist_ok=True, mode=0o755)
        write_atomically(note, json.dumps(arguments).encode())
    except OSError as error:
        log.warning("a shutdown will stop the containers only if swarmd is running: %s", error)


async def left_to_do(note: Path = NOTE) -> Options | None:
    """For `swarmd --shut-down`: lets a running daemon do the shutdown. If there is none or it dies, returns the options
    with which this process must do it instead."""
    if not await systemd.is_shutting_down() or not exists(note):
        return None
    options = parse([*json.loads(note.read_text()), "--shut-down"])
    daemon = children.running_daemon(options.state)
    if daemon is not None:
        with daemon:
            daemon.send(signal.SIGTERM)
            await daemon.exited()  # the unit's timeout bounds this
    return options if exists(note) else None


async def stop_containers(
    member: JoinedNode | None, standalone: StandaloneContainers, timeouts: Timeouts = TIMEOUTS
) -> None:
    """Steps 1 and 2. Standalone containers run during the first, because tasks may need them."""
    log.info("the host is shutting down, so all containers stop")
    if member is not None:
        await asyncio.gather(member.proxy.fail_health_checks(), _have_tasks_replaced(member, timeouts))
    try:
        async with asyncio.timeout(timeouts.stop):
            await asyncio.gather(standalone.stop_with_host(), *([member.tasks.stop_with_host()] if member else []))
    except TimeoutError:
        log.warning("some containers have not stopped within %g s", timeouts.stop)
    if member is not None and (behind := await member.primaries.make_last_copies(timeouts.copies)):
        log.warning("the copies of these volumes may lack the latest writes: %s", ", ".join(behind))
    if member is not None and member.is_shutdown_confirmed:
        await leaving.report(member)


async def _have_tasks_replaced(member: JoinedNode, timeouts: Timeouts) -> None:
    """Returns when the managers have asked all tasks to stop, or when they will not."""
    session, tasks, now = member.session, member.tasks, asyncio.get_running_loop().time

    async def until(condition: Callable[[], object], timeout: float) -> bool:
        deadline = now() + timeout
        while not condition() and now() < deadline:  # noqa: ASYNC110 – rare and bounded
            await asyncio.sleep(POLL_PERIOD)
        return bool(condition())

    def all_stop() -> bool:
        return tasks.stopping == len(tasks)

    member.is_shutting_down = True
    session.describe()
    await until(member.recovered.is_set, timeouts.recovery)
    if not await until(lambda: member.is_shutdown_confirmed, timeouts.manager):
        log.warning("no manager has confirmed the shutdown, so tasks stop before they are replaced")
        return
    deadline = now() + timeouts.replacement
    while not all_stop():
        if now() >= deadline or not await until(lambda: session.connected_to, timeouts.manager):
            log.warning("%d tasks stop before they are replaced", len(tasks) - tasks.stopping)
            return
        await asyncio.sleep(POLL_PERIOD)


async def stop_helpers(options: Options, member: JoinedNode | None, data_plane: LinuxDataPlane) -> None:
    """Stops the helper processes: step 3, after the membership has closed.

    The lease guard exits by itself when its containers are gone."""
    steps: list[Awaitable[None]] = [data_plane.stop_resolver(), DockerSocket(options).stop()]
    if member is not None:
        steps += [member.role.stop_manager(), member.proxy.apply(None), member.plugins.stop_all()]
    for result in await asyncio.gather(
        *(asyncio.wait_for(step, HELPER_TIMEOUT) for step in steps), return_exceptions=True
    ):
        if result is not None:
            log.warning("a helper process has not stopped: %r", result)

"""Runs the leader's `ReleaseRunner` of releases in a simulated world, on an event loop that follows the world's clock."""

import asyncio
import math
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import gettempdir
from typing import Any

from swarm.basics.errors import ResourceExhausted, Unavailable, kind_named

from orchestrator.api.nodes.agents import AgentChannel
from orchestrator.backups.release_snapshots import ReleaseSnapshots
from orchestrator.core.store import Change
from orchestrator.core.store.changes import to_action
from orchestrator.core.store.transactions import MAX_ENTRY_BYTES
from orchestrator.features.delivery.clones.keeping import CloneAgentCalls, CloneKeeper
from orchestrator.features.delivery.releases.runner import ReleaseRunner
from orchestrator.features.delivery.requests.approval import conclude_rehearsal
from orchestrator.features.delivery.requests.keeping import keep_request_stages_current
from orchestrator.features.delivery.sources.budget import WorkspaceCache
from orchestrator.features.delivery.sources.follower import SourceFollower
from orchestrator.features.delivery.sources.workers import SourceProcesses
from orchestrator.manager.alert_judge import AlertJudge
from orchestrator.manager.judge import Judge
from tests.support.simulations.control_plane.meters import MeteredAutoscaler, Meters
from tests.support.supervision import StrictSupervisor
from tests.support.virtual_time import VirtualLoop


class WorldLoop(VirtualLoop):
    """An event loop on the world's clock. The world runs `turn` when a callback is ready or the next timer is due."""

    def __init__(self, world: Any, turn: Callable[[], None]) -> None:
        self._world, self._turn = world, turn
        self._due = math.inf  # when the world runs the next turn
        super().__init__()

    def time(self) -> float:
        return self._world.now

    def call_soon(self, callback, *arguments, context=None):
        if not self.is_running() and self._due != self._world.now:
            self.wake(0.0)
        return super().call_soon(callback, *arguments, context=context)

    call_soon_threadsafe = call_soon

    def idle(self, timeout: float | None) -> None:
        self.stop()
        if timeout is not None:
            self.wake(timeout + 1e-6)  # rounding must not leave the clock just before the timer

    def wake(self, delay: float) -> None:
        """Asks for a turn, unless an earlier one is due."""
        due = self._world.now + delay

        def turn() -> None:
            if self._due == due:
                self._due = math.inf
                self._turn()

        if due < self._due or not delay:  # without a delay, always: a new leader may have moved the clock
            self._due = due
            self._world.after(delay, turn)


class Leader:
    """Also the runner's `Transactions`."""

    def __init__(self, world: Any) -> None:
        self.world, self.loop, self.tasks = world, WorldLoop(world, self._turn), []
        self.nodes: CloneAgentCalls | None = None  # with them, the next leader also keeps copies
        self.meters: Meters | None = None  # with them, it also autoscales
        self.workers: SourceProcesses | None = None  # with them, it also follows sources
        self.agent_channel: AgentChannel | None = None  # with it, it also judges updates
        self.find_prometheus: Any = None  # with it, it also judges by release conditions
        self.is_replaced = True
        RUNNING.add(self)
        self._turn()

    def restart(self) -> None:
        """Another manager takes over, and knows only what is in the store."""
        self.is_replaced = True
        self.loop.wake(0.0)

    async def commit(self, changes: Sequence[Change], *, request_id: str = "") -> None:
        world = self.world
        if not self.is_replaced and world.rng.random() < world.loss_rate:
            world.new_leader()
        if self.is_replaced:
            raise Unavailable("this manager does not lead")
        if (size := sum(to_action(change).ByteSize() for change in changes)) > MAX_ENTRY_BYTES:
            raise ResourceExhausted(f"a change of {size} bytes is larger than an entry of the log may be")
        result = world.commit("api", changes)
        if result.error_kind:
            raise kind_named(result.error_kind)(result.error)
        world.after(0.0, world.deliver)

    async def commit_in_parts(self, changes: Sequence[Change]) -> None:
        if changes:
            await self.commit(changes)

    def _turn(self) -> None:
        world = self.world
        if self.is_replaced:
            self.stop()
            runner = ReleaseRunner(world.store, self, asyncio.Lock(), world.clock, world.new_id, random.Random(1))
            loops = [runner.run(StrictSupervisor()), runner.reap(), keep_request_stages_current(runner)]
            if self.nodes is not None:
                loops.append(CloneKeeper(runner, self.nodes, conclude_rehearsal).run(StrictSupervisor()))
                loops.append(ReleaseSnapshots(runner, self.nodes).run(StrictSupervisor()))
            if self.meters is not None:
                loops.append(MeteredAutoscaler(world, self, self.meters).run())
            if self.agent_channel is not None:
                loops.append(Judge(world.store, self, self.agent_channel, world.clock).run())
            if self.find_prometheus is not None:
                loops.append(AlertJudge(world.store, self, self.find_prometheus, world.clock).run())
            if self.workers is not None:
                workspaces = WorkspaceCache(world.store, Path(gettempdir()))
                follower = SourceFollower(world.store, self, world.clock, world.new_id, self.workers, workspaces)
                loops += [workspaces.run(), self._follow(follower)]
            self.tasks, self.is_replaced = [self.loop.create_task(each) for each in loops], False
        self.loop.run_forever()  # until it is idle
        for task in self.tasks:
            assert not task.done(), task.result()

    async def _follow(self, follower: SourceFollower) -> None:
        with suppress(Unavailable):  # the next turn starts another leader
            await follower.run(StrictSupervisor())
        await asyncio.Event().wait()

    def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        self.loop.run_forever()
        assert all(task.done() for task in self.tasks), "a loop of the leader goes on after it was cancelled"


RUNNING: set[Leader] = set()


def stop_leaders() -> None:
    while RUNNING:
        leader = RUNNING.pop()
        leader.stop()
        leader.loop.close()

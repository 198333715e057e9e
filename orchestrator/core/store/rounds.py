"""Paces a periodic loop, and lets it sleep without a timer while no stored object needs its work."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from swarm.concurrency.timers import sleep_about

from orchestrator.core.store.kinds import Kind
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.store.store import Store


async def wait_for_work(store: Store, watched: Sequence[Kind[Any]], needs_work: Callable[[Any], object]) -> None:
    """Returns as soon as an object of the `watched` kinds needs work."""
    with store.changes(*watched) as watch:
        is_needed = _does_any_object_need_work(store.snapshot(), watched, needs_work)
        while not is_needed:
            changes = (await watch.next()).changes
            if changes is None:
                is_needed = _does_any_object_need_work(store.snapshot(), watched, needs_work)
            else:
                is_needed = any(needs_work(change.new) for change in changes if change.new is not None)


def _does_any_object_need_work(
    snapshot: Snapshot, watched: Sequence[Kind[Any]], needs_work: Callable[[Any], object]
) -> bool:
    return any(needs_work(each) for kind in watched for each in snapshot.table(kind))


@dataclass(eq=False)
class Rounds:
    """Makes a loop run once every `interval` seconds, but only while an object of the `watched` kinds needs work.

    Each run is a *round*. One more round runs after the last object stops needing work, so that the loop can drop its state
    for that object.
    """

    store: Store
    watched: Sequence[Kind[Any]]
    needs_work: Callable[[Any], object]
    interval: float
    pause: Callable[[float], Awaitable[None]] = sleep_about
    _was_needed: bool = field(default=True, init=False)

    async def wait(self) -> None:
        """Returns when the next round is due."""
        if self._was_needed:
            await self.pause(self.interval)
        else:
            await wait_for_work(self.store, self.watched, self.needs_work)
        self._was_needed = _does_any_object_need_work(self.store.snapshot(), self.watched, self.needs_work)

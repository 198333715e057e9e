"""Many seeds through the simulated cluster; each must keep every promise. A failure names the seed that replays it.

`SWARM_RAFT_SEEDS` sets the number of seeds, and pytest's summary shows which faults they met. `./dev soak` runs many more.
"""

import os
from collections import Counter
from collections.abc import Callable

import pytest

from tests.support.simulations.raft import world
from tests.support.simulations.raft.runs import run_kind

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("SWARM_RAFT_SEEDS", "45"))

# What a run of all seeds must have met, or the faults are not what this test believes.
KINDS = {
    "message delayed", "message dropped", "message duplicated", "message reordered", "message lost in a partition",
    "link reset",
    "partition", "one-way partition", "leader cut off with a minority", "member paused", "clock jump", "hostile bytes refused",
    "kill -9", "power loss", "unsynced write lost", "unsynced write torn", "unsynced change of names lost",
    "stopped before create", "stopped before write", "stopped before allocate", "stopped before truncate",
    "stopped before sync", "stopped before rename", "stopped before remove", "stopped before sync of names",
    "disk full", "disk slow", "presence on a slow disk", "leadership transfer", "return of a member", "pause of heartbeats",
    "member added", "member removed", "leader removed", "change withdrawn",
    "state large", "snapshot taken", "snapshot sent", "snapshot installed", "entries truncated",
    "a caller raised", "write that cannot be applied: InternalError",
    "read", "write: Committed", "write: OutcomeUnknown", "write: NotLeader", "write: Unavailable", "write: DiskFull",
}  # fmt: skip


@pytest.mark.essential(cases=20)
@pytest.mark.parametrize("seed", range(SEEDS))
def test_every_promise_holds_under_faults(seed: int, record_property: Callable[[str, object], None]) -> None:
    met = run_kind(seed)
    record_property("raft", {"seeds": 1, **met})
    assert met["write: Committed"] > 0


@pytest.mark.parametrize("seed", [6071, 11569])
def test_seeds_that_failed_in_the_soak(seed: int) -> None:
    """6071: the entry that removed the last other voter was committed before it was synced, sent to a learner, and lost.
    11569: the log was shortened again and again while a member installed a snapshot, which then needed the next one."""
    run_kind(seed)


def test_the_faults_happen() -> None:
    met: Counter[str] = Counter()
    for seed in range(1000, 1040):
        met.update(run_kind(seed, 1500))
        if set(met) >= KINDS:
            break
    assert KINDS - set(met) == set()


@pytest.mark.essential
def test_a_seed_replays() -> None:
    first, again = (world.run(7, steps=600) for _ in range(2))
    assert first.history == again.history
    assert first.counts == again.counts

"""`./dev bench [--vs-docker] --gaps [PART…] [--runs N]`: what gaps in the network and dead hosts cost.

Docker runs twice: with its defaults, and with a heartbeat of 1 s and no restart delay. It has no copies of volumes, so
those rows are ours alone. Each run builds new swarms, because a swarm may remember hosts that keep failing.
"""

import contextlib
import os
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple

from tests.bench import idle
from tests.bench.gaps import scenarios
from tests.bench.gaps.swarms import DockersSwarm, OurSwarm, Swarm
from tests.bench.ours import usable
from tests.bench.reporting import report, say
from tests.bench.scenarios import NETWORK, Figures, lost_host, lost_leader
from tests.bench.subject import Missed, wait
from tests.support.lab import CommandFailed


class Part(NamedTuple):
    of_all: Sequence[Callable[[Any], Figures]]
    of_ours: Sequence[Callable[[OurSwarm], Figures]] = ()
    side_by_side: bool = True  # the swarms run it at the same time, because it mostly waits


def _idle(swarm: Swarm) -> Figures:
    swarm.create("idle", scenarios.REPLICAS)
    time.sleep(idle.SETTLING)
    figures = idle.measure(swarm.daemons())
    swarm.remove("idle")
    wait(lambda: swarm.containers() == 0, f"{swarm.name}: no container left")
    return figures


PARTS = {
    "idle": Part([_idle]),
    "dead": Part([partial(lost_host, network=NETWORK), lost_leader], [scenarios.dead_database], side_by_side=False),
    "outages": Part([scenarios.replica_under_gaps], [scenarios.database_under_gaps]),
    "transfers": Part([scenarios.image_transfer], [scenarios.copy_transfer]),
    "switch": Part([scenarios.switch_reboots]),  # last, because it demotes managers
}


def main(parts: Sequence[str], runs: int, *, vs_docker: bool) -> None:
    """Without `parts`, it runs all."""
    usable()
    values: dict[tuple[str, str], list[float]] = defaultdict(list)
    misses: list[str] = []

    def play(part: Part, swarm: Swarm) -> None:
        for scenario in (*part.of_all, *(part.of_ours if isinstance(swarm, OurSwarm) else ())):
            try:
                wait(swarm.healthy, f"{swarm.name}: healthy")
                for figure, value in scenario(swarm).items():
                    values[figure, swarm.name].append(value)
                    say(f"{swarm.name:12} {figure:36} {value:7.2f}; load {os.getloadavg()[0]:.1f}")
            except (Missed, CommandFailed, RuntimeError) as miss:  # Docker's commands raise the last one
                misses.append(str(miss))
                say(f"MISSED {miss}")

    swarms: list[Swarm] = []
    try:
        for _ in range(runs):
            swarms = [OurSwarm(), *((DockersSwarm(), DockersSwarm(is_tuned=True)) if vs_docker else ())]
            with contextlib.ExitStack() as built:
                for swarm in swarms:
                    say(f"{swarm.name}: building a cluster")
                    built.callback(swarm.down)
                    swarm.up()
                    swarm.create_network(NETWORK)
                for part in (part for name, part in PARTS.items() if name in (parts or PARTS)):
                    with ThreadPoolExecutor(len(swarms) if part.side_by_side else 1) as pool:
                        list(pool.map(partial(play, part), swarms))
    finally:
        report([swarm.name for swarm in swarms], values, title="bad links")
        for miss in misses:
            print(f"missed: {miss}")

"""What months of deployments cost: `./dev bench --ageing [DEPLOYMENTS]` compares a swarm after them with a new one."""

from __future__ import annotations

import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.bench import idle
from tests.bench.ours import daemons_of
from tests.bench.reporting import report, say
from tests.support.ageing import STACKS, TIMEOUT, Team, team_on_small_disks
from tests.support.lab import TestLab

SAMPLE = 30  # deployments for one value
SETTLING = 150.0  # seconds in which the nodes remove the last images; a year would leave time for that
IMAGES = 750  # that the clean-up removes

Values = dict[tuple[str, str], list[float]]


def main(deployments: int, runs: int) -> None:
    values: Values = defaultdict(list)
    with team_on_small_disks() as team:
        team.work(len(STACKS))
        _costs(team, "new", values, runs)
        while team.deployments < deployments:
            team.work(min(100, deployments - team.deployments))
            say(f"{team.deployments} deployments")
        time.sleep(SETTLING)
        _costs(team, "aged", values, runs)
        report(["new", "aged"], values, title=f"{deployments} deployments")
        report(["usual", "in a clean-up"], _starts(team.lab, runs))


def _costs(team: Team, age: str, values: Values, runs: int) -> None:
    daemons = daemons_of(team.lab)
    for _ in range(runs):
        before = idle.cpu_seconds(daemons)
        team.work(SAMPLE, with_previews=False)
        values["CPU ms of a deployment", age].append(1000 * (idle.cpu_seconds(daemons) - before) / SAMPLE)
    time.sleep(idle.PERIOD)  # the builder tidies up
    for _ in range(runs):
        for figure, value in idle.measure(daemons).items():
            values[figure, age].append(value)


def _starts(lab: TestLab, runs: int) -> Values:
    """Restarts a task again and again: alone, and then while its node removes many images."""

    def restart() -> float:
        began = time.monotonic()
        lab.swarmctl("service", "update", "--force", f"{STACKS[0]}_web", timeout=TIMEOUT)
        return time.monotonic() - began

    with TemporaryDirectory(prefix="swarm-bench-") as directory:
        Path(directory, "Dockerfile").write_text("FROM scratch\nCOPY version /\n")
        for number in range(IMAGES):
            Path(directory, "version").write_text(str(number))
            lab.swarmctl("image", "build", "--quiet", f"--tag=old:{number}", directory, node="w1")
    usual, during = [restart() for _ in range(runs)], []
    with ThreadPoolExecutor() as pool:
        pruning = pool.submit(lab.swarmctl, "image", "prune", "--all", "--force", node="w1", timeout=TIMEOUT)
        while not (during and pruning.done()):
            during.append(restart())
        pruning.result()
    return {("a task's start", "usual"): usual, ("a task's start", "in a clean-up"): during}

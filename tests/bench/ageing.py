"""What months of deployments cost: `./dev bench --ageing [DEPLOYMENTS]` compares a swarm after them with a new one."""

import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.bench import idle
from tests.bench.ours import daemons_of
from tests.bench.reporting import report, say
from tests.support.ageing import STACKS, TIMEOUT, Team, team_on_small_disks
from tests.support.lab import TestLab

SAMPLE = 15  # deployments for one value
TIDYING = 5.0  # seconds after deployments in which the nodes still work for them
SETTLING = 660.0  # seconds until the last garbage of the deployments has expired; a year leaves time for that
IMAGES = 750  # that the clean-up removes

Values = dict[tuple[str, str], list[float]]


def main(deployments: int, runs: int) -> None:
    """The rounds alternate between the two swarms."""
    values: Values = defaultdict(list)
    with team_on_small_disks() as aged:
        while aged.deployments < deployments:
            aged.work(min(100, deployments - aged.deployments))
            say(f"{aged.deployments} deployments")
        with team_on_small_disks() as new:
            new.work(len(STACKS))
            teams = {"new": new, "aged": aged}
            time.sleep(SETTLING)
            for _, (age, team) in product(range(runs), teams.items()):
                for figure, value in idle.measure(daemons_of(team.lab)).items():
                    values[figure, age].append(value)
            for _, (age, team) in product(range(runs), teams.items()):
                values["CPU ms of a deployment", age].append(_deployment_cost(team))
        report(list(teams), values, title=f"{deployments} deployments")
        report(["usual", "in a clean-up"], _starts(aged.lab, runs))


def _deployment_cost(team: Team) -> float:
    daemons = daemons_of(team.lab)
    before = idle.cpu_seconds(daemons)
    team.work(SAMPLE, with_previews=False)
    time.sleep(TIDYING)
    return 1000 * (idle.cpu_seconds(daemons) - before) / SAMPLE


def _starts(lab: TestLab, runs: int) -> Values:
    """Restarts a task: alone, and then while its node removes many images."""

    def restart() -> float:
        began = time.monotonic()
        lab.swarmctl("service", "update", "--force", f"{STACKS[0]}_web", timeout=TIMEOUT)
        return time.monotonic() - began

    def build(number: int) -> None:
        with TemporaryDirectory(prefix="swarm-bench-") as directory:
            Path(directory, "Dockerfile").write_text("FROM scratch\nCOPY version /\n")
            Path(directory, "version").write_text(str(number))
            lab.swarmctl("image", "build", "--quiet", f"--tag=old:{number}", directory, node="w1")

    usual = []
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(build, range(IMAGES)))
        for _ in range(runs):
            usual.append(restart())
            time.sleep(TIDYING)  # a restart right after another one takes a second longer
        pruning = pool.submit(lab.swarmctl, "image", "prune", "--all", "--force", node="w1", timeout=TIMEOUT)
        during = restart()
        pruning.result()
    return {("a task's start", "usual"): usual, ("a task's start", "in a clean-up"): [during]}

"""Runs the groups of rows. Prints each row when it is measured, and at the end Markdown tables with the worst row first."""

import signal
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from tests.bench.everyday import containers, growth, images, network, swarm
from tests.bench.everyday.inputs import BASE, Inputs
from tests.bench.everyday.rows import DOCKER, GROWTH, SWARMCTL, Prepare, Result, Run, Step, median
from tests.bench.everyday.sides import MANAGER, WORKER, Side, both
from tests.bench.ours import usable
from tests.bench.reporting import say
from tests.bench.subject import Missed

GROUPS: dict[str, Callable[[Inputs], Iterator[Step]]] = {
    "containers": containers.lifecycle,
    "exec": containers.execs,
    "files": containers.files,
    "logs": containers.logs,
    "health": containers.health,
    "host": containers.host,
    "compose": containers.compose,
    "image-names": images.names,
    "small-image": images.small,
    "large-image": images.large,
    "services": swarm.services,
    "stacks": swarm.stacks,
    "cluster": swarm.cluster,
    "short-lists": swarm.short_lists,
    "long-lists": swarm.long_lists,
    "dns": network.dns,
    "traffic": network.traffic,
    "growth": growth.growth,
}

# The commands of Docker's client without a row. A group of commands stands for all of them.
LEFT_OUT = {
    "`./dev bench --builds` compares builds": ("image build", "builder"),
    "only the client works, or the client and a registry": ("context", "manifest", "trust"),
    "it needs Docker Hub": ("search",),
    "we have no checkpoints": ("checkpoint",),
    "it needs a plugin, and an operator runs it once for each": (
        *("plugin create", "plugin disable", "plugin enable", "plugin inspect", "plugin install"),
        *("plugin push", "plugin rm", "plugin set", "plugin upgrade"),
    ),
    "it changes the swarm's members, a few times in a host's life": (
        *("swarm init", "swarm join", "swarm leave", "node promote", "node demote", "node rm"),
    ),
    "it needs a locked swarm": ("swarm unlock", "swarm unlock-key"),
    "it is for cluster volumes, which we lack": ("volume update",),
}

_BESIDE_DOCKER = "| ours | Docker | CPU, ours | CPU, Docker | Docker's time ÷ ours | aim |"
_HEADERS = {
    DOCKER: f"| with the same client {_BESIDE_DOCKER}",
    SWARMCTL: f"| `swarmctl` beside `docker` {_BESIDE_DOCKER}",
    GROWTH: "| growth | time, many | time, few | agents' CPU, many | agents' CPU, few | CPU, many ÷ few | aim |",
}


def main(groups: Sequence[str], percent: int) -> None:
    """Exits with 1 if a run failed."""
    usable()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that `timeout` leaves nothing behind
    results: list[Result] = []
    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory:
        inputs = Inputs(Path(directory), percent)
        inputs.publish("base")
        with both(inputs) as sides:
            try:
                for name in groups or GROUPS:
                    start = time.monotonic()
                    for result in _group(name, inputs, *sides):
                        results.append(result)
                        say(f"{result.table:8} {line(result)}")
                    say(f"The group {name} took {time.monotonic() - start:.0f} s.")
            finally:
                print(report(results), flush=True)
    if any(result.failures for result in results):
        raise SystemExit(1)


def _group(name: str, inputs: Inputs, ours: Side, docker: Side) -> Iterator[Result]:
    """If a preparation fails, the group's remaining rows count as one failure."""
    pulls = [Prepare(f"pull {BASE}", on=host) for host in (MANAGER, WORKER)]
    for steps in ([*pulls, *GROUPS[name](inputs)], [Prepare(lambda turn: turn.side.clear())]):
        try:
            for step in steps:
                yield from step.run(ours, docker)
        except (Missed, OSError) as error:
            yield Result(f"the rest of the group {name}", failures=[str(error)])


def report(results: Sequence[Result]) -> str:
    tables = []
    for table, header in _HEADERS.items():
        if rows := sorted((result for result in results if result.table == table), key=_merit):
            tables.append("\n".join([header, "| --- " * 7 + "|", *map(line, rows)]))
    return "\n\n".join(tables)


def line(result: Result) -> str:
    """The ratio is bold if it misses the aim."""
    (seconds, cpu), (their_seconds, their_cpu) = _cells(result.ours), _cells(result.theirs)
    if result.failures:
        verdict = f"**{len(result.failures)} failed:** {' '.join(result.failures[0].replace('|', '/').split())}"
    elif result.table == GROWTH:
        verdict = _marked(1 / _merit(result), is_missed=1 / _merit(result) > result.aim)
    else:
        verdict = _marked(_merit(result), is_missed=_merit(result) < result.aim)
    return f"| {result.name} | {seconds} | {their_seconds} | {cpu} | {their_cpu} | {verdict} | {result.aim:g} |"


def _merit(result: Result) -> float:
    """More is better. A failure is worse than any time."""
    if result.failures:
        return 0
    ours, theirs = median(result.ours), median(result.theirs)
    return theirs.cpu / ours.cpu if result.table == GROWTH else theirs.seconds / ours.seconds


def _marked(ratio: float, *, is_missed: bool) -> str:
    return f"**{ratio:.2f}**" if is_missed else f"{ratio:.2f}"


def _cells(runs: Sequence[Run]) -> tuple[str, str]:
    return (_duration(median(runs).seconds), _duration(median(runs).cpu)) if runs else ("–", "–")


def _duration(seconds: float) -> str:
    if seconds >= 1:
        return f"{seconds:.2f} s"
    return f"{seconds * 1000:.3g} ms" if seconds else "–"

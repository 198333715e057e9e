"""Measures one operation on both sides, in alternating rounds, and compares the work that they did.

A group is a generator of steps, which only describe what to run. Both sides run each step, so they always have the same
objects. In commands, `$n` is the number of the round, `$side` the side's name, `$out` its directory,
`$in` that of the inputs, and `$node` the id of the host.
"""

import itertools
import json
import statistics
import time
import urllib.parse
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from string import Template
from typing import NamedTuple, Protocol

from tests.bench.everyday.sides import MANAGER, Client, Host, Side
from tests.bench.subject import Missed, wait
from tests.docker_comparison import our_flags

# Rounds. If `swarmctl` has the command, it replaces Docker's client on our side in the last third of them.
MANY, FEW, ONCE = 6, 3, 1
DOCKER, SWARMCTL, GROWTH = "docker", "swarmctl", "growth"  # the tables
RUN, SERVICE = "run -d --stop-signal KILL", "service create -d --stop-signal KILL"
_WITH_SUBCOMMANDS = frozenset(
    ("config", "container", "image", "network", "node", "plugin", "secret", "service", "stack", "swarm", "system", "volume")
)  # fmt: skip


@dataclass(frozen=True)
class Turn:
    """One side's part of a round."""

    side: Side
    host: Host
    number: int = 0

    def fill(self, text: str) -> str:
        directory = self.side.directory
        values = {"n": self.number, "side": self.side.name, "out": directory, "in": directory.parent}
        return Template(text).safe_substitute(values, node=self.host.node_id)

    def docker(self, line: str) -> str:
        return self.host.docker(self.fill(line))

    def on(self, host: int) -> Turn:
        return replace(self, host=self.side.hosts[host])

    def do(self, action: Action) -> object:
        return self.docker(action) if isinstance(action, str) else action(self)


Action = str | Callable[[Turn], object]  # words for Docker's client, or a function


class Run(NamedTuple):
    seconds: float
    cpu: float
    work: object


@dataclass
class Result:
    """One line of a table. The runs are those that succeeded."""

    name: str
    table: str = DOCKER
    aim: float = 1
    ours: list[Run] = field(default_factory=list)
    theirs: list[Run] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)


def median(runs: Sequence[Run]) -> Run:
    return Run(statistics.median(run.seconds for run in runs), statistics.median(run.cpu for run in runs), None)


class Step(Protocol):
    def run(self, ours: Side, docker: Side) -> Iterable[Result]: ...


@dataclass(frozen=True)
class Make:
    """Makes an input for both sides."""

    make: Callable[[], object]

    def run(self, ours: Side, docker: Side) -> Iterable[Result]:
        self.make()
        return ()


@dataclass(frozen=True)
class Prepare:
    """Runs on both sides without being timed, `times` times."""

    action: Action
    times: int = 1
    on: int = MANAGER

    def run(self, ours: Side, docker: Side) -> Iterable[Result]:
        turns = [Turn(side, side.hosts[self.on], number) for number in range(self.times) for side in (ours, docker)]
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda turn: turn.do(self.action), turns))
        return ()


def lines(output: str) -> int:
    return output.count("\n")


def objects(output: str) -> int:
    return len(json.loads(output))


@dataclass(frozen=True)
class Row:
    """A command. Its work is what `read` makes of its output, or of the output of `shown_by`."""

    command: str
    about: str = ""  # the input
    rounds: int = MANY
    on: int = MANAGER
    aim: float = 1
    at_once: int = 1
    before: Action | None = None  # in each round, without being timed
    until: Callable[[Turn], bool] | None = None  # the time runs until this holds
    shown_by: Action | None = None
    read: Callable[[str], object] = lines
    has_counterpart: bool = True  # False if the command of `swarmctl` with this name does other work

    @property
    def verb(self) -> str:
        words = self.command.split()
        return " ".join(words[: 2 if words[0] in _WITH_SUBCOMMANDS else 1])

    def run(self, ours: Side, docker: Side) -> Iterator[Result]:
        name = ", ".join(filter(None, (f"`{self.verb}`", self.about)))
        is_ours_too = self.has_counterpart and our_flags(self.verb) is not None
        first = self.rounds - self.rounds // 3 * is_ours_too
        for table, numbers in ((DOCKER, range(first)), (SWARMCTL, range(first, self.rounds))):
            if numbers:
                yield alternate(Result(name, table, self.aim), ours, docker, numbers, self._timer(table))

    def _timer(self, table: str) -> Callable[[Turn], Run]:
        def measure(turn: Turn) -> Run:
            turn = turn.on(self.on)
            client = (table == SWARMCTL and turn.host.swarmctl) or turn.host.docker
            if self.before:
                turn.do(self.before)
            run = timed(turn, lambda: self._perform(turn, client))
            shown = turn.do(self.shown_by) if self.shown_by else run.work
            return run._replace(work=self.read(shown) if isinstance(shown, str) else shown)

        return measure

    def _perform(self, turn: Turn, client: Client) -> str:
        with ThreadPoolExecutor(self.at_once) as pool:
            output = "".join(pool.map(client, itertools.repeat(turn.fill(self.command), self.at_once)))
        if until := self.until:
            wait(lambda: until(turn), "the result")
        return output


@dataclass(frozen=True)
class Figure:
    """An operation that is no command."""

    name: str
    measure: Callable[[Turn], Run]
    rounds: int = FEW
    aim: float = 1

    def run(self, ours: Side, docker: Side) -> Iterator[Result]:
        yield alternate(Result(self.name, aim=self.aim), ours, docker, range(self.rounds), self.measure)


def timed(turn: Turn, work: Callable[[], object]) -> Run:
    """The CPU time leaves out what the idle daemons would have used meanwhile."""
    cpu, start = turn.side.cpu(), time.monotonic()
    done = work()
    seconds = time.monotonic() - start
    return Run(seconds, max(0, turn.side.cpu() - cpu - turn.side.idle_share * seconds), done)


def alternate(result: Result, ours: Side, docker: Side, numbers: range, measure: Callable[[Turn], Run]) -> Result:
    """Fills in the result. The sides take turns at going first, because the first may leave work in the background."""
    for number in numbers:
        works = {}
        for side, runs in [(ours, result.ours), (docker, result.theirs)][:: -1 if number % 2 else 1]:
            try:
                runs.append(measure(Turn(side, side.hosts[MANAGER], number)))
                works[side.name] = runs[-1].work
            except (Missed, OSError, ValueError) as error:
                result.failures.append(f"{side.name}: {error}")
        if len(works) == 2 and works[ours.name] != works[docker.name]:
            result.failures.append(f"the work differs: {works!s:.300}")
    return result


def running(count: int, name: str, label: str = "") -> Callable[[Turn], bool]:
    """Whether so many containers run on all hosts that have this text in their name, and this label."""

    def holds(turn: Turn) -> bool:
        filters = urllib.parse.quote(json.dumps({"name": [turn.fill(name)], "label": [label] if label else []}))
        return sum(len(host.get(f"/containers/json?filters={filters}")) for host in turn.side.hosts) == count

    return holds


def wait_for(condition: Callable[[Turn], bool]) -> Prepare:
    return Prepare(lambda turn: wait(lambda: condition(turn), f"{turn.side.name}: the containers"))

"""What the soak records, as plain values. Times are those of the wall clock, which the hosts of a lab share."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.soak.promises import Trial


class Span(NamedTuple):
    began: float
    ended: float

    @property
    def seconds(self) -> float:
        return self.ended - self.began

    def overlaps(self, other: Span) -> bool:
        return self.began <= other.ended and other.began <= self.ended

    def covers(self, other: Span) -> bool:
        return self.began <= other.began and other.ended <= self.ended


class Probe(NamedTuple):
    """One request of a client."""

    began: float
    ended: float
    error: str = ""

    @property
    def succeeded(self) -> bool:
        return not self.error


class Write(NamedTuple):
    """An order or upload that the shop has confirmed."""

    name: str
    span: Span


@dataclass(frozen=True)
class Push:
    """What became of a commit."""

    state: str  # as in `source inspect`, or waiting, or retrying; empty until the swarm has seen it
    error: str = ""
    was_rehearsed: bool = False
    was_released: bool = False
    version: str = ""
    flaw: str = ""  # empty if it is good
    was_disturbed: bool = False  # by faults
    seconds: float = 0.0


class Effect(NamedTuple):
    """What `status --without` says of a domain or volume."""

    name: str
    outcome: str
    seconds: float = 0.0
    data_since: float | None = None


class Release(NamedTuple):
    stack: str
    number: int
    outcome: str  # as in `stack history`
    is_deployment: bool = True  # and no rollback or adoption
    error: str = ""

    def __str__(self) -> str:
        return f"release {self.number} of {self.stack}"


class Container(NamedTuple):
    role: str  # web, worker, migrate, writer, album
    version: str
    node: str


class Ack(NamedTuple):
    """A write that the writer has acknowledged. Later writes have higher numbers."""

    number: int
    node: str


class Album(NamedTuple):
    """What the album says of itself."""

    node: str
    version: str
    numbers: Sequence[int] = ()  # of the uploads that it has rows for
    lacking: Sequence[str] = ()  # the files that these name in vain


class Migration(NamedTuple):
    """A line in the log of the migrations."""

    version: str
    node: str
    has_ended: bool


class Problem(NamedTuple):
    """A finding of `status` that is no note."""

    type: str
    name: str
    kind: str
    text: str = ""
    advice: str = ""

    @property
    def key(self) -> tuple[str, str, str]:
        return self.type, self.name, self.kind

    def __str__(self) -> str:
        return f"{self.type} {self.name} {self.text} ({self.kind})"


class Reading(NamedTuple):
    """One run of `status`."""

    span: Span
    problems: Sequence[Problem]


class Exit(NamedTuple):
    """How a client ended."""

    code: int | None  # None: it did not end in time
    output: str = ""


class Advised(NamedTuple):
    """A command from the advice of `status`, and what came of it."""

    problem: Problem
    command: str
    exit: Exit
    remains: bool  # the problem


@dataclass(frozen=True)
class View:
    """The swarm at one moment, by the managers and from outside."""

    unready: Sequence[str]  # nodes, managers and services
    releases: Sequence[Release]  # the newest first
    services: Sequence[str]
    containers: Sequence[Container]
    silent: Sequence[str]  # "STACK at HOST" for each one that gave a client no response
    copied: frozenset[int]  # the writes that a complete copy has on another node than the writer's
    clones: Sequence[str] = ()  # the services of previews and rehearsals, and the rehearsals that run


class Process(NamedTuple):
    name: str  # "swarmd of m1"
    pid: int


@dataclass(frozen=True)
class Usage:
    """What the lab uses after a round has converged."""

    memory: Mapping[Process, float]  # MiB
    descriptors: Mapping[Process, int]
    disks: Mapping[str, float]  # MiB by host, without images, volumes and logs
    images: Mapping[str, float]  # MiB by host
    builds: int  # so far


@dataclass
class Report:
    """What happened in a round."""

    summary: list[str] = field(default_factory=list)  # the parts of its line
    steps: list[str] = field(default_factory=list)
    trials: list[Trial] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)  # of the checks that have no row in the table

    def step(self, text: str) -> None:
        self.steps.append(f"{time.strftime('%H:%M:%S')} {text}")

    def failures(self) -> list[str]:
        broken = [f"rule {each.promise.rule}: {each.violation}" for each in self.trials if each.violation]
        return [*broken, *self.violations]

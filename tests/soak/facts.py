"""What the soak records, as plain values."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple


class Release(NamedTuple):
    stack: str
    number: int
    outcome: str  # as in `stack history`
    is_deployment: bool = True  # and no rollback or adoption
    error: str = ""

    def __str__(self) -> str:
        return f"release {self.number} of {self.stack}"


class Container(NamedTuple):
    role: str  # web, worker, migrate, writer
    version: str
    node: str


class Ack(NamedTuple):
    """A write that the writer has acknowledged. Later writes have higher numbers."""

    number: int
    node: str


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


class Exit(NamedTuple):
    """How a client ended."""

    code: int | None  # None: it did not end in time
    output: str = ""


@dataclass(frozen=True)
class View:
    """The swarm at one moment, by the managers and from outside."""

    unready: Sequence[str]  # nodes that are not ready, and managers that are not reachable
    releases: Sequence[Release]  # the newest first
    services: Sequence[str]
    containers: Sequence[Container]
    silent: Sequence[str]  # "STACK at HOST" for each one that gave a client no response
    copied: frozenset[int]  # the writes that a complete copy has on another node than the writer's


class Process(NamedTuple):
    name: str  # "swarmd of m1"
    pid: int


@dataclass(frozen=True)
class Usage:
    """What the lab uses after a round has converged."""

    memory: Mapping[Process, float]  # MiB
    descriptors: Mapping[Process, int]
    disks: Mapping[str, float]  # MiB by host, without images and logs
    images: Mapping[str, float]  # MiB by host
    builds: int  # so far

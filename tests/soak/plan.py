"""What each round does. The seed fixes these choices, but not the timing of the processes."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum

SHOP, LEDGER = "shop", "ledger"  # the stacks
MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2")
HOSTS = (*MANAGERS, *WORKERS)
BUILDER = "m1"  # clients build on the first host that responds
STEADY = "m3"  # only a blackout kills its daemons, so that they live long enough to show a leak
LEADER, PRIMARY = "leader", "primary"  # targets that become hosts when the round begins
FIRST_BLACKOUT, BLACKOUT_PERIOD = 5, 30  # rounds
HOLDS = (2, 2, 6, 12, 12, 22, 45)  # seconds; a node is down after 9, a lease ends after 20, a failover begins after 39


class Change(StrEnum):
    GOOD = "good"
    CRASH = "crash"
    FAILED_MIGRATION = "failed-migration"
    DURING_MIGRATION = "during-migration"  # a good release, while the migration of another one runs
    RENAME = "rename"
    CRASHING_RENAME = "crashing-rename"
    MOVE = "move"  # of the writer with its volume; it makes no release

    @property
    def is_bad(self) -> bool:
        return self in (Change.CRASH, Change.FAILED_MIGRATION, Change.CRASHING_RENAME)


class Kind(StrEnum):
    KILL_MANAGER = "kill-manager"
    HANG_MANAGER = "hang-manager"
    KILL_AGENT = "kill-agent"
    HANG_AGENT = "hang-agent"
    CUT = "cut"
    OFF = "off"  # the disk keeps all writes
    POWER_CUT = "power-cut"

    @property
    def hits_node(self) -> bool:
        """Whether the swarm may lose the node, and not only its manager."""
        return self not in (Kind.KILL_MANAGER, Kind.HANG_MANAGER)


CHANGES = {
    SHOP: {Change.GOOD: 4, Change.CRASH: 2, Change.FAILED_MIGRATION: 1, Change.DURING_MIGRATION: 2},
    LEDGER: {Change.GOOD: 2, Change.CRASH: 1, Change.RENAME: 3, Change.CRASHING_RENAME: 1, Change.MOVE: 2},
}
SPARING = {  # what the steady host gets instead
    Kind.KILL_MANAGER: Kind.HANG_MANAGER,
    Kind.KILL_AGENT: Kind.HANG_AGENT,
    Kind.OFF: Kind.CUT,
    Kind.POWER_CUT: Kind.CUT,
}


@dataclass(frozen=True)
class Operation:
    stack: str
    change: Change

    def __str__(self) -> str:
        return f"{self.stack} {self.change}"


@dataclass(frozen=True)
class Fault:
    kind: Kind
    target: str

    def __str__(self) -> str:
        return f"{self.kind} {self.target}"


@dataclass(frozen=True)
class Round:
    number: int
    operations: tuple[Operation, ...]  # they run at the same time
    faults: tuple[Fault, ...]
    after_submission: bool  # `delay` counts from the first release, and not from the start of the clients
    delay: float  # seconds until the faults
    hold: int  # seconds until they are healed
    destination: int  # of a move: an index into the other hosts

    @property
    def is_blackout(self) -> bool:
        return len(self.faults) == len(HOSTS)


def rounds(seed: int) -> Iterator[Round]:
    chance = random.Random(seed)
    for number in itertools.count(1):
        stacks = chance.choice([[SHOP], [LEDGER], [SHOP, LEDGER], [LEDGER, SHOP]])
        operations = tuple(
            Operation(stack, *chance.choices(list(CHANGES[stack]), list(CHANGES[stack].values()))) for stack in stacks
        )
        faults = tuple(_fault(chance) for _ in range(chance.choice([1, 1, 2])))
        hold = chance.choice(HOLDS)
        if number % BLACKOUT_PERIOD == FIRST_BLACKOUT:
            faults, hold = tuple(Fault(Kind.POWER_CUT, host) for host in HOSTS), min(HOLDS)
        delay = 1.5 * chance.random() ** 2  # mostly short: images travel in a release's first moments
        yield Round(number, operations, faults, chance.random() < 0.85, delay, hold, chance.randrange(len(HOSTS) - 1))


def _fault(chance: random.Random) -> Fault:
    kind = chance.choice(list(Kind))
    others = (PRIMARY, PRIMARY, PRIMARY, *HOSTS) if kind.hits_node else MANAGERS
    return Fault(kind, chance.choice([LEADER, LEADER, BUILDER, *others]))


def aimed(round_: Round, leader: str, primary: str) -> tuple[Fault, ...]:
    """The round's faults with hosts as their targets, and at most one for each host."""
    kinds = {{LEADER: leader, PRIMARY: primary}.get(fault.target, fault.target): fault.kind for fault in round_.faults}
    if STEADY in kinds and not round_.is_blackout:
        kinds[STEADY] = SPARING.get(kinds[STEADY], kinds[STEADY])
    return tuple(Fault(kind, host) for host, kind in kinds.items())

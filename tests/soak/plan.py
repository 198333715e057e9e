"""What each round does. The seed fixes these choices, but not the timing of the processes."""

import math
import random
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from orchestrator.lab import layout

SHOP = "shop"  # the production example
SMALL_STACKS = BLOG, LEDGER, ALBUM = "blog", "ledger", "album"
MONITORING = "swarm-monitoring"
MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2")
HOSTS = (*MANAGERS, *WORKERS)
BUILDER = "m1"  # clients build on the first host that responds
STEADY = "m3"  # only a blackout kills its daemons, so that they live long enough to show a leak
# Targets that become hosts when the round begins. PRIMARY has the ledger, and HOLDER the floating address.
# ALBUM is a target too.
LEADER, PRIMARY, HOLDER, WEB, DATABASE = "leader", "primary", "holder", "web", "database"
FIRST_BLACKOUT, BLACKOUT_PERIOD = 5, 30  # rounds
LASTING = 45  # a single fault with this hold continues until the sites are back
HOLDS = (2, 6, 12, 22, LASTING, LASTING)  # seconds; a node is down after 3, a lease ends after 20, a failover at 33
SHORTEST_GAP, LONGEST_GAP = 0.5, 60.0  # seconds


class Action(StrEnum):
    """What people do to the shop and its hosts."""

    NONE = "none"
    PUSH = "push"
    PUSH_TWICE = "push-twice"
    REVERT = "revert"  # during the rehearsal
    ROLLBACK = "rollback"
    LOAD = "load"  # a push, with more visitors
    DROP_COLUMN = "drop-column"  # a rehearsal must stop these three
    LOSE_PAGE = "lose-page"
    RENAME_VOLUME = "rename-volume"
    PREVIEW = "preview"
    PROVE = "prove"  # the backups
    PASSWORD = "password"
    UPGRADE = "upgrade"  # of the database
    RESTORE = "restore"
    REBOOT = "reboot"
    REPLACE = "replace"


RELEASING = {Action.PUSH, Action.PUSH_TWICE, Action.REVERT, Action.ROLLBACK, Action.LOAD}
CLONING = {Action.DROP_COLUMN, Action.LOSE_PAGE, Action.RENAME_VOLUME, Action.PREVIEW, Action.PROVE}
OF_HOSTS = {Action.REBOOT, Action.REPLACE}
INTERRUPTING = {Action.PASSWORD, Action.UPGRADE, Action.RESTORE, *OF_HOSTS}
WITHOUT_FAULTS = {Action.PASSWORD, Action.RESTORE, Action.PROVE, *OF_HOSTS}


class Change(StrEnum):
    """What people do to the small stacks."""

    GOOD = "good"
    CRASH = "crash"
    FAILED_MIGRATION = "failed-migration"
    DURING_MIGRATION = "during-migration"  # a good release, while the migration of another one runs
    RENAME = "rename"
    CRASHING_RENAME = "crashing-rename"
    MOVE = "move"  # of the writer with its volumes
    BAD_SETTING = "bad-setting"  # the release writes it to the volume, and the old version fails on it too
    RESTORE = "restore"  # of the whole stack

    @property
    def is_bad(self) -> bool:
        return self in (Change.CRASH, Change.FAILED_MIGRATION, Change.CRASHING_RENAME, Change.BAD_SETTING)

    @property
    def makes_release(self) -> bool:
        return self not in (Change.MOVE, Change.RESTORE)


class Kind(StrEnum):
    NONE = "none"
    KILL_MANAGER = "kill-manager"
    HANG_MANAGER = "hang-manager"
    KILL_AGENT = "kill-agent"
    HANG_AGENT = "hang-agent"
    CUT = "cut"
    OFF = "off"  # the disk keeps all writes
    POWER_CUT = "power-cut"
    LOST = "lost"  # for good; the administrator adds a new host, and follows `status`
    TUNNEL = "tunnel"  # this one and the following are those of `lab break`
    TUNNEL_TCP = "tunnel-tcp"
    INCOMING = "incoming"
    OUTGOING = "outgoing"
    HUNG_DISK = "hung-disk"
    FULL_DISK = "full-disk"
    READ_ONLY_DISK = "read-only-disk"
    LOW_MEMORY = "low-memory"
    GAP = "gap"

    @property
    def hits_node(self) -> bool:
        """Whether the swarm may lose the node, and not only its manager."""
        return self not in (Kind.KILL_MANAGER, Kind.HANG_MANAGER)


DEADLY = {Kind.CUT, Kind.OFF, Kind.POWER_CUT, Kind.LOST}
HALF_WORKING = {each for each in Kind if each in set(layout.Fault)} - {Kind.GAP}
CHANGES = {
    BLOG: {Change.GOOD: 4, Change.CRASH: 2, Change.FAILED_MIGRATION: 1, Change.DURING_MIGRATION: 2},
    LEDGER: {Change.GOOD: 2, Change.CRASH: 1, Change.RENAME: 3, Change.CRASHING_RENAME: 1, Change.MOVE: 2},
}
SPARING = {  # what the steady host gets instead
    Kind.KILL_MANAGER: Kind.HANG_MANAGER,
    Kind.KILL_AGENT: Kind.HANG_AGENT,
    Kind.OFF: Kind.CUT,
    Kind.POWER_CUT: Kind.CUT,
    Kind.LOST: Kind.CUT,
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


BLACKOUT = tuple(Fault(Kind.POWER_CUT, host) for host in HOSTS)


@dataclass(frozen=True)
class Round:
    number: int
    action: Action = Action.NONE
    operations: tuple[Operation, ...] = ()  # they run at the same time, and during the action
    faults: tuple[Fault, ...] = ()
    hold: float = LASTING  # seconds until they are healed
    after_submission: bool = True  # the delays count from the rehearsal or release, and not from the push or command
    head_start: float = 0.0  # seconds from the action to the operations
    delay: float = 0.0  # seconds from these to the faults
    destination: int = 0  # of a move, or the host of the action: an index into the other hosts

    @property
    def is_blackout(self) -> bool:
        return len(self.faults) == len(HOSTS)

    @property
    def is_lasting(self) -> bool:
        """Whether the swarm must bring the sites back by itself."""
        return self.hold == LASTING and len(self.faults) == 1 and self.faults[0].kind in DEADLY | HALF_WORKING


def mix(actions: Sequence[Action], kinds: Sequence[Kind], skipped: Sequence[str]) -> tuple[list[Action], list[Kind]]:
    """The chosen actions and faults, or else all, without the skipped ones. Raises ValueError."""
    if unknown := set(skipped) - {*Action, *Kind}:
        raise ValueError(f"{min(unknown)} is neither an action nor a fault; --help lists them")
    return (
        [each for each in actions or Action if each not in skipped] or [Action.NONE],
        [each for each in kinds or Kind if each not in skipped] or [Kind.NONE],
    )


def rounds(
    seed: int, actions: Sequence[Action] = tuple(Action), kinds: Sequence[Kind] = tuple(Kind)
) -> Iterator[Round]:
    chance = random.Random(seed)
    calm = [Kind.NONE] * (len(kinds) // 3) if Kind.NONE in kinds else []  # some rules apply only without faults
    next_kinds = _in_turn(chance, [*kinds, *calm])
    brief = [each for each in kinds if each not in {Kind.NONE, Kind.LOST, Kind.GAP, *HALF_WORKING}]
    for number, action in enumerate(_in_turn(chance, actions), start=1):
        stacks = [] if action in OF_HOSTS else chance.choice([[BLOG], [LEDGER], [BLOG, LEDGER], [LEDGER, BLOG]])
        operations = tuple(
            Operation(stack, *chance.choices(list(CHANGES[stack]), list(CHANGES[stack].values()))) for stack in stacks
        )
        if action in WITHOUT_FAULTS:
            faults, hold = (), 0
        elif number % BLACKOUT_PERIOD == FIRST_BLACKOUT and Kind.POWER_CUT in kinds:
            faults, hold = BLACKOUT, min(HOLDS)
        else:
            faults, hold = _faults(chance, next(next_kinds), brief)
        yield Round(
            number,
            action,
            operations,
            faults,
            hold,
            after_submission=chance.random() < 0.85,
            head_start=chance.uniform(0, 40),
            delay=1.5 * chance.random() ** 2,  # mostly short: images travel in a release's first moments
            destination=chance.randrange(len(HOSTS) - 1),
        )


def with_album(seed: int, planned: Iterable[Round]) -> Iterator[Round]:
    """Adds changes of the album, and aims a third of the faults at its host.

    After a bad setting, the swarm asks a person if it cannot know who has used the data. So that change meets no fault."""
    chance = random.Random(f"album {seed}")
    calm = _in_turn(chance, [Change.BAD_SETTING, Change.RESTORE, Change.MOVE])
    disturbed = _in_turn(chance, [Change.GOOD, Change.CRASH, Change.MOVE, None, None])
    for each in planned:
        change = None if each.action in OF_HOSTS else next(disturbed if each.faults else calm)
        faults = each.faults
        if faults and faults[0].kind.hits_node and not each.is_blackout and chance.random() < 1 / 3:
            faults = (Fault(faults[0].kind, ALBUM), *faults[1:])
        added = [Operation(ALBUM, change)] if change else []
        yield replace(each, operations=(*each.operations, *added), faults=faults)


def _in_turn[T](chance: random.Random, choices: Sequence[T]) -> Iterator[T]:
    """Each comes once before any comes again, because an hour has few rounds."""
    while True:
        yield from chance.sample(choices, len(choices))


def _faults(chance: random.Random, kind: Kind, brief: Sequence[Kind]) -> tuple[tuple[Fault, ...], float]:
    """The faults and their hold. Only the `brief` kinds come in pairs, or end early."""
    if kind == Kind.NONE:
        return (), 0
    if kind == Kind.GAP:  # short ones are more common
        seconds = math.exp(chance.uniform(math.log(SHORTEST_GAP), math.log(LONGEST_GAP)))
        return (_fault(chance, kind),), round(seconds, 1)
    if kind not in brief:
        return (_fault(chance, kind),), LASTING
    kinds = [kind, *chance.choices(brief, k=chance.choice([0, 0, 1]))]
    return tuple(_fault(chance, each) for each in kinds), chance.choice(HOLDS)


def _fault(chance: random.Random, kind: Kind) -> Fault:
    others = (*(PRIMARY, HOLDER, WEB, DATABASE) * 3, *HOSTS) if kind.hits_node else MANAGERS
    return Fault(kind, chance.choice([LEADER, LEADER, BUILDER, *others]))


def aimed(round_: Round, hosts: Mapping[str, str]) -> tuple[Fault, ...]:
    """The round's faults with hosts as their targets, and at most one for each host. `hosts` has the host of each target."""
    kinds = {hosts[fault.target]: fault.kind for fault in round_.faults}
    if STEADY in kinds and not round_.is_blackout:
        kinds[STEADY] = SPARING.get(kinds[STEADY], kinds[STEADY])
    return tuple(Fault(kind, host) for host, kind in kinds.items())

"""The settings of a Raft member.

`Timings` holds all timeouts of the protocol in seconds. The defaults were measured for a Python process on a host with
two busy cores (docs/internals/raft.md). `adaptive_timeouts` multiplies them if the managers are slower than that.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field, fields, replace
from pathlib import Path

from swarm.basics.clock import Clock, SystemClock
from swarm.basics.ids import IdSource, id_source
from swarm.identity.peers import TlsMaterial

from orchestrator.core.consensus import Member

MAX_COMMAND_BYTES = 32 << 20  # a larger entry would delay all entries behind it for too long


@dataclass(frozen=True)
class Timings:
    """The protocol's timeouts, in seconds."""

    heartbeat: float = 0.1  # each costs a member about 1 ms of CPU
    election_min: float = 0.35
    election_max: float = 0.60
    # If the leader's connection breaks, its process has probably died. Followers then ask for votes after a random
    # delay.
    lost_leader_min: float = 0.02
    lost_leader_max: float = 0.12
    # A leader without responses from a majority for this long steps down. An election takes less, but the others' event loops
    # may be busy. Meanwhile the leader can neither commit nor answer reads.
    quorum: float = 0.8
    # How long a former leader waits to learn what became of the proposals in its log.
    outcome_timeout: float = 1.0
    # If nothing was written for this long, heartbeats are this far apart (see `quiet`).
    quiet: float = 1.0
    # They are this many times as far apart. More than 1 needs an owner that calls `check_leader` if its peers fall silent.
    quiet_periods: int = 1

    def __post_init__(self) -> None:
        if not self.heartbeat * 3 < self.election_min < self.election_max:
            raise ValueError("the election timeout must be a range whose minimum is longer than three heartbeats")

    def scaled_by(self, factor: float) -> Timings:
        """A copy with all timeouts multiplied by `factor`, except `quiet`.

        An idle leader sends a heartbeat every `quiet * quiet_periods` seconds. Unless the factor is 1, the copy has
        `quiet_periods=1`, so that slow managers measure their response times more often.
        """
        scaled = {each.name: getattr(self, each.name) * factor for each in fields(self)}
        return replace(Timings(**scaled), quiet=self.quiet, quiet_periods=self.quiet_periods if factor == 1 else 1)


@dataclass(frozen=True)
class CompactionPolicy:
    """When a snapshot is taken, and how many entries the log keeps for members that are behind.

    The log always keeps a few entries (`keep_*`) for members that may come back, and more (`catch_up_*`) for connected
    members. Otherwise a member that installs a large snapshot might need the next one right after it, and never catch
    up.
    """

    entries: int = 40_000
    bytes: int = 16 << 20
    quiet_bytes: int = 1 << 20  # enough once the log hardly grows; a restart would have to apply them again
    keep_entries: int = 4_000
    keep_bytes: int = 4 << 20
    catch_up_entries: int = 160_000  # limits for the whole log
    catch_up_bytes: int = 64 << 20
    # The swarm's settings, which change while a member runs. They replace `entries` and `keep_entries` unless they are 0.
    chosen_entries: Callable[[], int] = lambda: 0
    chosen_keep_entries: Callable[[], int] = lambda: 0

    def is_due(self, entries: int, bytes_: int) -> bool:
        """Whether a snapshot is due, after the log has grown by `entries` entries and `bytes_` bytes since the last one.

        A snapshot writes the whole state, so a few large entries trigger one only when they reach `catch_up_bytes`.
        """
        return (
            entries >= (self.chosen_entries() or self.entries)
            or (bytes_ >= self.bytes and entries >= self.entries // 20)
            or bytes_ >= self.catch_up_bytes
        )


@dataclass(frozen=True)
class RaftConfig:
    """The settings of one member.

    `initial_members` is used only if the state directory is empty: (self,) bootstraps a cluster, and () waits until a
    cluster adds this member (see `admission.join_cluster`). Otherwise the stored configuration applies.
    """

    state_directory: Path
    member: Member
    tls: Callable[[], TlsMaterial]
    initial_members: tuple[Member, ...] = ()
    data_key: Path | bytes | None = None  # encrypts stored data; a missing key file is created
    timings: Timings = field(default_factory=Timings)
    compaction: CompactionPolicy = field(default_factory=CompactionPolicy)
    clock: Clock = field(default_factory=SystemClock)
    rng: random.Random = field(default_factory=random.Random)
    ids: IdSource = field(default_factory=id_source)  # for a new log
    feature_level: int = 1  # the highest level that this member's binary supports
    required_level: Callable[[], int] = lambda: 1  # the level that a new member must support
    why_unwanted: Callable[[str], str] = lambda _: ""  # why the node with this id may not be a member; empty if it may
    spare_bytes: int = 32 << 20  # allocated ahead, so the log can grow on a full disk: about 100,000 small entries
    queue_size: int = 20_000  # proposals waiting for the tick thread

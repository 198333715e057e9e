"""Remembers how the last rounds of replication of a volume went, and decides when the next is due.

A *round* brings the volume's copies on other nodes up to date.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of
from swarm.specs.storage.volumes import DEFAULT_COPY_INTERVAL
from swarm.v1 import types_pb2 as types

from agent.volumes.copies import copy_target_ids

if TYPE_CHECKING:  # most hosts send no copies
    from agent.volumes.blocks.patches import PatchBaseline

RETRY_DELAY = 10.0  # seconds after a failed round
# After a failed round, the next one waits this many times as long as the containers were frozen.
FREEZE_BACKOFF_FACTOR = 30
# A round that takes longer is followed by a rest of the same length, so that the containers have the disks half of the time.
EXPENSIVE_ROUND, MAX_REST = 10.0, 300.0  # seconds
JUDGED_ROUNDS = 4  # the interval cannot be met if so many in a row were too slow; the first three write whole files
SHORT_RETRY_DELAY = 1.0  # seconds after a round that another node refused because it did not know the volume yet
NEVER = float("inf")


def is_in_last_step_of_leaving(volume: types.Volume) -> bool:
    """Whether the volume is in the last step of a move or failover to another node.

    In this step its tasks stop, and then one more round copies their last writes."""
    return volume.home.HasField("leaving_since")


@dataclass
class ReplicationState:
    """The replication state of one volume. Times are monotonic."""

    began: float = -NEVER  # when the last round began
    wanted_at: float = -NEVER  # `catch_up` waits for a round that begins after this time
    stopped_at: float = -NEVER  # the same for a shutdown, which cannot wait for a backoff
    covered: float = -NEVER  # when the last finished round began
    reached: frozenset[str] = frozenset()  # the nodes that it reached
    holds_back_since: float = NEVER  # since when its rounds are too slow for its set, or fail
    problem: str = ""
    too_early: bool = False  # a node refused a round for the first time, because it did not know its copy yet
    froze: float = 0.0  # seconds
    cycles: Sequence[float] = ()  # seconds of the last rounds, each with its rest; 0 for a cheap one
    baselines: dict[int, PatchBaseline] = field(default_factory=dict)  # that of the current generation
    moved: int = 0  # bytes that this round has sent to the next primary node
    sent_ahead_to: str = ""  # see `HeldVolume`
    size: int = 0  # bytes of a volume that moves
    # `leaving_since` of the last round, after which nothing uses the volume.
    settled: Timestamp = field(default_factory=Timestamp)

    def next_round_at(self, volume: types.Volume) -> float:
        """The monotonic time at which the volume's next round of replication is due. NEVER if it needs none, -NEVER if
        it is due now."""
        targets = frozenset(copy_target_ids(volume))
        is_settled = is_in_last_step_of_leaving(volume) and volume.home.leaving_since == self.settled
        if not targets or is_settled or volume.home.conflict:
            return NEVER
        if self.began < self.stopped_at:
            return -NEVER
        if self.too_early or self.problem:
            return self.backoff_ends_at(volume)
        if is_in_last_step_of_leaving(volume) or not targets <= self.reached or self.began < self.wanted_at:
            return -NEVER
        return self.began + max([seconds_of(volume.spec.copies.every) or DEFAULT_COPY_INTERVAL, *self.cycles[-1:]])

    def backoff_ends_at(self, volume: types.Volume) -> float:
        """The monotonic time at which the backoff after a failed round ends. -NEVER if there is no backoff.

        No round begins earlier, even if another volume that is copied together with this one is due."""
        if self.began < self.stopped_at or not (self.too_early or self.problem):
            return -NEVER
        if self.too_early:
            return self.began + SHORT_RETRY_DELAY
        backoffs = () if volume.home.next_node_id else (FREEZE_BACKOFF_FACTOR * self.froze, *self.cycles[-1:])
        return self.began + max([RETRY_DELAY, *backoffs])

    def record_round_duration(self, seconds: float) -> None:
        """Records how long a round took. After a slow round, the next one waits as long again, but at most MAX_REST."""
        cycle = seconds + min(seconds, MAX_REST) if seconds > EXPENSIVE_ROUND else 0.0
        self.cycles = [*self.cycles, cycle][-JUDGED_ROUNDS:]

    def shortest_interval(self) -> float:
        """The shortest interval between rounds, in seconds, that a slow volume can keep, judged by its last JUDGED_ROUNDS
        rounds.

        Returns 0 unless the volume has had that many rounds, and each of them took longer than EXPENSIVE_ROUND."""
        return min(self.cycles) if len(self.cycles) == JUDGED_ROUNDS else 0.0

"""The interface between the replicated log (`orchestrator.core.raft`) and the replicated state (`orchestrator.core.store`).

Both sides exchange bytes only. The log knows nothing of services and tasks, the store nothing of terms and elections.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Protocol


class StateMachine(Protocol):
    """The replicated state. The log applies committed entries to it, in order and each once.

    Methods run on the Raft thread. They must be quick and deterministic: no I/O, no clock, no randomness.
    """

    def apply(self, index: int, command: bytes) -> bytes:
        """Applies one entry and returns its result, which must be the same on every member."""
        ...

    def capture(self) -> Callable[[], Iterable[bytes]]:
        """Takes a copy-on-write snapshot of the state, without waiting until it is serialised.

        The returned function yields the snapshot's bytes in chunks of at most 1 MiB. It may run on another thread while
        further entries are applied.
        """
        ...

    def restore(self, index: int, chunks: Iterable[bytes]) -> None:
        """Replaces the whole state by a snapshot taken at `index`. Raises InternalError if the snapshot is damaged."""
        ...


@dataclass(frozen=True)
class Member:
    """A manager that takes part in Raft: its node and the id of its log. Its address (HOST:PORT) may change."""

    node_id: str
    address: str
    log_id: str = ""  # empty: not known


@dataclass(frozen=True)
class Committed:
    """The index at which an entry was committed, and the result of applying it."""

    index: int
    result: bytes


@dataclass(frozen=True)
class Leadership:
    """Who leads in which term, as far as this member knows.

    `ready` is True if this member leads and has applied all entries of earlier terms. Only then may it act as leader.
    """

    term: int
    leader_id: str  # empty: no leader is known
    is_leader: bool
    ready: bool
    removed: bool = False  # no leader is known, and another member says that this one was removed from the log


@dataclass(frozen=True)
class MemberStatus:
    member: Member
    reachable: bool
    leader: bool
    match_index: int
    learner: bool = False


@dataclass(frozen=True)
class ConsensusStatus:
    role: str  # leader, follower, candidate
    term: int
    leader_id: str
    commit_index: int
    applied_index: int
    members: tuple[MemberStatus, ...]
    moved_to: str = ""  # this member's address, until the log has committed it


class Consensus(Protocol):
    """A member of the replicated log, as the manager's asyncio code sees it.

    Call all methods on the event loop that `start` ran on. Callbacks run there too.
    """

    async def start(self) -> None:
        """Loads the log and the snapshot from the disk, restores the state machine, and starts to take part in Raft."""
        ...

    async def stop(self, *, transfer: bool = True) -> None:
        """Stops this member. If `transfer` is set, a leader first tries to hand leadership over."""
        ...

    async def propose(self, command: bytes, *, timeout: float) -> Committed:
        """Commits `command` on this leader.

        Raises Unavailable if this member does not lead, and ResourceExhausted if the disk or the queue is full. Nothing
        was written then. Raises OutcomeUnknown if the deadline passes or leadership is lost first.
        """
        ...

    async def read_barrier(self, *, timeout: float) -> int:
        """Makes the next read of the store linearizable, and returns the applied index.

        Confirms leadership with a majority, and waits until all entries committed before the call are applied here.
        Raises Unavailable if this member does not lead, or if no majority confirms its leadership within `timeout` seconds.
        """
        ...

    def leadership(self) -> Leadership: ...

    def check_leader(self) -> None:
        """Checks at once whether the leader is still alive. If it is not, the members elect another.

        An idle swarm pauses its Raft heartbeats, and would otherwise notice a dead leader later than a busy swarm. Call this
        before waiting for the leader, and whenever another manager stops responding.
        """
        ...

    def is_current(self) -> bool:
        """Whether this member knows a leader and keeps up with it. If not, its state may be days old."""
        ...

    def on_leadership(self, callback: Callable[[Leadership], None]) -> None:
        """Calls `callback` at each change of `leadership()`."""
        ...

    def election_timeout(self) -> float:
        """Seconds until members elect a new leader if the old one is silent. Longer if the members are slow."""
        ...

    def status(self) -> ConsensusStatus: ...

    async def add_member(self, member: Member, *, timeout: float) -> None:
        """Adds a member, or changes its address. Works on the leader only. Returns when the member is a voter.

        Raises Unavailable if this member does not lead. Raises FailedPrecondition if another membership change is under way,
        or if the quorum would be lost.
        """
        ...

    async def remove_member(self, node_id: str, *, timeout: float) -> None:
        """Removes a member, which may be the leader itself. Works on the leader only. Raises as `add_member` does."""
        ...

    async def transfer_leadership(self, node_id: str | None, *, timeout: float) -> None:
        """Hands leadership to the given member, or to any member that has caught up if `node_id` is None."""
        ...

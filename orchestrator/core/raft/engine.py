"""Readable names for the state of `pysyncobj`, and a check that the audited version is installed.

The library provides the tick loop, the roles, the command queue and commit counting. Its state lives in name-mangled
attributes. This module gives them names (`term`, `role`, `election_deadline`…), so that the classes built on it read
like the protocol. `check_library_checksums` refuses every version of the library except the one that our fixes are for.

The library reads the time from one global function. `use_library_clock` gives each member its own clock, so a simulation
can run several members in one process.

The *tick thread* is the thread that runs the Raft protocol.
"""

import enum
import hashlib
import logging
import math
import random
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from pysyncobj import SyncObj, SyncObjConf
from pysyncobj import syncobj as library
from pysyncobj.node import Node
from swarm.basics.errors import InternalError

from orchestrator.core.raft.adaptive_timeouts import AdaptiveTimings
from orchestrator.core.raft.config import Timings
from orchestrator.core.raft.journal import Journal, patch_library_journal_factory
from orchestrator.core.raft.replay import Entry

# SHA-256 of the library's files (0.3.17) that we replace or rely on.
AUDITED = {
    "syncobj.py": "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4",
    "transport.py": "0c9d89f9c4781ec9772df8011d7975a1a4a1a5f541357e12eae85a813e92b50b",
    "node.py": "e4a3f027cd8291f558334bb9c977e952f6b6989e7e1fa1588d3005ef0b990e2c",
    "fast_queue.py": "8477fe5fdf36d9766df933310d3d66ee953d1afc195b1e6482b3a1498fc517bd",
    "journal.py": "9cf1eaf6acc704581a4cf7d3de330a404403913107adc91c929778b7e3f35edf",
    "config.py": "fbbc7ff9f18e4d15a7fd563376e42f5bd192956879d4b810b056d5248b955698",
}

log = logging.getLogger(__name__)

_current = threading.local()


class RaftRole(enum.IntEnum):
    """The role of a member in Raft. The values are those that `pysyncobj` uses."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2


_ROLES = tuple(RaftRole)  # faster than `RaftRole(number)`; the role is read often


class MemberNode(Node):  # type: ignore[misc]
    """A member as the library knows it. Members are equal if their ids are; the address may change."""

    def __init__(self, node_id: str, address: str = "", log_id: str = "") -> None:
        super().__init__(node_id)
        self.address = address
        self.log_id = log_id  # links accept only this log; see `membership`
        # A stable hash gives sets of members the same order in every process, so that a simulation's seed replays.
        self._hash = zlib.crc32(node_id.encode())

    def __hash__(self) -> int:
        return self._hash

    def __eq__(self, other: object) -> bool:
        return isinstance(other, MemberNode) and self.id == other.id


def check_library_checksums(directory: Path | None = None) -> None:
    """Raises InternalError unless the installed files of `pysyncobj` have the checksums of the version that we reviewed."""
    directory = directory or Path(library.__file__).parent
    for name, digest in AUDITED.items():
        if hashlib.sha256((directory / name).read_bytes()).hexdigest() != digest:
            raise InternalError(
                f"pysyncobj's {name} differs from that of version 0.3.17, on which swarmctl depends; "
                "install pysyncobj==0.3.17 unmodified"
            )


def _now() -> float:
    clock: Callable[[], float] = getattr(_current, "clock", time.monotonic)
    return clock()


@contextmanager
def use_library_clock(clock: Callable[[], float]) -> Iterator[None]:
    """Makes the library read the time from `clock` on this thread."""
    before = getattr(_current, "clock", time.monotonic)
    _current.clock = clock
    try:
        yield
    finally:
        _current.clock = before


def verify_and_patch_library() -> None:
    """Checks the version of `pysyncobj`, and makes it use our storage (`Journal`) and our clock. May be called repeatedly."""
    check_library_checksums()
    patch_library_journal_factory(library)
    library.monotonicTime = _now


class Engine(SyncObj):  # type: ignore[misc]
    """The library's Raft member (`SyncObj`), with readable names for its state. Everything runs on the tick thread."""

    journal: Journal

    def __init__(  # noqa: PLR0917 – handed through by the classes above
        self,
        own: MemberNode,
        journal: Journal,
        transport: Any,
        timings: Timings,
        clock: Callable[[], float],
        rng: random.Random,
        queue_size: int,
    ) -> None:
        verify_and_patch_library()
        self.journal = journal
        self.adaptive = AdaptiveTimings(timings)
        self.clock = clock
        self.rng = rng
        conf = SyncObjConf(
            autoTick=False,
            journalFile=journal,
            useFork=False,  # defect O: forking aborts in a process that uses gRPC
            dynamicMembershipChange=False,  # we change members ourselves, see membership.py
            commandsQueueSize=queue_size,
            appendEntriesUseBatch=True,  # Core._end_of_tick sends new entries at once anyway
            appendEntriesPeriod=timings.heartbeat,
            raftMinTimeout=timings.election_min,
            raftMaxTimeout=timings.election_max,
            leaderFallbackTimeout=math.inf,  # `Elections` decides when a leader steps down
            connectionTimeout=timings.election_max * 10,
            onStateChanged=self._role_changed,
        )
        with use_library_clock(clock):
            super().__init__(own, [], conf, nodeClass=MemberNode, transport=transport)

    def _role_changed(self, old: int, new: int) -> None:
        raise NotImplementedError

    @property
    def timings(self) -> Timings:
        """The protocol's timeouts that are in use now. They grow if the managers respond slowly."""
        return self.adaptive.timings

    def adjust_timings(self) -> None:
        """Adapts the protocol's timeouts to the recent response times of the other managers."""
        others = [node.id for node in self.voter_nodes & self.connected]
        if self.adaptive.rescale_if_delay_changed(others, (len(self.voter_nodes) + 1) // 2):
            log.info(
                "managers respond within %.2f s, so the election timeout is now %.1f s",
                self.adaptive.delay,
                self.timings.election_max,
            )

    # ---- names for the library's state. Its constructor evaluates every property, so each must work that early.

    @property
    def term(self) -> int:
        return int(self._SyncObj__raftCurrentTerm)

    def set_term(self, term: int, voted_for: str | None) -> None:
        self._SyncObj__setCurrentTerm(term, voted_for)

    @property
    def voted_for(self) -> str | None:
        return self._SyncObj__votedForNodeId  # type: ignore[no-any-return]

    @property
    def role(self) -> RaftRole:
        return _ROLES[self._SyncObj__raftState]

    def set_role(self, role: RaftRole) -> None:
        self._SyncObj__setState(int(role))

    @property
    def leader_node(self) -> MemberNode | None:
        return self._SyncObj__raftLeader

    @leader_node.setter
    def leader_node(self, node: MemberNode | None) -> None:
        self._SyncObj__raftLeader = node

    @property
    def own_id(self) -> str:
        return str(self.selfNode.id)

    @property
    def election_deadline(self) -> float:
        return float(self._SyncObj__raftElectionDeadline)

    @election_deadline.setter
    def election_deadline(self, when: float) -> None:
        self._SyncObj__raftElectionDeadline = when

    @property
    def commit_index(self) -> int:
        return int(self._SyncObj__raftCommitIndex)

    def set_commit_index(self, index: int) -> None:
        self._SyncObj__raftCommitIndex = index
        self.journal.setRaftCommitIndex(index)

    def applied_index(self) -> int:
        return int(self._SyncObj__raftLastApplied)

    def set_applied_index(self, index: int) -> None:
        self._SyncObj__raftLastApplied = index

    def no_op_entry_index(self) -> int | None:
        """The index of the no-op entry that this leader began its term with."""
        return self._SyncObj__noopIDx  # type: ignore[no-any-return]

    @property
    def voter_nodes(self) -> set[MemberNode]:
        """The members that have a vote, except this one."""
        return self._SyncObj__otherNodes  # type: ignore[no-any-return]

    @property
    def learner_nodes(self) -> set[MemberNode]:
        """The other members without a vote (the library calls them read-only)."""
        return self._SyncObj__readonlyNodes  # type: ignore[no-any-return]

    @property
    def connected(self) -> set[MemberNode]:
        return self._SyncObj__connectedNodes  # type: ignore[no-any-return]

    def peers(self) -> list[MemberNode]:
        """All other members, in a fixed order."""
        return sorted(self.voter_nodes | self.learner_nodes, key=lambda node: str(node.id))

    @property
    def next_index(self) -> dict[MemberNode, int]:
        """For each peer, the index of the next entry that the leader will send to it."""
        return self._SyncObj__raftNextIndex  # type: ignore[no-any-return]

    @property
    def match_index(self) -> dict[MemberNode, int]:
        """For each peer, the index up to which its log is known to equal the leader's."""
        return self._SyncObj__raftMatchIndex  # type: ignore[no-any-return]

    @property
    def last_response(self) -> dict[MemberNode, float]:
        """For each peer, the time at which it last responded to the leader."""
        return self._SyncObj__lastResponseTime  # type: ignore[no-any-return]

    def waiting_proposals(self) -> dict[int, list[tuple[int, Any]]]:
        """The writes whose callers wait for their commit, by log index, each with the term in which it was appended."""
        return self._SyncObj__commandsWaitingCommit  # type: ignore[no-any-return]

    def command_queue(self) -> Any:
        return self._SyncObj__commandsQueue

    def next_heartbeat_time(self) -> float:
        """The time at which the leader next sends to its followers."""
        return float(self._SyncObj__newAppendEntriesTime)

    def set_next_heartbeat_time(self, when: float) -> None:
        self._SyncObj__newAppendEntriesTime = when

    # ---- the log

    @property
    def base_index(self) -> int:
        """The index of the log's first entry. It was applied long ago, and only its index and term still matter."""
        return self.journal[0][1]

    @property
    def last_index(self) -> int:
        return self.journal[-1][1]

    @property
    def last_term(self) -> int:
        return self.journal[-1][2]

    def entry(self, index: int) -> Entry | None:
        """The entry at `index`, or None if the log does not hold it."""
        position = index - self.base_index
        return self.journal[position] if 0 <= position < len(self.journal) else None

    def entries(self, first: int, count: int, max_bytes: int) -> list[Entry]:
        """The entries from index `first` on, at most `count`. The list ends with the entry that reaches `max_bytes`."""
        position, total = first - self.base_index, 0
        found: list[Entry] = []
        for entry in self.journal[position : position + count]:
            found.append(entry)
            total += len(entry[0])
            if total >= max_bytes:
                break
        return found

    # ---- replaced in the library: uses our random numbers and current timings

    def _SyncObj__generateRaftTimeout(self) -> float:
        return self.rng.uniform(self.timings.election_min, self.timings.election_max)

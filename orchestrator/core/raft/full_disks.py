"""Decides what the leader does when managers' disks are full: transfer the leadership, or refuse writes. It does no I/O.

A write needs room on the disks of a majority of voters. If the leader's own disk is full, it hands leadership to a
voter that can write, provided that a majority without the old leader has room. Writes wait meanwhile, and their callers
then ask the new leader. If full disks and unreachable members leave no majority that can write, the leader refuses writes
at once and names those members. If it appended such a write to its log, the outcome would be unknown.
"""

from collections.abc import Sequence
from dataclasses import dataclass

RETRY = 5.0  # seconds until the next attempt after a failed handover


@dataclass(frozen=True)
class Voter:
    """A voting member as the leader sees it: whether it responds, and whether its disk is full. The leader is one too."""

    node_id: str
    address: str
    answers: bool
    full: bool  # its disk had no room for the last entries that it was given
    match_index: int = 0

    @property
    def can_write(self) -> bool:
        return self.answers and not self.full


def choose_new_leader(voters: Sequence[Voter], leader: str) -> str | None:
    """The voter that should replace `leader`, whose disk is full. None if no other leader could commit writes."""
    able = [voter for voter in voters if voter.can_write and voter.node_id != leader]
    if len(able) * 2 <= len(voters):
        return None
    return max(able, key=lambda voter: voter.match_index).node_id


def why_no_majority_can_write(voters: Sequence[Voter]) -> str:
    """The error message if full disks leave too few voters for a majority that can store a write. Otherwise empty."""
    full = [voter for voter in voters if voter.answers and voter.full]
    if not full or sum(voter.can_write for voter in voters) * 2 > len(voters):
        return ""
    away = [voter for voter in voters if not voter.answers]
    also = f", and {_describe_managers(away)} cannot be reached" if away else ""
    able = sum(voter.can_write for voter in voters)
    return (
        f"there is no room on the disk of {_describe_managers(full)}{also}: of {len(voters)} managers only {able} "
        f"could store a write and {len(voters) // 2 + 1} are needed; free some space on each full disk"
    )


def _describe_managers(voters: Sequence[Voter]) -> str:
    names = " and ".join(f"{voter.node_id} ({voter.address})" for voter in voters)
    return f"manager{'s' if len(voters) > 1 else ''} {names}"

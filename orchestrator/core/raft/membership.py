"""The rules for changing the members of the log.

They fix two defects of `pysyncobj` that docs/internals/raft.md lists: it allows two changes at once (K), and it has no
learners (N).

A configuration is a complete list of members, stored in the log like any entry. It is in force as soon as it is
appended. If its entry is truncated, the previous one is in force again. Each change must follow these rules:

* One change at a time. The next may begin only when the last one is committed, and the leader has committed an entry of
  its own term.
* A change adds, promotes, removes or re-addresses one member. So the old and the new majority overlap.
* A new member starts as a *learner*, without a vote, and becomes a voter when it has caught up. So a member that never
  starts cannot cost the quorum.
* A leader never removes itself: it hands leadership over first (`RaftNode.remove_member`).
* A member is a node *and its log*. A manager that lost its files has also lost its vote and the entries that it acknowledged.
  If it starts a new log, it is a new member, which can be added only after the old member is removed.

The functions are pure. `ConfigurationHistory` remembers which entry holds which configuration.

A *log id* is a random id that a manager gives to its log when it starts a new one.
"""

from collections.abc import Iterable

from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Member

TYPE = b"\x02"  # the library's command type for membership entries


def initial_configuration(members: Iterable[Member]) -> pb.RaftConfiguration:
    """The first configuration of a cluster: all members are voters."""
    return pb.RaftConfiguration(members=[pb.RaftMember(node_id=m.node_id, address=m.address) for m in members])


def encode(configuration: pb.RaftConfiguration) -> bytes:
    """The log command that puts `configuration` in force."""
    return TYPE + configuration.SerializeToString(deterministic=True)


def decode(command: bytes) -> pb.RaftConfiguration | None:
    """The configuration in a log command, or None for other commands."""
    return pb.RaftConfiguration.FromString(command[1:]) if command[:1] == TYPE else None


def voters(configuration: pb.RaftConfiguration) -> frozenset[str]:
    return frozenset(m.node_id for m in configuration.members if not m.learner)


def member(configuration: pb.RaftConfiguration, node_id: str) -> pb.RaftMember | None:
    return next((m for m in configuration.members if m.node_id == node_id), None)


def is_same_log(one: str, other: str) -> bool:
    """Whether two log ids can mean the same log. An empty id is unknown, and matches any log."""
    return not one or not other or one == other


def has_member(configuration: pb.RaftConfiguration, node_id: str, log_id: str) -> bool:
    """Whether the configuration lists this node, and with this log id."""
    present = member(configuration, node_id)
    return present is not None and is_same_log(present.log_id, log_id)


def is_listed_at_other_address(configuration: pb.RaftConfiguration, one: Member) -> bool:
    """Whether the configuration lists this member's node, but at another address."""
    present = member(configuration, one.node_id)
    return present is not None and present.address != one.address


def with_learner(configuration: pb.RaftConfiguration, new: Member) -> pb.RaftConfiguration:
    """A copy of the configuration with `new` as a learner. If `new` is a member already, only its address and log id change.

    Raises FailedPrecondition if the node is a member with another log.
    """
    changed = _copy_configuration(configuration)
    present = member(changed, new.node_id)
    if present is None:
        changed.members.add(node_id=new.node_id, address=new.address, learner=True, log_id=new.log_id)
    elif is_same_log(present.log_id, new.log_id):
        present.address, present.log_id = new.address, new.log_id
    else:
        raise FailedPrecondition(
            f"manager {new.node_id} has lost its Raft log, and its old membership is not removed yet; try again"
        )
    return changed


def _copy_configuration(configuration: pb.RaftConfiguration) -> pb.RaftConfiguration:
    copy = pb.RaftConfiguration()
    copy.CopyFrom(configuration)
    return copy


def with_learner_promoted(configuration: pb.RaftConfiguration, node_id: str) -> pb.RaftConfiguration:
    """A copy of the configuration in which `node_id` is a voter. Raises NotFound if that node is not a member."""
    changed = _copy_configuration(configuration)
    present = member(changed, node_id)
    if present is None:
        raise NotFound(f"node {node_id} is not one of the swarm's managers")
    present.learner = False
    return changed


def without_member(
    configuration: pb.RaftConfiguration, node_id: str, reachable: frozenset[str]
) -> pb.RaftConfiguration:
    """A copy of the configuration without the member `node_id`. Raises NotFound if that node is not a member.

    Raises FailedPrecondition if the node is a voter, and no majority of the remaining voters is in `reachable`.
    """
    gone = member(configuration, node_id)
    if gone is None:
        raise NotFound(f"node {node_id} is not one of the swarm's managers")
    changed = _copy_configuration(configuration)
    changed.members.remove(gone)
    if not gone.learner:
        rest = voters(changed)
        alive = len(rest & reachable)
        if not rest:
            raise FailedPrecondition(
                f"manager {node_id} is the last one and cannot be removed; promote another node first"
            )
        if alive <= len(rest) // 2:
            raise FailedPrecondition(
                f"without manager {node_id} there would be {len(rest)} managers, of which {alive} can be reached and "
                f"{len(rest) // 2 + 1} are needed for a quorum; bring the unreachable ones back first"
            )
    return changed


class ConfigurationHistory:
    """The lists of members in the log, oldest first, each with the index of its entry. The last one is in force."""

    def __init__(self, base_index: int, base: pb.RaftConfiguration) -> None:
        self._known: list[tuple[int, pb.RaftConfiguration]] = [(base_index, base)]

    @property
    def current(self) -> pb.RaftConfiguration:
        return self._known[-1][1]

    @property
    def current_index(self) -> int:
        """The index of the entry that holds the current configuration."""
        return self._known[-1][0]

    def in_force_at(self, index: int) -> pb.RaftConfiguration:
        """The configuration in force at entry `index`."""
        return next(
            (configuration for brought, configuration in reversed(self._known) if brought <= index), self._known[0][1]
        )

    def add(self, index: int, configuration: pb.RaftConfiguration) -> None:
        self._known.append((index, configuration))

    def truncate_from(self, index: int) -> None:
        """Forgets the configurations of truncated entries, from `index` on."""
        while len(self._known) > 1 and self._known[-1][0] >= index:
            self._known.pop()

    def compact_up_to(self, index: int) -> None:
        """Forgets the configurations that are older than the one in force at entry `index`, a snapshot's last entry."""
        while len(self._known) > 1 and self._known[1][0] <= index:
            self._known.pop(0)

"""Decides which session is the active one if a node id has several.

At each start, an agent gets a new *boot id* and increments its *boot counter* on disk. For two sessions of one node id:

* The higher boot counter belongs to the newer process, which wins.
* The same boot id means that the same process reconnected, perhaps to another manager. The newer session wins.
* Two boot ids with the same counter mean that two hosts run copies of one state directory.

In the last case the new session wins at first, because a backup may have been restored. If the replaced process connects
again, both hosts are running, and its session is refused as a clone. Pure.
"""

from dataclasses import dataclass, field

from swarm.v1 import dispatcher_pb2 as dispatcher


@dataclass(frozen=True)
class SessionClaim:
    """A session that claims to be its node's active one.

    `via` is the id of the follower to which the agent is connected, or empty if it is connected to the leader. `session_id`
    starts with the time at which the session began, so that a new leader can tell which of two sessions is newer.
    """

    node_id: str
    session_id: str
    boot_id: str
    boot_counter: int
    via: str
    resumed: bool = False  # the session began before this leader heard of it


@dataclass(frozen=True)
class ClaimVerdict:
    """The decision about a newly announced session. `accepted` says whether it becomes the node's active one.

    `loser` is the session that must end with `reason`, or None if no session must end.
    """

    accepted: bool
    loser: SessionClaim | None = None
    reason: dispatcher.SessionEndReason.ValueType = dispatcher.SESSION_END_REASON_UNSPECIFIED
    message: str = ""


@dataclass
class _NodeSessions:
    active: SessionClaim | None = None
    counter: int = -1
    boots: set[str] = field(default_factory=set)  # boot ids that lost the session to another one with the same counter


@dataclass
class SessionRegistry:
    _nodes: dict[str, _NodeSessions] = field(default_factory=dict)

    def active_session(self, node_id: str) -> SessionClaim | None:
        sessions = self._nodes.get(node_id)
        return sessions.active if sessions is not None else None

    def choose_active_session(self, claim: SessionClaim) -> ClaimVerdict:
        """Decides whether a session that began, or was announced again, becomes its node's active one."""
        sessions = self._nodes.setdefault(claim.node_id, _NodeSessions())
        active = sessions.active
        verdict = self._compare_with_active(sessions, active, claim)
        if verdict.accepted:
            if claim.boot_counter != sessions.counter:
                sessions.counter, sessions.boots = claim.boot_counter, set()
            elif active is not None and active.boot_id != claim.boot_id:
                sessions.boots.add(active.boot_id)
            sessions.active = claim
        return verdict

    @staticmethod
    def _compare_with_active(sessions: _NodeSessions, active: SessionClaim | None, claim: SessionClaim) -> ClaimVerdict:
        if active is None or active.session_id == claim.session_id:
            return ClaimVerdict(True)
        same_boot = claim.boot_id == active.boot_id
        if claim.boot_counter == active.boot_counter and not same_boot and claim.boot_id in sessions.boots:
            return ClaimVerdict(
                False,
                claim,
                dispatcher.SESSION_END_REASON_CLONED,
                f"two hosts use copies of the state directory of node {claim.node_id}; "
                "on one of them, stop swarmd, remove its state directory, and join the swarm again as a new node",
            )
        older_process = claim.boot_counter < active.boot_counter
        older_session = same_boot and claim.resumed and claim.session_id < active.session_id
        if older_process or older_session:
            return _verdict_ending_session(False, claim, same_boot)
        return _verdict_ending_session(True, active, same_boot)

    def record_session_end(self, node_id: str, session_id: str) -> bool:
        """Records that a session has ended. Returns whether it was the active one."""
        sessions = self._nodes.get(node_id)
        if sessions is None or sessions.active is None or sessions.active.session_id != session_id:
            return False
        sessions.active = None
        return True

    def deactivate_sessions_of_manager(self, manager_id: str) -> list[SessionClaim]:
        """Deactivates the sessions of a manager whose connection broke, and returns them."""
        ended = [each.active for each in self._nodes.values() if each.active and each.active.via == manager_id]
        for claim in ended:
            self._nodes[claim.node_id].active = None
        return ended

    def known_nodes(self) -> list[str]:
        """The ids of all nodes that have had a session with this leader, and were not forgotten since."""
        return list(self._nodes)

    def forget_node(self, node_id: str) -> None:
        self._nodes.pop(node_id, None)


def _verdict_ending_session(accepted: bool, loser: SessionClaim, same_boot: bool) -> ClaimVerdict:
    if same_boot:  # not a conflict: the agent changed managers, and may reconnect at once
        return ClaimVerdict(accepted, loser, message=f"node {loser.node_id} has opened a newer connection to a manager")
    return ClaimVerdict(
        accepted,
        loser,
        dispatcher.SESSION_END_REASON_SUPERSEDED,
        f"another daemon has connected as node {loser.node_id}; "
        "if this node's state directory was copied to another host, make that host leave the swarm and join again",
    )

"""Decides which session is the active one if a node id has several.

An agent increments its boot counter on disk at each start. This gives the rules for two sessions of one node id:

* The higher boot counter belongs to the newer process, which wins.
* The same boot id means that the same process reconnected, perhaps to another manager. The newer session wins.
* Two boot ids with the same counter mean that two hosts run copies of one state directory.

The last case may be a restored backup if it happens once. If the two hosts keep replacing each other, it is a clone, and
the later session is refused with that reason. Pure.
"""

from dataclasses import dataclass, field

from swarm.v1 import dispatcher_pb2 as dispatcher


@dataclass(frozen=True)
class SessionClaim:
    """A node's session, as the manager `via` announced it. An empty `via` means the leader itself.

    `session_id` starts with the time at which the session began, so that old sessions can be ordered.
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
class _History:
    holder: SessionClaim | None = None
    counter: int = -1
    boots: set[str] = field(default_factory=set)  # boot ids that lost the session to another one with the same counter


@dataclass
class SessionRegistry:
    _nodes: dict[str, _History] = field(default_factory=dict)

    def active_session(self, node_id: str) -> SessionClaim | None:
        history = self._nodes.get(node_id)
        return history.holder if history is not None else None

    def choose_active_session(self, claim: SessionClaim) -> ClaimVerdict:
        """Decides whether a session that began, or was announced again, becomes its node's active one."""
        history = self._nodes.setdefault(claim.node_id, _History())
        holder = history.holder
        verdict = self._decide(history, holder, claim)
        if verdict.accepted:
            if claim.boot_counter != history.counter:
                history.counter, history.boots = claim.boot_counter, set()
            elif holder is not None and holder.boot_id != claim.boot_id:
                history.boots.add(holder.boot_id)
            history.holder = claim
        return verdict

    @staticmethod
    def _decide(history: _History, holder: SessionClaim | None, claim: SessionClaim) -> ClaimVerdict:
        if holder is None or holder.session_id == claim.session_id:
            return ClaimVerdict(True)
        same_boot = claim.boot_id == holder.boot_id
        if claim.boot_counter == holder.boot_counter and not same_boot and claim.boot_id in history.boots:
            return ClaimVerdict(
                False,
                claim,
                dispatcher.SESSION_END_REASON_CLONED,
                f"two hosts run the state directory of node {claim.node_id}; "
                "remove the state directory of one of them and let that host join by itself",
            )
        older_process = claim.boot_counter < holder.boot_counter
        older_session = same_boot and claim.resumed and claim.session_id < holder.session_id
        if older_process or older_session:
            return _supersede_verdict(False, claim, same_boot)
        return _supersede_verdict(True, holder, same_boot)

    def record_session_end(self, node_id: str, session_id: str) -> bool:
        """Records that a session has ended. Returns whether it was the active one."""
        history = self._nodes.get(node_id)
        if history is None or history.holder is None or history.holder.session_id != session_id:
            return False
        history.holder = None
        return True

    def end_sessions_of_manager(self, manager_id: str) -> list[SessionClaim]:
        """Deactivates the sessions of a manager whose connection broke, and returns them."""
        ended = [h.holder for h in self._nodes.values() if h.holder is not None and h.holder.via == manager_id]
        for claim in ended:
            self._nodes[claim.node_id].holder = None
        return ended

    def known_nodes(self) -> list[str]:
        """All nodes that have an entry here."""
        return list(self._nodes)

    def forget_node(self, node_id: str) -> None:
        self._nodes.pop(node_id, None)


def _supersede_verdict(accepted: bool, loser: SessionClaim, same_boot: bool) -> ClaimVerdict:
    if same_boot:  # not a conflict: the agent changed managers, and may reconnect at once
        return ClaimVerdict(accepted, loser, message=f"the agent of node {loser.node_id} opened another session")
    return ClaimVerdict(
        accepted,
        loser,
        dispatcher.SESSION_END_REASON_SUPERSEDED,
        f"a newer session of node {loser.node_id} began: another daemon runs with this node's identity "
        "(where its state directory was copied to, let the host leave and join again)",
    )

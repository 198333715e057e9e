"""The network as the Raft protocol (`Core`) sees it. A *link* is the connection to one other member.

`transport` implements it with gRPC, the tests with a simulated network.

An implementation delivers messages in order in each direction, each at most once, and reports losses as `link_down`.
All events are handled on the *tick thread*, which runs the protocol; other threads only call `post`.
"""

import queue
from collections.abc import Callable
from typing import Any, Protocol

from pysyncobj.transport import Transport
from swarm.basics.errors import FailedPrecondition, PermissionDenied
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft import membership
from orchestrator.core.raft.engine import MemberNode
from orchestrator.core.raft.snapshots import SnapshotFile

_MAX_EVENTS_PER_WAIT = 256  # after these the tick continues: a flood of messages must not delay heartbeats


class Receiver(Protocol):
    """The methods of `Core` that the network calls. All of them run on the thread of the Raft protocol."""

    def message_received(self, node_id: str, message: pb.RaftMessage) -> None: ...

    def link_up(self, node_id: str) -> None: ...

    def link_down(self, node_id: str) -> None: ...

    def peer_disconnected(self, node_id: str) -> None: ...

    def peer_is_sending(self, node_id: str) -> None: ...

    def peer_is_reading(self, node_id: str) -> None: ...

    def snapshot_received(self, node_id: str, offer: pb.RaftSnapshotOffer, name: str) -> None: ...

    def snapshot_transfer_ended(self, node_id: str, term: int, index: int, delivered: bool) -> None: ...

    def send_message(self, node_id: str, message: pb.RaftMessage) -> bool: ...


class Links(Transport):  # type: ignore[misc]
    """Base class of the transports.

    The library `pysyncobj` uses it as its own transport, but only for requests for votes. `send` translates these.
    """

    def __init__(self) -> None:
        super().__init__(None, None, [])
        self._inbox: queue.SimpleQueue[tuple[Callable[..., None], tuple[Any, ...]]] = queue.SimpleQueue()
        self.receiver: Receiver | None = None
        self.log_id = ""  # of this member's log
        self.lost: frozenset[str] = frozenset()  # the members that a recovery left behind

    def check_caller(self, node_id: str, requested_log_id: str) -> None:
        """Raises an error unless manager `node_id` may call this manager.

        PermissionDenied means that the swarm was recovered without the caller, whose log has therefore diverged from ours.
        FailedPrecondition means that `requested_log_id`, the id of the log that the call is for, is not our log's id.

        The caller need not be in our list of members, because that list may be outdated, and only the caller can send us a
        newer one. Calls from other former members do no harm (see `elections`).
        """
        if node_id in self.lost:
            raise PermissionDenied(
                f"the swarm was recovered without manager {node_id}; "
                "run `swarmctl swarm leave --force` on that host, and let it join again"
            )
        if not membership.is_same_log(requested_log_id, self.log_id):
            raise FailedPrecondition(
                "this manager has lost its Raft log and started a new one; it refuses calls for the old one"
            )

    # ---- the library's side

    def send(self, node: MemberNode, message: dict[str, Any]) -> bool:
        """Converts the library's request for a vote to our message, and sends it."""
        assert self.receiver is not None and message["type"] == "request_vote", message
        request = pb.RequestVote(
            term=message["term"], last_log_index=message["last_log_index"], last_log_term=message["last_log_term"]
        )
        return self.receiver.send_message(node.id, pb.RaftMessage(request_vote=request))

    # ---- the core's side

    def connect(self, node: MemberNode) -> None:
        """Opens a link to `node`, and reopens it if it breaks."""
        raise NotImplementedError

    def disconnect(self, node_id: str) -> None:
        """Closes the link to a member, and does not reopen it."""
        raise NotImplementedError

    def transmit(self, node_id: str, message: pb.RaftMessage) -> bool:
        """Sends a message to the member `node_id`. Returns False if there is no link to that member."""
        raise NotImplementedError

    def transmit_snapshot(self, node_id: str, snapshot: SnapshotFile, term: int) -> bool:
        """Starts to send a snapshot, separately from the messages. `snapshot_transfer_ended` reports the result."""
        raise NotImplementedError

    def is_process_alive(self, node_id: str, timeout: float) -> bool | None:
        """Asks the kernel of a silent member's host whether the member's process is alive (see `swarm.rpc.probe`).

        Returns None while the answer is pending, and False if none has come within `timeout` seconds.
        """
        raise NotImplementedError

    def can_receive(self) -> bool:
        """Whether this process could receive a message now. If not, a silent member may well be alive."""
        return True

    # ---- to the tick thread

    def post(self, action: Callable[..., None], *arguments: Any) -> None:
        """Runs `action` on the tick thread soon. May be called from any thread."""
        self._inbox.put((action, arguments))

    def deliver(self, timeout: float) -> None:
        """Waits up to `timeout` seconds for an action from `post`, and runs those that have arrived, on the tick thread."""
        try:
            action, arguments = self._inbox.get(timeout=timeout) if timeout > 0 else self._inbox.get_nowait()
            action(*arguments)
            for _ in range(_MAX_EVENTS_PER_WAIT):
                action, arguments = self._inbox.get_nowait()
                action(*arguments)
        except queue.Empty:
            return

"""Creates the manager's `Dispatcher` (called `hub`), its gRPC services, and its link to the current Raft leader."""

import random
from collections.abc import Callable

import grpc
from swarm.basics.clock import Clock
from swarm.basics.errors import Unavailable
from swarm.basics.ids import IdSource
from swarm.identity.peers import TlsMaterial
from swarm.rpc.channels import SMALL_RESPONSES, open_channel
from swarm.rpc.probe import Probe
from swarm.rpc.servers import RpcServer
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2_grpc import add_DispatcherRelayServicer_to_server

from orchestrator.core.consensus import Consensus, Leadership
from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.leader.hub import LeaderSide
from orchestrator.core.dispatcher.leader.slow_nodes import SlowNodeDetector
from orchestrator.core.dispatcher.relay.client import RelayClient
from orchestrator.core.dispatcher.relay.server import RelayServicer
from orchestrator.core.dispatcher.session_service import NodeRateLimits, SessionServicer
from orchestrator.core.dispatcher.sessions.leader_link import LeaderLink
from orchestrator.core.store import Store, Transactions
from orchestrator.core.store.faults import STRICT, Faults


class DispatcherService:
    """The dispatcher as a part of the manager process.

    Call `register` before the server of the cluster port starts, then run `hub.loops` while the manager lives."""

    def __init__(
        self,
        store: Store,
        consensus: Consensus,
        transactions: Transactions,
        *,
        node_id: str,
        tls: Callable[[], TlsMaterial],
        clock: Clock,
        ids: IdSource,
        rng: random.Random,
        probe: Callable[[types.Node], Probe],
        rates: NodeRateLimits | None = None,
        faults: Faults = STRICT,
    ) -> None:
        """Creates the `Dispatcher` and its gRPC services. `probe` returns the probe of a node's agent."""
        self._consensus = consensus
        self._transactions = transactions
        self._node_id = node_id
        self._tls = tls
        self._rng = rng
        self._slow_nodes = SlowNodeDetector(probe)
        self._leader: LeaderSide | None = None
        self.hub = Dispatcher(
            store,
            node_id=node_id,
            leadership=consensus.leadership,
            election_timeout=consensus.election_timeout,
            is_current=consensus.is_current,
            check_leader=consensus.check_leader,
            make_leader_link=self._make_leader_link,
            call_priority=transactions.call_priority,
            clock=clock,
            ids=ids,
            faults=faults,
        )
        self._sessions = SessionServicer(self.hub, rates or NodeRateLimits())
        self.shut_down = self._sessions.shut_down
        consensus.on_leadership(self.hub.leadership_changed)

    def register(self, server: RpcServer) -> None:
        self._sessions.add_to(server.server)
        add_DispatcherRelayServicer_to_server(RelayServicer(self.hub, self._leader_side_if_leading), server.server)

    def are_node_states_current(self) -> bool:
        """Whether the states of the nodes in the store can be trusted after a start or an election.

        On the leader, they can once each node has sent it a heartbeat or has been declared down. On a follower, they can
        while it has contact with the leader.
        """
        if not self._consensus.leadership().is_leader:
            return self.hub.has_leader
        return self._leader is not None and self._leader.has_heard_from_all_nodes()

    def _leader_side_if_leading(self) -> LeaderSide | None:
        leadership = self._consensus.leadership()
        return self._leader if leadership.is_leader else None

    def _make_leader_link(self, hub: Dispatcher, leadership: Leadership, previous_leader: str) -> LeaderLink | None:
        """Creates the object that takes the agents' reports to the leader. None while no leader is known or ready."""
        self._leader = None
        if leadership.is_leader:
            if not leadership.ready:
                return None
            self._leader = LeaderSide(hub, self._transactions, self._slow_nodes, previous_leader=previous_leader)
            return self._leader
        if not leadership.leader_id:
            return None
        leader_id = leadership.leader_id
        return RelayClient(hub, lambda: self._open_channel_to(leader_id), rng=self._rng)

    def _open_channel_to(self, leader_id: str) -> grpc.aio.Channel:
        for status in self._consensus.status().members:
            if status.member.node_id == leader_id:
                return open_channel(status.member.address, self._tls(), leader_id, SMALL_RESPONSES)
        raise Unavailable(f"this manager does not know the address of the leader {leader_id} yet")

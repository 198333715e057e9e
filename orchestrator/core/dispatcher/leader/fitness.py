"""Decides which nodes are *unfit*: they send heartbeats, but their disk or their tunnels do not work.

A disk is broken if it cannot complete a synced write. The overlay networks' tunnels are broken if they carry no TCP traffic.

The leader marks an unfit node as down (`nodes`), so the scheduler, endpoints and leases need no rules of their own. The
node's proxy then fails the health check that floating addresses, DNS records and outer load balancers use. An unfit
node is *spared*, and stays in service, if it is a proxy and no proxy is fit, or if too many nodes have faults.

Agents report only their own faults, so a node cannot take another one out of service. A report may be stale, and a
neighbour that does not answer may only lack CPU time. So a fault must last for a few rounds of heartbeats. A *round* is
complete when the leader has received a heartbeat from the node and, for a fault of tunnels, also from two of the neighbours
that the node cannot reach. The busier the hosts are, the longer a round takes.

Pure. A *verdict* is the decision that a node is unfit. The verdicts are in the store,
so a new leader only has to count the rounds again.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from swarm.basics.clock import seconds_of, timestamp
from swarm.rules.task_causes import cannot_run_proxy, is_out_of_service
from swarm.v1.types_pb2 import NODE_STATE_READY, HostFault, Node, Unfitness

from orchestrator.core.queries.addresses import find_lost_address_problem
from orchestrator.core.queries.floating import why_cannot_hold_floating_address
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.core.queries.tunnels import TUNNEL_SETTLE_TIME, has_ipv6_tunnel, has_wireguard_keys
from orchestrator.core.store import Snapshot

ROUNDS = 3
SHORTEST_ROUND = 1.0  # seconds, because heartbeats that were held up arrive together
WITNESSES = 2  # with fewer, nobody knows which end of a tunnel is broken
RECOVERY = 30.0  # seconds without a fault, after which a node is fit again
RELAPSE_RECOVERY, RELAPSE_WINDOW = 120.0, 300.0  # the same, if it was fit for less than the window
MAX_JUDGED = 100  # nodes at a time; this bounds the leader's work if a fault hits thousands


@dataclass
class _UnconfirmedFault:
    round_began: float
    rounds: int = 0


class UnfitNodeDetector:
    """Decides on the leader which nodes are unfit because their disk or tunnels do not work.

    In its methods, `steady` is the monotonic time, and `now` the wall-clock time.
    """

    def __init__(self) -> None:
        self._table: object = None  # of nodes, from which `_faulty_nodes` is derived
        self._faulty_nodes: list[Node] = []  # those with a fault or a verdict
        self._last_proxies: set[str] | None = None  # all of them if none is fit; found once in a step
        self._heard_at: dict[str, float] = {}
        self._unconfirmed_faults: dict[str, _UnconfirmedFault] = {}
        self._good_since: dict[str, float] = {}
        self._recovered_at: dict[str, float] = {}  # wall clock

    def record_heartbeat(self, node_id: str, steady: float) -> None:
        if self._unconfirmed_faults:
            self._heard_at[node_id] = steady

    @property
    def is_idle(self) -> bool:
        """Whether no node reported a fault or was marked as unfit at the last call of `judge_nodes`."""
        return not self._faulty_nodes

    def nodes_out_of_service(self) -> list[str]:
        """The ids of the nodes that are marked as down because they are unfit."""
        return [node.id for node in self._faulty_nodes[:MAX_JUDGED] if is_out_of_service(node)]

    def judge_nodes(self, snapshot: Snapshot, now: float, steady: float) -> dict[str, Unfitness | None]:
        """Decides which nodes are unfit, and returns the decisions that differ from the stored ones, by node id.

        None means that the node is fit again.
        """
        self._update_faulty_nodes(snapshot)
        changed: dict[str, Unfitness | None] = {}
        for node in self._faulty_nodes[:MAX_JUDGED]:
            old = node.status.unfit if node.status.HasField("unfit") else None
            new = (
                self._verdict_if_fault_has_lasted(snapshot, node, now, steady)
                if old is None
                else self._verdict_unless_recovered(node, now, steady)
            )
            if new is not None:
                new.spared = self._reason_to_keep_in_service(snapshot, node, now)
            if new != old:
                changed[node.id] = new
        return changed

    def _update_faulty_nodes(self, snapshot: Snapshot) -> None:
        self._last_proxies = None
        if self._table is snapshot.nodes:
            return
        self._table = snapshot.nodes
        self._faulty_nodes = [node for node in snapshot.nodes if _has_fault_or_verdict(node) and _has_heartbeat(node)]
        self._faulty_nodes.sort(
            key=lambda node: (not is_out_of_service(node), not node.status.HasField("unfit"), node.id)
        )
        suspects = {node.id for node in self._faulty_nodes if not node.status.HasField("unfit")}
        recovering = {node.id for node in self._faulty_nodes if not node.description.HasField("fault")}
        self._unconfirmed_faults = {id_: each for id_, each in self._unconfirmed_faults.items() if id_ in suspects}
        self._good_since = {id_: at for id_, at in self._good_since.items() if id_ in recovering}
        self._recovered_at = {id_: at for id_, at in self._recovered_at.items() if id_ in snapshot.nodes}
        if not suspects:
            self._heard_at.clear()

    def _verdict_if_fault_has_lasted(
        self, snapshot: Snapshot, node: Node, now: float, steady: float
    ) -> Unfitness | None:
        """Returns the verdict that the node is unfit once its fault has lasted for ROUNDS rounds of heartbeats, else None."""
        fault, suspicion = (
            node.description.fault,
            self._unconfirmed_faults.setdefault(node.id, _UnconfirmedFault(steady)),
        )

        def was_heard(each: Node) -> bool:
            return self._heard_at.get(each.id, -math.inf) > suspicion.round_began

        is_complete = steady >= suspicion.round_began + SHORTEST_ROUND and was_heard(node)
        if is_complete and fault.kind == HostFault.KIND_TUNNELS:
            witnesses = _unexpectedly_unreachable_neighbours(snapshot, node, now)
            is_complete = sum(map(was_heard, witnesses)) >= min(WITNESSES, len(witnesses)) > 0
        if is_complete:
            suspicion.rounds, suspicion.round_began = suspicion.rounds + 1, steady
        return Unfitness(fault=fault, since=timestamp(now)) if suspicion.rounds >= ROUNDS else None

    def _verdict_unless_recovered(self, node: Node, now: float, steady: float) -> Unfitness | None:
        """The verdict on a node that is already unfit. None once the node has been free of faults for long enough."""
        old = node.status.unfit
        if node.description.HasField("fault"):
            return Unfitness(fault=node.description.fault, since=old.since)
        if old.spared:  # nothing would move back and forth
            return None
        is_relapse = 0 < seconds_of(old.since) - self._recovered_at.get(node.id, -math.inf) < RELAPSE_WINDOW
        if steady < self._good_since.setdefault(node.id, steady) + (RELAPSE_RECOVERY if is_relapse else RECOVERY):
            return Unfitness(fault=old.fault, since=old.since)
        self._recovered_at[node.id] = now
        return None

    def _reason_to_keep_in_service(self, snapshot: Snapshot, node: Node, now: float) -> Unfitness.Spared.ValueType:
        """Why an unfit node stays in service: no proxy is fit, or too many nodes have faults. UNSPECIFIED if it does not."""
        if self._last_proxies is None:
            proxies = proxy_nodes(snapshot)
            self._last_proxies = set() if any(map(_is_working_proxy, proxies)) else {each.id for each in proxies}
        if node.id in self._last_proxies:
            return Unfitness.SPARED_LAST_PROXY
        return (
            Unfitness.SPARED_TOO_MANY
            if self._may_share_fault_with_other_nodes(snapshot, node, now)
            else Unfitness.SPARED_UNSPECIFIED
        )

    def _may_share_fault_with_other_nodes(self, snapshot: Snapshot, node: Node, now: float) -> bool:
        """Whether the node must stay in service, because its fault may have a cause that other nodes share.

        This is assumed if more than a third of the live nodes are faulty. For broken tunnels, it is also assumed if fewer than
        WITNESSES of the node's unreachable neighbours are free of faults. If the node is already out of service, the result
        is true only if a third of all nodes precede it in `nodes_out_of_service`.
        """
        taken_out = self.nodes_out_of_service()
        if node.id in taken_out:
            return taken_out.index(node.id) >= len(snapshot.nodes) // 3
        if 3 * len(self._faulty_nodes) > len(snapshot.nodes.ids_in_state(NODE_STATE_READY)) + len(taken_out):
            return True
        if node.description.fault.kind != HostFault.KIND_TUNNELS:
            return False
        return (
            sum(not _has_fault_or_verdict(each) for each in _unexpectedly_unreachable_neighbours(snapshot, node, now))
            < WITNESSES
        )


def _has_fault_or_verdict(node: Node) -> bool:
    return node.description.HasField("fault") or node.status.HasField("unfit")


def _has_heartbeat(node: Node) -> bool:
    return node.status.state == NODE_STATE_READY or is_out_of_service(node)


def _is_working_proxy(proxy: Node) -> bool:
    is_ready = proxy.status.state == NODE_STATE_READY and not proxy.description.shutting_down
    return is_ready and not (
        _has_fault_or_verdict(proxy) or cannot_run_proxy(proxy) or why_cannot_hold_floating_address(proxy)
    )


def _unexpectedly_unreachable_neighbours(snapshot: Snapshot, node: Node, now: float) -> Sequence[Node]:
    """The neighbours that the node cannot reach, although their tunnels to it should work.

    A tunnel is not expected to work for TUNNEL_SETTLE_TIME seconds after either node became ready or the ingress network
    changed. Nor is it if both nodes are behind NAT, or if a node lacks the keys or the address for the tunnel.
    """
    ingress = snapshot.networks.ingress()
    if ingress is None or now < seconds_of(ingress.meta.updated_at) + TUNNEL_SETTLE_TIME:
        return ()

    def has_tunnels(each: Node) -> bool:
        is_settled = each.status.state == NODE_STATE_READY and now >= seconds_of(each.status.since) + TUNNEL_SETTLE_TIME
        is_able = has_wireguard_keys(each) if ingress.encrypted else not has_ipv6_tunnel(each)
        return is_settled and is_able

    if not has_tunnels(node):
        return ()
    silent = filter(None, map(snapshot.nodes.get, node.description.fault.silent_node_ids))
    able = (each for each in silent if has_tunnels(each) and not find_lost_address_problem(each))
    return [each for each in able if not (each.behind_nat and node.behind_nat)]

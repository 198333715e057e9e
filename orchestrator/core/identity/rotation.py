"""Rotates the cluster's CA without an interruption.

`swarm ca --rotate` replaces the CA in the cluster object. Then:

1. The new CA signs all new certificates. Each comes with a cross-signed certificate, in which the former CA confirms
the new one. So members that do not know about the rotation accept them. Members that renew trust both CAs.

2. The managers send every agent the CA certificates to trust. If they differ from those that the agent trusts, it
renews its certificate and opens a new session. From that session, the managers learn which CA signed the node's certificate.

3. When all nodes have renewed, the leader removes the former CA and creates new join secrets. The nodes renew again.

A node that is down delays the last step until it returns, is removed, or its certificate has expired. Pure except for
`RotationFinisher`.

If the new CA were distributed before it signs, a node that misses the distribution would be locked out.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.basics.names import some_of
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.identity.keys import ders_of, pem_of
from swarm.identity.peers import authorities
from swarm.v1 import control_pb2, types_pb2

from orchestrator.core.identity.revocation import longest_node_certificate_validity
from orchestrator.core.identity.users.rights import has_users
from orchestrator.core.store import Decision, Snapshot, Store, Transactions, Update, copy_of, kinds

log = logging.getLogger(__name__)

MAX_NAMED = 10  # nodes that are named as waiting
MAX_SUCCESSIONS = 5  # past rotations that a user's client can catch up with
RETRY = 1.0  # seconds to wait after a failed write


def is_rotating(cluster: types_pb2.Cluster) -> bool:
    return bool(cluster.ca.cross_signed_pem)


def nodes_not_renewed(snapshot: Snapshot) -> list[types_pb2.Node]:
    """The nodes that have not yet reported a certificate from the new CA."""
    assert snapshot.cluster is not None
    current = authorities(snapshot.cluster.ca.certificate_pem)[0]
    waiting = (node for node in snapshot.nodes if node.description.certificate_authority != current)
    return sorted(waiting, key=lambda node: node.number)


def progress(snapshot: Snapshot) -> control_pb2.RotationProgress | None:
    """The progress of the rotation, or None if there is no rotation."""
    if snapshot.cluster is None or not is_rotating(snapshot.cluster):
        return None
    waiting = nodes_not_renewed(snapshot)
    names = [node.spec.name or node.description.hostname or node.id for node in waiting[:MAX_NAMED]]
    return control_pb2.RotationProgress(
        nodes=len(snapshot.nodes), renewed=len(snapshot.nodes) - len(waiting), waiting_for=names
    )


def check_may_rotate(snapshot: Snapshot) -> None:
    """Raises FailedPrecondition during a rotation, because members can trust two CAs but not three."""
    in_progress = progress(snapshot)
    if in_progress is not None:
        raise FailedPrecondition(
            f"the CA is being rotated: {in_progress.renewed} of {in_progress.nodes} nodes have renewed their certificates; "
            f"wait for {some_of(in_progress.waiting_for) or 'the rest'}, or remove nodes that will not come back"
        )


def begin_rotation(snapshot: Snapshot, cluster: types_pb2.Cluster, ca: types_pb2.CertificateAuthorityState) -> None:
    """Begins a rotation to the CA `ca`. `cluster` must be a copy, because it is modified.

    The rotation does not wait for users. Their clients verify the new CA later, with the cross-signed certificates in
    `ca.successions`."""
    latest = types_pb2.Succession(
        former_pem=cluster.ca.certificate_pem,
        cross_signed_pem=ca.cross_signed_pem,
        successor_pem=pem_of(ders_of(ca.certificate_pem)[0]),
    )
    successions = [*cluster.ca.successions, latest][-MAX_SUCCESSIONS:] if has_users(snapshot) else []
    state = types_pb2.CertificateAuthorityState(successions=successions)
    state.MergeFrom(ca)
    cluster.ca.CopyFrom(state)


def end_rotation_if_due(snapshot: Snapshot, now: float, new_secret: Callable[[], str]) -> Decision:
    """Decides to end the rotation once all nodes have renewed, or all node certificates of the former CA have expired.

    The change removes the former CA and its listed certificates, and replaces the join secrets. `now` is a Unix time."""
    cluster = snapshot.cluster
    if cluster is None or not is_rotating(cluster):
        return Decision((), None)
    expired_at = seconds_of(cluster.ca.rotated_at) + longest_node_certificate_validity(cluster)
    if now < expired_at and nodes_not_renewed(snapshot):
        return Decision((), expired_at)
    ended = copy_of(cluster)
    ended.ca.certificate_pem = pem_of(ders_of(cluster.ca.certificate_pem)[0])
    ended.ca.ClearField("cross_signed_pem")
    ended.ca.ClearField("rotated_at")
    ended.join_secrets.worker, ended.join_secrets.manager = new_secret(), new_secret()
    # Certificates from the former CA are no longer valid.
    kept = [
        each for each in cluster.certificates if each.issued_at.ToNanoseconds() >= cluster.ca.rotated_at.ToNanoseconds()
    ]
    del ended.certificates[:]
    ended.certificates.extend(kept)
    return Decision((Update(ended),), None)


@dataclass(eq=False)
class RotationFinisher:
    """Runs on the leader, and ends a rotation of the CA when no node needs the former CA any more."""

    store: Store
    transactions: Transactions
    _: KW_ONLY
    clock: Clock
    new_secret: Callable[[], str]

    async def run(self) -> None:
        """Ends a rotation of the CA when that is due. Runs until cancelled."""
        with self.store.changes(kinds.CLUSTER, kinds.NODE) as watch:
            while True:
                now = self.clock.wall()
                decision = end_rotation_if_due(self.store.snapshot(), now, self.new_secret)
                if decision.changes:
                    await self._commit_end_of_rotation(decision)
                    continue
                await watch.next_within(None if decision.wake_at is None else decision.wake_at - now)

    async def _commit_end_of_rotation(self, decision: Decision) -> None:
        try:
            await self.transactions.commit(decision.changes)
            log.info("the rotation of the CA is complete: the former CA is not trusted any more")
        except SwarmError as error:
            raise_if_cancelled()
            log.info("the rotation of the CA cannot end yet; retrying: %s", error)
            await asyncio.sleep(RETRY)

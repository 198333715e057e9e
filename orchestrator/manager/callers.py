"""Decides whether the certificate of a caller at the cluster port still counts, as far as this manager knows."""

from swarm.basics.clock import Clock
from swarm.identity.peers import Peer, check_authority, check_not_revoked

from orchestrator.core.identity.certificates import UnlistedCertificateRecorder
from orchestrator.core.identity.revocation import check_not_removed_by_recovery, is_demoted, is_revoked
from orchestrator.core.identity.users.rights import refuse_user_if_manager_is_stale
from orchestrator.core.raft import RaftNode
from orchestrator.core.store import Store


class CallerChecks:
    """Judges callers by this manager's replica of the state, which may be behind."""

    def __init__(self, store: Store, consensus: RaftNode, unlisted: UnlistedCertificateRecorder, clock: Clock) -> None:
        self._store, self._consensus, self._unlisted, self._clock = store, consensus, unlisted, clock
        self._last_informed = 0.0

    def is_revoked(self, peer: Peer) -> bool:
        """Whether the peer is refused. Raises HistoryCut or Unauthenticated if there is a more specific reason."""
        snapshot, now = self._store.snapshot(), self._informed_until()
        refuse_user_if_manager_is_stale(peer, 0.0 if self._consensus.is_current() else self._clock.wall() - now)
        check_not_revoked(snapshot.cluster, peer)
        self._unlisted.notice(peer)
        check_authority(snapshot.cluster, peer, now)
        check_not_removed_by_recovery(snapshot, peer)
        return is_revoked(snapshot, peer, now)

    def is_demoted(self, peer: Peer) -> bool:
        """Whether the peer has a manager's certificate, but no longer that role."""
        leading = self._consensus.leadership().ready
        return is_demoted(self._store.snapshot(), peer, self._informed_until(), leading=leading)

    def _informed_until(self) -> float:
        """The wall time up to which this manager's state is current.

        Newer certificates are trusted, because a manager that was offline does not know the current leader yet.
        """
        if self._consensus.is_current():
            self._last_informed = self._clock.wall()
        return self._last_informed

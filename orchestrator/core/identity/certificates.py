"""Lists the certificates of users and servers, so that they can be revoked by name or serial number. Pure.

The list is part of the cluster object. So each manager refuses a revoked certificate as soon as it has applied the
revocation. Expired certificates are removed from the list. Certificates of nodes are not listed, because nodes are
checked by their membership (`revocation`).

The first release of swarmctl kept no list. Its certificates are listed when they are used (`UnlistedCertificateRecorder`), and
can be revoked before that by name or serial number.
"""

import asyncio
import contextlib
import re

from swarm.basics.clock import Clock, seconds_of, timestamp
from swarm.basics.errors import Conflict, InvalidArgument, NotFound, PermissionDenied, ResourceExhausted
from swarm.identity.authorization import Action, ActionTarget, allowed
from swarm.identity.peers import Peer, Role, peer_from_certificate
from swarm.v1 import types_pb2

from orchestrator.core.identity.authority import VALIDITY
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.store import Store, Transactions, Update, copy_of

MAX_CERTIFICATES = 1000  # that have not expired; each takes about 100 bytes of the cluster object
SHORTEST_PREFIX = 4  # characters of a serial number
_SERIAL = re.compile(r"[0-9a-fA-F]{32,40}")
_USER_ROLES = {Role.ADMIN: "admin", Role.VIEWER: "viewer"}


def record_certificate(cluster: types_pb2.Cluster, chain_pem: bytes, role: str, now: float) -> None:
    """Adds an issued certificate to `cluster` and removes the expired ones. `cluster` must be a copy, because it is
    modified.

    Raises ResourceExhausted if the list is full.
    """
    kept = [each for each in cluster.certificates if seconds_of(each.expires_at) > now]
    if len(kept) >= MAX_CERTIFICATES:
        raise ResourceExhausted(
            f"the swarm has {MAX_CERTIFICATES} certificates of users and servers that have not expired, which is the limit; "
            "`swarmctl swarm ca --rotate` invalidates them all"
        )
    peer = peer_from_certificate(chain_pem)
    issued = types_pb2.IssuedCertificate(
        serial=peer.serial, name=peer.name, role=role, issued_at=timestamp(now), expires_at=timestamp(peer.expires_at)
    )
    del cluster.certificates[:]
    cluster.certificates.extend([*kept, issued])


def revoke_certificates(cluster: types_pb2.Cluster, reference: str, now: float) -> list[types_pb2.IssuedCertificate]:
    """Revokes the certificates that match `reference`, and returns them. `cluster` must be a copy, because it is
    modified.

    `reference` is a name, a serial number or the beginning of a serial number. A name revokes all certificates with
    that name, also those that are not listed. Raises InvalidArgument if several serial numbers begin with `reference`.
    Raises NotFound if nothing matches, unless the swarm may have unlisted certificates.
    """
    valid = [each for each in cluster.certificates if seconds_of(each.expires_at) > now]
    found = [each for each in valid if reference in (each.serial, each.name)]
    if not found and len(reference) >= SHORTEST_PREFIX:
        found = [each for each in valid if each.serial.startswith(reference.lower())]
        if len(found) > 1:
            raise InvalidArgument(f'certificate "{reference}" is ambiguous; give more of the serial number')
    if not cluster.lists_all_certificates and all(each.serial and each.name == reference for each in found):
        is_serial = _SERIAL.fullmatch(reference) is not None
        unlisted = types_pb2.IssuedCertificate(
            serial=reference.lower() if is_serial else "",
            name="" if is_serial else reference,
            issued_at=timestamp(now),
            expires_at=timestamp(now + VALIDITY),
        )
        cluster.certificates.append(unlisted)
        found.append(cluster.certificates[-1])
    if not found:
        raise NotFound(f'certificate "{reference}" was not found; `swarmctl cert ls` lists the valid ones')
    for each in found:
        if not each.HasField("revoked_at"):
            each.revoked_at.CopyFrom(timestamp(now))
    return found


def check_may_save_raft_snapshot(cluster: types_pb2.Cluster, peer: Peer) -> None:
    """Raises PermissionDenied for an administrator who calls remotely, unless the setting `remote_snapshots` is on.

    A Raft snapshot needs this protection because it contains the CA's private key."""
    if not allowed(peer, Action.EXPORT_CA_KEY, ActionTarget("cluster", cluster.spec)):
        raise PermissionDenied(
            "a snapshot of the managers' state holds the key of the swarm's CA, so it can be saved only on a manager's host; "
            "`swarmctl swarm update --remote-snapshots` there lets administrators save it from anywhere"
        )


def check_may_allow_remote_raft_snapshots(
    before: types_pb2.ClusterSpec, after: types_pb2.ClusterSpec, peer: Peer
) -> None:
    """Raises PermissionDenied if a remote administrator tries to allow saving Raft snapshots remotely."""
    if after.remote_snapshots and not allowed(peer, Action.EXPORT_CA_KEY, ActionTarget("cluster", before)):
        raise PermissionDenied(
            "turning on --remote-snapshots is only allowed on a manager's host, because a snapshot holds the key of the "
            "swarm's CA; run the command there"
        )


class UnlistedCertificateRecorder:
    """Adds users' certificates from the first release of swarmctl to the cluster's list, as soon as they are used."""

    def __init__(self, store: Store, transactions: Transactions, *, clock: Clock) -> None:
        self._store = store
        self._transactions = transactions
        self._clock = clock
        self._used: dict[str, Peer] = {}
        self._noticed = asyncio.Event()

    def notice(self, peer: Peer) -> None:
        """Queues the caller's certificate for the cluster's list, if it is a user's and is not listed yet."""
        cluster = self._store.snapshot().cluster
        if cluster is None or cluster.lists_all_certificates or peer.role not in _USER_ROLES or not peer.serial:
            return
        if len(self._used) < MAX_CERTIFICATES and all(each.serial != peer.serial for each in cluster.certificates):
            self._used[peer.serial] = peer
            self._noticed.set()

    async def run(self) -> None:
        """Adds the certificates that `notice` has queued to the cluster's list. Runs while this manager is the leader."""
        if self._used:  # left by a run that failed
            self._noticed.set()
        while True:
            await self._noticed.wait()
            self._noticed.clear()
            cluster, now = copy_of(require_cluster(self._store.snapshot())), self._clock.wall()
            known = {each.serial for each in cluster.certificates}
            self._used = {serial: peer for serial, peer in self._used.items() if serial not in known}
            for peer in self._used.values():
                cluster.certificates.add(
                    serial=peer.serial,
                    name=peer.name,
                    role=_USER_ROLES[peer.role],
                    issued_at=timestamp(peer.issued_at),
                    expires_at=timestamp(min(peer.expires_at, now + VALIDITY)),
                )
            if self._used:
                with contextlib.suppress(Conflict):
                    await self._transactions.commit([Update(cluster)])
                self._noticed.set()  # check again: more may have been used meanwhile

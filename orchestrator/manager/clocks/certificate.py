"""A manager replaces its own certificates if they are not valid yet, because a clock was ahead when they were signed.

Nobody can call a manager with such a certificate, not even its own agent. So it signs the new one itself, with the CA in its
own store. The expiry stays. If this host's clock is behind, the new certificate therefore also works after the correction.
"""

import asyncio
import logging

from swarm.basics.clock import Clock, is_ahead, seconds_of
from swarm.concurrency.timers import sleep_about
from swarm.enrolment.renewal import CertificateStore
from swarm.identity.keys import new_key_and_request
from swarm.v1.types_pb2 import Cluster

from orchestrator.core.identity.authority import RootAuthority, Subject
from orchestrator.core.store import Store
from orchestrator.manager.keys import ManagerKeys

log = logging.getLogger(__name__)

PERIOD = 5.0  # seconds


async def keep_valid(keys: ManagerKeys, of_agent: CertificateStore, store: Store, clock: Clock) -> None:
    """Replaces this host's certificate if it is dated in the future, until cancelled.

    With autolock, the manager and its agent each have a certificate."""
    while True:
        may_be_early = keys.locked_at or keys().peer.is_premature(clock.wall())  # this reads no file
        if may_be_early and (cluster := store.snapshot().cluster) is not None:
            for files in (keys, of_agent) if keys.locked_at else (of_agent,):
                if needs_earlier_date(files, cluster, now := clock.wall()):
                    log.warning("this host's certificate is dated in the future, so it is replaced")
                    await asyncio.to_thread(sign_again, files, cluster, now, files.read().peer.expires_at)
        await sleep_about(PERIOD)


def needs_earlier_date(files: CertificateStore, cluster: Cluster, now: float) -> bool:
    """Whether this manager's certificate must be replaced, because it is not valid yet.

    Not if this clock is before the swarm's creation, or if this manager's store has another CA."""
    tls = files.read()
    is_plausible = not is_ahead(seconds_of(cluster.meta.created_at), now)
    return tls.peer.is_premature(now) and is_plausible and tls.ca == cluster.ca.certificate_pem


def sign_again(files: CertificateStore, cluster: Cluster, since: float, until: float) -> None:
    """Gives the same name and role a new key, and a certificate with these dates. Blocks."""
    peer, authority = files.read().peer, RootAuthority.from_cluster(cluster)
    keys = new_key_and_request(peer.name)
    chain = authority.issue(keys.csr_pem, Subject(peer.name, peer.role), now=since, validity=until - since)
    files.write(keys.key_pem, chain, authority.certificate_pem)

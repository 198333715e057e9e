"""Replaces a host's expired certificates, while no manager runs there. With autolock, a manager's host has two.

With a join token, the swarm signs them. Without one, a manager signs them with the CA in its own log, because managers with
expired certificates cannot elect a leader. That gives root nothing that this disk did not give before.
"""

import asyncio
import sys
from contextlib import suppress
from typing import Any

from swarm.basics.errors import FailedPrecondition, PermissionDenied
from swarm.enrolment import rejoining
from swarm.enrolment.renewal import CertificateStore
from swarm.v1.types_pb2 import Cluster

from orchestrator.core.identity.membership import validity_of_node_certificates
from orchestrator.core.raft import recovery
from orchestrator.core.store import Store
from orchestrator.manager.clocks.certificate import sign_again
from orchestrator.manager.keys import has_log
from orchestrator.manager.offline import keys_of
from orchestrator.manager.options import OfflineOptions
from orchestrator.manager.pidfile import locked


def rejoin(options: OfflineOptions, now: float) -> dict[str, Any]:
    """Renews this host's expired certificates, with a token or with the CA in its own log.

    The token is the last line of stdin. The result has the managers' addresses, if the swarm named them."""
    paths, keys = options.paths, keys_of(options.paths)
    token = sys.stdin.read().rpartition("\n")[2]
    places: list[CertificateStore] = [keys, paths.certificates] if keys.locked_at else [paths.certificates]
    if token:
        managers = asyncio.run(rejoining.rejoin(token, options.join, places[0]))
        for files in places[1:]:
            with suppress(PermissionDenied):  # the agent has a session, so its certificate works
                asyncio.run(rejoining.rejoin(token, options.join, files))
        return {"managers": managers}
    store = Store()
    if has_log(paths):
        with locked(paths.pid_file):
            recovery.replay(paths.raft, store, data_key=keys.log_key)
    if (cluster := store.snapshot().cluster) is None:
        raise FailedPrecondition(
            "this host needs --token, because it has no manager's data; "
            "`swarmctl swarm join-token --quiet worker` on a manager prints it"
        )
    for files in places:
        if files.read().peer.expires_at <= now:
            _extend(files, cluster, now)
    return {"managers": []}


def _extend(files: CertificateStore, cluster: Cluster, now: float) -> None:
    """Signs the certificate again with a later expiry.

    The certificate keeps its date of issue. Managers trust a new one for a minute even if they do not know its node, which
    would let a removed manager in. It is also past half of its life, so the leader replaces it at once."""
    sign_again(files, cluster, files.read().peer.issued_at, now + validity_of_node_certificates(cluster) / 2)

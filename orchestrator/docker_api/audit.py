"""Names the clients of Docker's API in the audit log, and reports the refusals that no gRPC server sees."""

import logging
import pwd

from swarm.audit.accounts import Account, on_this_host
from swarm.basics.errors import PermissionDenied, SwarmError, Unauthenticated
from swarm.http.messages import Request
from swarm.identity.peers import LOCAL_PEER, Peer
from swarm.v1.overview_pb2 import ReportAuditRequest

from orchestrator.docker_api.remote import RemoteManagers, acting

log = logging.getLogger(__name__)

ORIGIN = "docker"
REPORT_TIMEOUT = 2.0  # seconds


def account_of(request: Request, client: Peer) -> Account | None:
    """The name in the client's certificate, or the user of its process."""
    if client.relayed:
        return Account(client.name, ORIGIN)
    if request.uid is None:
        return None
    try:
        user = pwd.getpwuid(request.uid).pw_name
    except KeyError:
        user = str(request.uid)
    return Account(on_this_host(user), ORIGIN)


async def report_refusal(managers: RemoteManagers, client: Peer, request: Request, error: SwarmError) -> None:
    """Reports the error to the audit log if it refuses a client of the TCP port."""
    if not (client.relayed and isinstance(error, PermissionDenied | Unauthenticated)):
        return
    from swarm.audit.calls import actor_of  # few nodes have the port
    from swarm.audit.methods import REFUSAL

    report = ReportAuditRequest()
    report.records.add(
        type=REFUSAL, actor=actor_of(client, ORIGIN), action=request.method, target=request.path, detail=str(error)
    )
    token = acting.set(LOCAL_PEER)
    try:
        await managers.overview.ReportAudit(report, timeout=REPORT_TIMEOUT)
    except SwarmError as failure:
        log.warning("the audit log lacks that %s was refused: %s", client.name, failure)
    finally:
        acting.reset(token)

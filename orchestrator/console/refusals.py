"""The refusals that the console makes itself. No manager sees them, so the console reports them to the audit log."""

import logging
from contextlib import closing
from typing import TYPE_CHECKING

from swarm.audit.queue import cut
from swarm.basics.errors import PermissionDenied, SwarmError
from swarm.v1.users_pb2 import ReportRefusalRequest
from swarm.v1.users_pb2_grpc import UsersStub

if TYPE_CHECKING:
    from orchestrator.client.session import Session

log = logging.getLogger(__name__)

REPORT_TIMEOUT = 2.0  # seconds


class Refused(PermissionDenied):
    """The console has refused `action` on `target`."""

    def __init__(self, reason: str, action: str, target: str) -> None:
        super().__init__(reason)
        self.action, self.target = action, target


def report_refusal(session: Session, refused: Refused) -> None:
    """Reports the refusal in the name of the session's user, and closes the session. Blocks."""
    request = ReportRefusalRequest(action=refused.action, target=cut(refused.target), reason=str(refused))
    try:
        with closing(session):
            session.managers(UsersStub).call(lambda stub: stub.ReportRefusal, request, timeout=REPORT_TIMEOUT)
    except SwarmError as error:
        log.warning("the audit log lacks a refusal of the console: %s", error)

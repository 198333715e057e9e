"""Asks the audit log who has changed an object while a command waited for it."""

from contextlib import suppress
from typing import TYPE_CHECKING

from swarm.basics.errors import SwarmError
from swarm.v1.control_pb2 import Filter
from swarm.v1.overview_pb2 import ListAuditRequest

if TYPE_CHECKING:
    from orchestrator.client.session import Session


def last_author(session: Session, action: str, name: str) -> str:
    """The user of the newest record of this action, such as `node update`. Only administrators may read that."""
    request = ListAuditRequest(filters=[Filter(key="action", value=action), Filter(key="name", value=name)], limit=1)
    with suppress(SwarmError):
        for record in session.overview().call(lambda stub: stub.ListAudit, request).records:
            return str(record.actor.user)
    return "another command"

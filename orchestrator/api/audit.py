"""Lists the audit log. `orchestrator.core.store.audit` keeps it. Pure."""

import re
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from itertools import islice

from swarm.audit.methods import TYPES
from swarm.basics.errors import InvalidArgument
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.overview_pb2 import ListAuditRequest, ListAuditResponse

from orchestrator.api.events import is_in_time
from orchestrator.api.listing import MAX_PAGE, Predicate, matcher


def _is_by(record: AuditRecord, user: str) -> bool:
    """Whether the record is by this user. `ann@laptop as root` is also found as `ann@laptop`, `ann` and `root`."""
    person, _, account = record.actor.user.partition(" as ")
    return user in {record.actor.user, person, person.partition("@")[0], account or person}


def _has_action(record: AuditRecord, action: str) -> bool:
    """Whether the record has this action. `service remove` is also found by each of its words, and as `service rm`."""
    action = re.sub(r"\brm$", "remove", action)
    return action == record.action or action in record.action.split()


_FILTERS: Mapping[str, Predicate[AuditRecord]] = {
    "user": _is_by,
    "type": lambda record, value: record.type == value,
    "action": _has_action,
    "name": lambda record, value: any(fnmatchcase(name, value) for name in record.target.split(", ")),
    "node": lambda record, value: record.node == value,
}


def list_audit(kept: Sequence[bytes], request: ListAuditRequest) -> ListAuditResponse:
    """One page of the audit records that match the request.

    `kept` are the serialised records, the oldest first. Raises InvalidArgument."""
    for each in request.filters:
        if each.key == "type" and each.value not in TYPES:
            raise InvalidArgument(f"filter type: {each.value!r} is not one of {', '.join(TYPES)}")
    matches, limit = matcher(request.filters, _FILTERS), min(request.limit or MAX_PAGE, MAX_PAGE)
    found = (
        record
        for record in map(AuditRecord.FromString, reversed(kept))
        if not 0 < request.before <= record.number and matches(record) and is_in_time(record.at, request)
    )
    records = list(islice(found, limit + 1))
    return ListAuditResponse(records=records[:limit], has_more=len(records) > limit)

"""The words for a record of the audit log."""

from swarm.v1.audit_pb2 import AuditRecord


def is_refusal(record: AuditRecord) -> bool:
    return record.type == "refusal"


def who(record: AuditRecord) -> str:
    """A caller who has not logged in has only an address."""
    return record.actor.origin if record.actor.role == "anonymous" else record.actor.user


def action(record: AuditRecord) -> str:
    return f"refused: {record.action}" if is_refusal(record) else record.action


def details(record: AuditRecord) -> str:
    times = f"{record.count} times" if record.count > 1 else ""
    parts = (times, record.node and f"on {record.node}", record.detail)
    return "; ".join(filter(None, parts))

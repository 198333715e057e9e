"""Moves stored times back if they lie in the future, because a leader's clock was ahead when it wrote them.

Controllers count their waits from stored times, and would otherwise wait until that wrong date. There is one rule: an event
in the future has just happened. The events keep their order, because decisions compare them with each other.

Expiry dates stay. If this leader's clock is the wrong one, an earlier date would later remove a preview that is still in use.
A unit test requires each stored time to be in one of the tables below, or to have a reason why it stays.
"""

import logging
from collections.abc import Iterator
from functools import cache, partial

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import Clock, is_ahead, seconds_of, timestamp
from swarm.basics.errors import Conflict

from orchestrator.core.store import Snapshot, Store, Transactions, Update, copy_of, kinds
from orchestrator.core.store.objects import StoreObject
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.store.transactions import MAX_CONFLICTS

log = logging.getLogger(__name__)

# They become the present.
EVENTS = {
    "Meta.created_at", "Meta.updated_at", "Notice.at", "Mesh.rotated_at", "Mesh.stepped_at", "NodeStatus.since",
    "Unfitness.since", "Canary.started_at", "UpdateStatus.started_at", "UpdateStatus.completed_at",
    "ScheduleStatus.decided_until", "JobRun.started_at", "JobRun.ended_at", "TaskStatus.recorded_at",
    "ImageName.published_at", "ImageHolder.since", "VolumeHome.since", "StackRequest.created_at",
    "ScheduledRehearsal.since", "FollowedImage.seen_at", "SourceDeployment.started_at", "SiteProblem.since", "SiteOrder.at",
    "Credential.used_at", "NodeStatus.moved_at", "Edit.failed_at", "SetAsideVolume.since", "SiteWatch.began_at",
    "SiteWatch.old_stopped_at", "AlertWatch.replaced_at",
}  # fmt: skip
# They count as never, so the work is due at once. As the present, they would make old work look new.
PROOFS = {"BackupStatus.attempted_at", "ReadBack.intact_at"}
# They may lie in the future. They are due at once if their object has another time that is wrong.
RETRIES = {"StackRequest.retry_at", "SourceDeployment.retry_at", "SiteCertificate.retry_at"}

_TABLES = EVENTS | PROOFS | RETRIES
_GAP = 1e-5  # seconds between two events that were moved


def corrections(snapshot: Snapshot, now: float) -> list[Update]:
    """Corrects the stored times that lie in the future.

    `now` is the wall-clock time. If that is before the swarm was created, this clock is the wrong one."""
    cluster = snapshot.cluster
    if cluster is None or is_ahead(seconds_of(cluster.meta.created_at), now):
        return []
    objects = (each for kind in kinds.KINDS.values() for each in snapshot.table(kind))
    wrong = [copy_of(each) for each in objects if _has_future_time(each, now)]
    wrong.sort(key=lambda each: seconds_of(each.meta.updated_at))  # the store sets this time itself
    future = [(name, time) for each in wrong for name, time in _times(each) if seconds_of(time) > now]
    newest_first = sorted({seconds_of(time) for _, time in future}, reverse=True)
    moved = {at: now - place * _GAP for place, at in enumerate(newest_first)}
    for name, time in future:
        time.CopyFrom(timestamp(0 if name in PROOFS else moved[seconds_of(time)]))
    return list(map(Update, wrong))


def _has_future_time(obj: StoreObject, now: float) -> bool:
    return any(is_ahead(time.seconds, now) and name not in RETRIES for name, time in _times(obj))


def _times(message: Message | StoreObject) -> Iterator[tuple[str, Timestamp]]:
    """The times of the tables, anywhere in the message."""
    assert isinstance(message, Message)
    for field, name in _fields(message.DESCRIPTOR):
        value = getattr(message, field)
        if name in _TABLES:
            yield name, value
        elif not isinstance(value, Message):
            for each in value:
                yield from _times(each)
        elif message.HasField(field):
            yield from _times(value)


@cache
def _fields(message: Descriptor) -> list[tuple[str, str]]:
    """The fields that lead to a time of the tables, each with its name as the tables write it."""
    named = ((field, f"{message.name}.{field.name}") for field in message.fields if field.message_type)
    return [(field.name, name) for field, name in named if name in _TABLES or _fields(field.message_type)]


async def correct_times(store: Store, transactions: Transactions, clock: Clock) -> None:
    """Runs once when the leader's work begins. Raises what `Transactions.commit` raises."""
    for _ in range(MAX_CONFLICTS):
        if not (changes := await run_scan_in_thread_if_large(store.snapshot(), partial(corrections, now=clock.wall()))):
            return
        try:
            await transactions.commit_in_parts(changes)
        except Conflict:
            continue
        log.warning("%d objects had times in the future, which were moved back; a clock was ahead", len(changes))
        return
    raise Conflict("objects keep changing while their times are corrected")

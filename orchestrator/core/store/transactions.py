"""Writes to the store: a list of changes becomes one entry of the log.

`commit` runs on the leader only. It proposes the entry, waits until this manager has applied it, and returns the written
objects or raises an error. The rules of the store are checked when the entry is applied, not before: only then is the order
of all writes known.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from swarm.audit.calls import current_call
from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import Conflict, NotLeader, ResourceExhausted, kind_named
from swarm.rpc.call_priority import CallPriority
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.store_pb2 import Command, CommandResult
from swarm.v1.types_pb2 import Event

from orchestrator.core.consensus import Consensus
from orchestrator.core.store import levels
from orchestrator.core.store.audit import is_audited_kind, with_target_name
from orchestrator.core.store.changes import Change, Create, Update, key_of_change, split_changes, to_action
from orchestrator.core.store.encoding import unwrap_key
from orchestrator.core.store.kinds import VERIFIED_IMAGE, key_of
from orchestrator.core.store.objects import StoreObject, copy_of
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.store.store import Store

MAX_ENTRY_BYTES = 1024 * 1024  # for one transaction; `split_changes` splits larger decisions
SHORT_ENTRY_BYTES = 48 * 1024  # for work that can be split: all other reads and writes wait while an entry is applied
MANY_CHANGES = 50  # in one entry; such work yields to API calls
DEFAULT_TIMEOUT = 10.0  # seconds
MAX_CONFLICTS = 10  # attempts of one `update`


@dataclass(frozen=True)
class Result:
    """The index of a transaction's entry, and the objects that its `Create` and `Update` changes stored.

    If `replayed` is set, an earlier transaction had the same request id. `index` is then the earlier one's, and `objects`
    holds what it wrote, in its current state and without removed objects."""

    index: int
    objects: tuple[StoreObject, ...]
    replayed: bool = False


class Transactions:
    """Commits changes to `store` through `consensus`. `proposer` is the node id of this manager.

    While `is_migrated` returns False, it refuses all writes, because the stored objects are still in an old format."""

    def __init__(
        self,
        consensus: Consensus,
        store: Store,
        *,
        proposer: str,
        clock: Clock,
        is_migrated: Callable[[], bool] = lambda: True,
    ) -> None:
        self._is_migrated = is_migrated
        self._consensus = consensus
        self._store = store
        self._proposer = proposer
        self._clock = clock
        self.call_priority = CallPriority()  # for the servers of this manager

    async def commit(
        self,
        changes: Sequence[Change],
        *,
        events: Iterable[Event] = (),
        audit: Iterable[AuditRecord] = (),
        request_id: str = "",
        timeout: float = DEFAULT_TIMEOUT,
    ) -> Result:
        """Commits all of `changes` or none within `timeout` seconds, and only once for each `request_id`.

        The store derives events from the changes. During a user's call it also derives audit records. `events` and
        `audit` add those that the store cannot derive from a change.

        Raises Conflict (an object changed since it was read), AlreadyExists, ResourceExhausted (too large, or no room),
        FailedPrecondition (an older manager could not read the entry), Unavailable (this manager does not lead, and nothing
        was written), OutcomeUnknown (the entry may still be applied).
        """
        audit = [with_target_name(self._store.snapshot(), record) for record in audit]
        result = await self._propose(changes, Command(request_id=request_id, events=events, audit=audit), timeout)
        if result.replayed:
            return self._result_of_first_attempt(result)
        return Result(result.index, tuple(self._written_objects(changes, result.index)))

    async def commit_audit_record(self, record: AuditRecord) -> None:
        """Stores the current API call's audit record now, not in a batch that may be lost. Raises what `commit` raises."""
        call = current_call()
        record.MergeFrom(AuditRecord(actor=call.actor, at=timestamp(self._clock.wall()), count=1))
        await self.commit((), audit=[record])
        call.is_recorded = True

    async def _propose(self, changes: Sequence[Change], command: Command, timeout: float) -> CommandResult:
        if not self._is_migrated():
            raise NotLeader("the leader has not yet converted the data of the previous version; repeat in a moment")
        at = timestamp(self._clock.wall())
        level = self.level()
        call, changed_kinds = current_call(), {key_of_change(change)[0] for change in changes}
        for kind in changed_kinds:
            levels.check_level_is_writable(kind.since, level, f"a {kind.name}")
        actor = call.actor if any(map(is_audited_kind, changed_kinds)) else None
        command.MergeFrom(Command(schema=level, proposer=self._proposer, at=at, actor=actor))
        for change in changes:
            to_action(change, command.actions.add())
        data = command.SerializeToString()
        if len(data) > MAX_ENTRY_BYTES:
            raise ResourceExhausted(
                f"a change of {len(data)} bytes is too large: one write may have at most {MAX_ENTRY_BYTES} bytes; split it"
            )
        committed = await self._consensus.propose(data, timeout=timeout)
        result = CommandResult.FromString(committed.result)
        if result.error_kind:
            raise kind_named(result.error_kind)(result.error)
        call.has_written |= bool(changed_kinds - {VERIFIED_IMAGE})  # a cache, which dry runs fill too
        call.is_recorded |= result.is_audited or result.replayed
        return result

    async def commit_in_parts(self, changes: Sequence[Change]) -> None:
        """Commits `changes` in order, in as many short entries as they need. Raises what `commit` raises.

        This is not atomic: after a failure, the earlier entries stay committed, and the caller must retry the rest."""
        for part in split_changes(changes, SHORT_ENTRY_BYTES):
            await self._propose(part, Command(), DEFAULT_TIMEOUT)
            if len(part) >= MANY_CHANGES:
                await self.call_priority.yield_to_calls()

    async def update(self, decide: Callable[[Snapshot], Sequence[Change]], *, request_id: str = "") -> Result:
        """Commits the changes that `decide` returns for the newest snapshot, if there are any.

        After a conflict it calls `decide` again, up to `MAX_CONFLICTS` times in all. Raises the same errors as `commit`.
        """
        conflicts = 0
        while True:
            snapshot = self._store.snapshot()
            changes = decide(snapshot)
            if not changes:
                return Result(snapshot.index, ())
            try:
                return await self.commit(changes, request_id=request_id)
            except Conflict:
                conflicts += 1
                if conflicts == MAX_CONFLICTS:
                    raise

    def level(self) -> int:
        """The feature level (the version of the log's format) at which entries are written."""
        return levels.write_level_of(self._store.snapshot().cluster)

    def may_write(self) -> bool:
        """Whether this manager leads and has applied all entries of earlier terms."""
        leadership = self._consensus.leadership()
        return leadership.is_leader and leadership.ready

    async def barrier(self, *, timeout: float) -> int:
        """Waits until every earlier write is either applied on this manager or lost for good. Raises Unavailable."""
        return await self._consensus.read_barrier(timeout=timeout)

    def _result_of_first_attempt(self, result: CommandResult) -> Result:
        """The result for a repeated request: the objects that its first attempt wrote, as they are now."""
        snapshot = self._store.snapshot()
        found = (snapshot.get(*unwrap_key(key)) for key in result.written)
        return Result(result.index, tuple(obj for obj in found if obj is not None), replayed=True)

    def _written_objects(self, changes: Sequence[Change], index: int) -> list[StoreObject]:
        """The objects as this transaction wrote them, even if a later entry has changed them again."""
        snapshot = self._store.snapshot()
        objects: list[StoreObject] = []
        for change in changes:
            if not isinstance(change, Create | Update):
                continue
            stored = snapshot.get(*key_of(change.object))
            if stored is None or stored.meta.version != index:
                stored = copy_of(change.object)
                stored.meta.version = index
            objects.append(stored)
        return objects

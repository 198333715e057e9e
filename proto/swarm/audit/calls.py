"""Follows a user's call, so that it is recorded once.

The gRPC server wraps each call in an `AuditedCall`. A transaction within the call carries its actor, and the store records the
changes together with them. The server records the other calls: those that were refused, those that had their effect
outside the store, and those whose changes the store does not describe.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from swarm.audit.methods import ACCESS, CHANGE, LOGIN, REFUSAL, UNRECORDED, describe, type_of
from swarm.basics.errors import NotFound, PermissionDenied, Unauthenticated
from swarm.identity.peers import Peer, Role
from swarm.v1.audit_pb2 import Actor, AuditRecord

type Record = Callable[[AuditRecord], None]
_MAX_TARGETS = 20  # of one request that are looked up


@dataclass(eq=False)
class AuditedCall:
    """A context manager around one call. The calls that nodes make for the swarm have no actor."""

    actor: Actor | None = None
    method: str = ""
    record: Record = lambda _: None
    request: Any = None  # the first one
    names: dict[str, str] = field(default_factory=dict)  # of the ids that the handler has looked up
    is_hidden: Callable[[str], bool] = lambda _: False  # whether "not found" for this name is really a refusal
    has_written: bool = False  # if the call wrote to the store, it counts as a change
    is_recorded: bool = False
    is_forwarded: bool = False  # to the leader, which records it

    def __enter__(self) -> AuditedCall:
        _current.set(self)
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, PermissionDenied | Unauthenticated):
            self._refused(str(error))
        elif isinstance(error, NotFound) and self.actor is not None and self._names_hidden_target():
            self._refused("it belongs to no team of the caller")
        if self.has_written or not isinstance(error, Exception):  # a cancelled call may have had its effect
            self.succeeded()
        self.actor = None  # tasks that the call started inherit it, but work for the swarm

    def _names_hidden_target(self) -> bool:
        return any(map(self.is_hidden, describe(self.method, self.request).target.split(", ", _MAX_TARGETS)))

    def noting_first(self, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        return requests if self.actor is None else self._noting_first(requests)

    async def _noting_first(self, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        async for request in requests:
            if self.request is None:
                self.request = request
            yield request

    def succeeded(self) -> None:
        """Records the call. A stream does so at its first response, because it may last for days."""
        if self.actor is None or self.is_recorded or self.is_forwarded or self.request is None:
            return
        self.is_recorded = True
        is_change = self.has_written and self.method not in UNRECORDED
        if is_change or type_of(self.method):
            record = describe(self.method, self.request)
            if is_change and not record.type:
                record.type = CHANGE
            record.target = self.names.get(record.target, record.target)
            record.actor.CopyFrom(self.actor)
            if record.type:
                self.record(record)

    def _refused(self, reason: str) -> None:
        if self.actor is None or self.is_forwarded:
            return
        if self.actor.role != Role.LOCAL.value or type_of(self.method):  # otherwise a registry has refused a look-up
            record = describe(self.method, self.request)
            record.MergeFrom(AuditRecord(type=REFUSAL, actor=self.actor, detail=reason))
            self.record(record)


_current: ContextVar[AuditedCall] = ContextVar("audited_call")


def current_call() -> AuditedCall:
    """The call that is being served. Outside a call, it returns one without an actor."""
    return _current.get(None) or AuditedCall()


def actor_of(peer: Peer, origin: str) -> Actor:
    return Actor(user=peer.name, role=peer.role.name.lower(), origin=origin)


@contextmanager
def acting_for(actor: Actor) -> Iterator[None]:
    """Records the transactions in the block as those of `actor`. For work that the leader continues after a call."""
    token = _current.set(AuditedCall(actor if actor.user else None))
    try:
        yield
    finally:
        _current.reset(token)


def record_login(user: str, role: Role, how: str) -> None:
    """Records that the current call has logged `user` in. `how` is, for example, `invitation`."""
    call = current_call()
    if call.actor is not None:
        call.actor, call.is_recorded = actor_of(Peer(user, role, ""), call.actor.origin), True
        call.record(AuditRecord(type=LOGIN, actor=call.actor, action="login", detail=how))


def record_refusal(action: str, target: str, reason: str) -> None:
    """Records that the caller of the current call was refused elsewhere."""
    call = current_call()
    if call.actor is not None:
        call.record(AuditRecord(type=REFUSAL, actor=call.actor, action=action, target=target, detail=reason))


def record_renewal(node: Peer, name: str) -> None:
    """Records that the current call has given the node a new certificate. It displaces only the records of nodes."""
    current_call().record(
        AuditRecord(type=ACCESS, actor=actor_of(node, ""), action="node renew", target=name, node=name)
    )


def note_name(reference: str, name: str) -> None:
    """Makes the record of the current call show `name` instead of `reference`.

    An id says nothing once its container is gone."""
    if (call := current_call()).actor is not None:
        call.names[reference] = name

"""The objects that this node's tasks use, for example secrets."""

from google.protobuf.message import Message
from swarm.concurrency.pulse import Pulse
from swarm.v1 import types_pb2 as types

from agent.session.mirror import Mirror, NotOnNode


class NamedObjects:
    """Waits for objects. Those that must not be on disk are missing after a restart until a session brings them."""

    def __init__(self) -> None:
        self._mirror = Mirror()
        self._changed = Pulse()
        self._complete = True

    def update(self, mirror: Mirror, *, complete: bool = True) -> None:
        """Takes a changed mirror, and wakes the callers that wait. The mirror is not complete if it was read from the disk."""
        self._mirror, self._complete = mirror, complete
        self._changed.beat()

    async def get[MessageT: Message](self, type_: type[MessageT], id_: str, timeout: float) -> MessageT:
        """Waits for an object, for example `get(types.Secret, id, 20.0)`. Raises Unavailable after `timeout`
        seconds."""
        await self._changed.wait_until(lambda: self._mirror.find(type_, id_) is not None, timeout)
        if (found := self._mirror.find(type_, id_)) is None:
            raise NotOnNode(f"the {type_.DESCRIPTOR.name.lower()} {id_} has not reached this node within {timeout:g} s")
        return found

    def volume_named(self, name: str) -> types.Volume | None:
        """The volume of this name that has its primary or a copy on this node."""
        named = (volume for volume in self._mirror.every(types.Volume) if volume.spec.name == name)
        return max(named, key=lambda volume: volume.HasField("namesake"), default=None)

    async def find[MessageT: Message](self, type_: type[MessageT], id_: str, timeout: float) -> MessageT | None:
        """Returns an object that need not exist. After a restart, waits up to `timeout` seconds for the managers."""
        await self._changed.wait_until(lambda: self._complete, timeout)  # without managers, use what this node has
        return self._mirror.find(type_, id_)

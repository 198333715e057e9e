"""Sets of serialized objects that many nodes hold, called *sections*. An example is the endpoints of one network. Pure.

All sessions share a section's compressed form and its digest. An agent that reconnects sends the digests of its sections,
and does not get unchanged ones again (`swarm.rules.assignment_digests`). A *fragment* is one serialized object.
"""

from collections.abc import Iterable, Mapping

from swarm.rules.assignment_digests import digest

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.wire import Fragments

type Digests = Mapping[str, bytes]  # of the sections that an agent holds, by name

PACK_FROM = 16  # objects; compression saves little for fewer


class SharedSection:
    """A set of serialized objects that many nodes hold. Change `fragments` only through `put`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.fragments: Fragments = {}
        self._digest = b""
        self._packed: list[bytes] | None = None

    def put(self, key: wire.Key, fragment: bytes | None) -> bytes | None:
        """Stores the fragment, or removes the key if the fragment is None.

        Returns the serialized change to send to the nodes, or None if the section is unchanged.
        """
        if self.fragments.get(key) == fragment:
            return None
        self._digest, self._packed = b"", None
        if fragment is None:
            del self.fragments[key]
            return wire.removal_fragment(key)
        self.fragments[key] = fragment
        return fragment

    def fragments_to_send(self, held: Digests) -> Iterable[bytes]:
        """The section's serialized objects, for a message that replaces all objects that an agent holds.

        If the agent's digest in `held` is current, the result only tells the agent to keep the section.
        """
        if self.name in held:
            self._digest = self._digest or digest(self.fragments.values())
            if held[self.name] == self._digest:
                return [wire.kept_section_fragment(self.name)]
        if len(self.fragments) < PACK_FROM:
            return self.fragments.values()
        if self._packed is None:
            self._packed = wire.compress_fragments(self.fragments.values())
        return self._packed

    def fragments_to_send_without(self, key: wire.Key, held: Digests) -> Iterable[bytes]:
        """Like `fragments_to_send`, but omits the object with `key`. Only one node gets the result, so it is not compressed."""
        others = self.fragments.copy()
        others.pop(key, None)
        if self.name in held and held[self.name] == digest(others.values()):
            return [wire.kept_section_fragment(self.name)]
        return others.values()

"""Decides which endpoints of large services each session of this manager gets.

A *group* is the endpoints of one service on one network (see `networks`). A *reader* is an agent's session.
An endpoint *serves* while its task may get new connections.

A session gets the whole group if its agent asks for it. Otherwise it gets a *sample*: its node's own endpoints, and a few
*backends*, which are random serving endpoints of other nodes. So virtual IPs and published ports work before the agent asks.
If a backend stops serving, the message that removes it also brings a new one. A change thus reaches only a few sessions.

The first tasks that serve must not end up in all samples. So a sample has only one backend until half of the group serves.
From then on, all samples are drawn again whenever the number of serving tasks has grown more than `GROWTH` times.

During a session, an agent loses an endpoint only together with a new store index. The agent's acknowledgement of this index
then proves that it no longer uses the endpoint, and a stopping task waits for that. Pure.
"""

import random
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import chain

from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.networks import GroupChange, NetworkEndpoints, NetworkGroup
from orchestrator.core.dispatcher.assignments.sections import Digests
from orchestrator.core.dispatcher.assignments.wire import Fragments

BACKENDS = 3  # of other nodes in a sample
GROWTH = 4  # factor by which the number of serving tasks grows before all samples are drawn again


@dataclass(eq=False)
class SampleReader:
    """An agent's session, as a receiver of large services' endpoints.

    The session gets all endpoints of the groups in `wanted`, and only a sample of the other groups.
    """

    node_id: str
    wanted: set[str] = field(default_factory=set)

    def wants(self, group: NetworkGroup) -> bool:
        return group.name in self.wanted


FragmentsByReader = defaultdict[SampleReader, Fragments]


@dataclass
class NetworkJoinsAndLeaves:
    """The nodes that joined and left each network in one batch of store events."""

    joined: dict[str, list[str]] = field(default_factory=dict)
    left: dict[str, list[str]] = field(default_factory=dict)


class _GroupReaders:
    """Tracks which sessions hold all endpoints of one large service on one network, and which hold a sample.

    The methods return the changes that a session must get, or add them to `sent`.
    """

    def __init__(self, group: NetworkGroup, rng: random.Random) -> None:
        self.group = group
        self.whole: set[SampleReader] = set()
        self.backends: dict[SampleReader, list[wire.Key]] = {}  # of the readers that have a sample
        self._rng = rng
        self._readers_by_backend: dict[wire.Key, list[SampleReader]] = {}  # the reverse of `backends`
        self._short: dict[SampleReader, None] = {}  # readers with too few backends
        self._candidates: list[wire.Key] | None = None  # the serving endpoints
        self._drawn_from = 0  # number of serving endpoints when all samples were last drawn
        self._key = wire.Key(dispatcher.ASSIGNED_KIND_LARGE_SERVICE, group.name)
        self._redraw_samples_if_grown(defaultdict(dict))

    def large_service_notice(self, reader: SampleReader) -> Fragments:
        """Builds the message that tells an agent that the service is large, and whether the agent has all endpoints."""
        group = self.group
        large = dispatcher.LargeService(
            network_id=group.network_id, service_id=group.service_id, whole=reader in self.whole
        )
        return {self._key: wire.change_fragment(dispatcher.AssignedObject(large_service=large))}

    def add_session(self, reader: SampleReader) -> Fragments:
        """Registers a session, and returns its first endpoints: all if it wants them, or else a sample."""
        endpoints = self.group.endpoints.fragments
        if reader.wants(self.group):
            self.whole.add(reader)
            return endpoints | self.large_service_notice(reader)
        self.backends[reader] = []
        own = {key: endpoints[key] for key in self.group.on_node.get(reader.node_id, ())}
        return own | self._fill_sample(reader) | self.large_service_notice(reader)

    def forget_session(self, reader: SampleReader) -> None:
        self.whole.discard(reader)
        self._short.pop(reader, None)
        for key in self.backends.pop(reader, ()):
            self._readers_by_backend[key].remove(reader)

    def remove_session(self, reader: SampleReader, change: GroupChange | None) -> Fragments:
        """Forgets a session, and returns the removals of all endpoints that it held before `change`."""
        changed = change.nodes if change is not None else {}
        if reader in self.whole:
            held = [*self.group.endpoints.fragments, *changed]
        else:
            held = [*self.backends[reader], *self.group.on_node.get(reader.node_id, ())]
            held += [key for key, node_id in changed.items() if node_id == reader.node_id]
        self.forget_session(reader)
        return {key: wire.removal_fragment(key) for key in (*held, self._key)}

    def add_updates_for_change(
        self, change: GroupChange, readers: Mapping[str, list[SampleReader]], sent: FragmentsByReader
    ) -> None:
        """Adds to `sent` the updates that each session needs after the service's endpoints changed.

        `readers` has the sessions of each node.
        """
        self._candidates = None
        for key, fragment in change.fragments.items():
            for reader in readers.get(change.nodes[key], ()):
                if reader in self.backends:
                    sent[reader][key] = fragment
            for reader in self._readers_by_backend.pop(key, ()):
                self.backends[reader].remove(key)
                self._short[reader] = None
                sent[reader][key] = wire.removal_fragment(key)
        self._redraw_samples_if_grown(sent)
        if self.group.serving:
            for reader in list(self._short):
                sent[reader].update(self._fill_sample(reader))
        for reader in list(self.whole):
            wants = reader.wants(self.group)
            sent[reader].update(
                change.fragments if wants else self.remove_session(reader, change) | self.add_session(reader)
            )

    def _redraw_samples_if_grown(self, sent: FragmentsByReader) -> None:
        serving = len(self.group.serving)
        self._drawn_from = min(self._drawn_from, serving)
        if serving <= GROWTH * self._drawn_from or 2 * serving < self.group.size:
            return
        self._drawn_from, self._readers_by_backend, self._short = serving, {}, dict.fromkeys(self.backends)
        for reader, backends in self.backends.items():
            sent[reader].update({key: wire.removal_fragment(key) for key in backends})
            backends.clear()

    def _fill_sample(self, reader: SampleReader) -> Fragments:
        """Adds random serving endpoints of other nodes to the session's sample until it is full, and returns them."""
        group, backends, size = self.group, self.backends[reader], BACKENDS if self._drawn_from else 1
        if self._candidates is None:
            self._candidates = list(group.serving)
        drawn = self._rng.choices(self._candidates, k=2 * size) if self._candidates else ()
        added = {}
        for key in chain(drawn, self._candidates):
            if len(backends) >= size:
                break
            if key not in backends and group.serving[key] != reader.node_id:
                backends.append(key)
                self._readers_by_backend.setdefault(key, []).append(reader)
                added[key] = group.endpoints.fragments[key]
        if len(backends) < size:
            self._short[reader] = None
        else:
            self._short.pop(reader, None)
        return added


class EndpointSamples:
    """Decides which endpoints of large services each session (*reader*) gets.

    A session gets updates from its call of `register_session` until `forget_session`.
    """

    def __init__(self, endpoints: NetworkEndpoints, rng: random.Random) -> None:
        self._endpoints = endpoints
        self._rng = rng
        self._readers: dict[str, list[SampleReader]] = {}  # by node
        self._group_readers: dict[str, _GroupReaders] = {}  # by the name of the group

    def register_session(self, reader: SampleReader, network_ids: Iterable[str], held: Digests) -> list[bytes]:
        """Registers a session, and returns the endpoints of large services that it gets on these networks.

        `held` has the digests of the assignments that the session's agent holds already.
        """
        self.forget_session(reader)
        self._readers.setdefault(reader.node_id, []).append(reader)
        fragments: list[bytes] = []
        for group in chain.from_iterable(map(self._endpoints.large_groups, network_ids)):
            group_readers = self._readers_of_group(group)
            if reader.wants(group):
                group_readers.whole.add(reader)
                fragments += [
                    *group.endpoints.fragments_to_send(held),
                    *group_readers.large_service_notice(reader).values(),
                ]
            else:
                fragments += group_readers.add_session(reader).values()
        return fragments

    def forget_session(self, reader: SampleReader) -> None:
        readers = self._readers.get(reader.node_id, [])
        if reader in readers:
            readers.remove(reader)
            if not readers:
                del self._readers[reader.node_id]
            for group_readers in self._group_readers.values():
                group_readers.forget_session(reader)

    def set_wanted_large_services(self, reader: SampleReader, names: set[str]) -> Fragments:
        """Records the large services whose endpoints the session wants in full, and returns the newly wanted endpoints.

        A service that is no longer wanted shrinks to a sample at its next change. `names` are names of groups. A group is
        ignored if the session's node is not on its network.
        """
        reader.wanted = names
        fragments: Fragments = {}
        for name in names:
            group_readers = self._group_readers.get(name)
            if group_readers is not None and reader in group_readers.backends:
                group_readers.forget_session(reader)
                fragments.update(group_readers.add_session(reader))
        return fragments

    def apply_batch_to_sessions(
        self,
        changes: Mapping[NetworkGroup, GroupChange],
        moves: NetworkJoinsAndLeaves,
        nodes_on: Callable[[str], Collection[str]],
    ) -> dict[SampleReader, Fragments]:
        """Returns the updates for each session after one batch of store events.

        `nodes_on` returns the nodes of a network after the batch.
        """
        sent: FragmentsByReader = defaultdict(dict)
        moved = chain.from_iterable(map(self._endpoints.large_groups, {**moves.joined, **moves.left}))
        for group in dict.fromkeys((*changes, *moved)):
            group_readers, change = self._readers_of_group(group), changes.get(group)
            joined, left = moves.joined.get(group.network_id, []), moves.left.get(group.network_id, [])
            if change is not None and change.was_empty:
                joined, left = list(nodes_on(group.network_id)), []
            elif change is not None and not change.was_large:
                self._let_sessions_keep_all_endpoints(
                    group_readers, {*nodes_on(group.network_id), *left}.difference(joined), sent
                )
            for reader in self._readers_on_nodes(left):
                sent[reader].update(group_readers.remove_session(reader, change))
            if not group.large:  # nodes that joined get the group with the network
                for reader in (*group_readers.whole, *group_readers.backends):
                    sent[reader].update(group_readers.remove_session(reader, change) | group.endpoints.fragments)
                del self._group_readers[group.name]
                continue
            if change is not None:
                group_readers.add_updates_for_change(change, self._readers, sent)
            for reader in self._readers_on_nodes(joined):
                sent[reader].update(group_readers.add_session(reader))
        return {reader: fragments for reader, fragments in sent.items() if fragments}

    def _let_sessions_keep_all_endpoints(
        self, group_readers: _GroupReaders, node_ids: Iterable[str], sent: FragmentsByReader
    ) -> None:
        """Lets the sessions of these nodes keep all endpoints of a service that has just become large.

        The nodes may be using the service, so their agents must first check whether a sample is enough.
        """
        for reader in self._readers_on_nodes(node_ids):
            reader.wanted.add(group_readers.group.name)
            group_readers.whole.add(reader)
            sent[reader].update(group_readers.large_service_notice(reader))

    def _readers_on_nodes(self, node_ids: Iterable[str]) -> list[SampleReader]:
        return [reader for node_id in node_ids for reader in self._readers.get(node_id, ())]

    def _readers_of_group(self, group: NetworkGroup) -> _GroupReaders:
        if group.name not in self._group_readers:
            self._group_readers[group.name] = _GroupReaders(group, self._rng)
        return self._group_readers[group.name]

"""The services and endpoints of each network, serialized. Pure."""

from __future__ import annotations

from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.dispatcher import wire
from orchestrator.dispatcher.sections import Section
from orchestrator.dispatcher.wire import Fragments


class Contents:
    """The `put` methods remove an object if they get None. `take` returns what they changed."""

    def __init__(self) -> None:
        self._shared: dict[str, Section] = {}  # by network
        self._changes: dict[str, Fragments] = {}

    def shared(self, network_id: str) -> Section:
        """What every node on the network holds."""
        return self._shared.get(network_id) or Section(network_id)

    def put_service(self, network_id: str, service_id: str, service: dispatcher.ServiceEndpoint | None) -> None:
        fragment = wire.changed(dispatcher.AssignedObject(service=service)) if service is not None else None
        self._share(network_id, wire.service_key(network_id, service_id), fragment)

    def put_endpoint(self, network_id: str, task_id: str, endpoint: dispatcher.Endpoint | None) -> None:
        fragment = wire.changed_endpoint(endpoint) if endpoint is not None else None
        self._share(network_id, wire.endpoint_key(network_id, task_id), fragment)

    def take(self) -> dict[str, Fragments]:
        """The changes of each network since the last call."""
        changes, self._changes = self._changes, {}
        return changes

    def _share(self, network_id: str, key: wire.Key, fragment: bytes | None) -> None:
        change = self._store(network_id, key, fragment)
        if change is not None:
            self._changes.setdefault(network_id, {})[key] = change

    def _store(self, network_id: str, key: wire.Key, fragment: bytes | None) -> bytes | None:
        section = self._shared[network_id] = self.shared(network_id)
        change = section.put(key, fragment)
        if not section.fragments:
            del self._shared[network_id]
        return change

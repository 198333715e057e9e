"""Checks whether services still use an object."""

from __future__ import annotations

from collections.abc import Callable

from swarm.errors import InUse
from swarm.names import some_of
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.store import Snapshot

MAX_NAMED = 5  # services that the error names


def check_unused(snapshot: Snapshot, what: str, uses: Callable[[ServiceSpec], bool]) -> None:
    """Raises InUse if `uses` is true for the spec of any service or canary. `what` names the object, as in `network "back"`."""
    services = sorted(
        service.spec.name
        for service in snapshot.services
        if not service.removing and any(map(uses, snapshot.specs_of(service)))
    )
    if services:
        named = some_of([f'"{service}"' for service in services], MAX_NAMED)
        users, them = ("service", "that") if len(services) == 1 else ("services", "those")
        raise InUse(f"{what} is used by {users} {named}; remove or update {them} first")

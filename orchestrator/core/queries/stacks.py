"""Finds the services of a stack."""

from __future__ import annotations

from swarm.basics.names import STACK_LABEL
from swarm.v1.types_pb2 import Service

from orchestrator.core.store import Snapshot


def services_of(snapshot: Snapshot, stack: str) -> list[Service]:
    """Without those that are being removed."""
    found = (each for each in snapshot.services if each.spec.labels.get(STACK_LABEL) == stack and not each.removing)
    return sorted(found, key=lambda service: service.spec.name)

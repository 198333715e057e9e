"""Finds the clone of a stack that a name belongs to, and says where its tasks may connect."""

from __future__ import annotations

from swarm.basics.names import STACK_LABEL
from swarm.specs.teams.egress import is_open, parse_destination
from swarm.v1.stacks_pb2 import Stack, StackCopy
from swarm.v1.types_pb2 import Egress

from orchestrator.core.store import kinds
from orchestrator.core.store.snapshot import Snapshot


def stack_named(snapshot: Snapshot, name: str) -> Stack:
    """Empty if there is none."""
    return snapshot.table(kinds.STACK).by_name(name) or Stack()


def clone_owning(snapshot: Snapshot, name: str) -> Stack | None:
    """A clone owns all names that begin with `STACK_`. So no change of a label takes a service out of it."""
    starts = (name[:end] for end, character in enumerate(name) if character == "_")
    found = (snapshot.table(kinds.STACK).by_name(start) for start in starts)
    return next((stack for stack in found if stack is not None and stack.HasField("copy")), None)


def original_domains(snapshot: Snapshot, clone: Stack) -> set[str]:
    specs = (each.spec for each in snapshot.services.routed() if each.spec.labels.get(STACK_LABEL) == clone.copy.source)
    return {route.domain for spec in specs for route in spec.routes}


def is_filled(clone: StackCopy) -> bool:
    return all(volume.is_filled for volume in clone.volumes)


def clone_egress(clone: StackCopy, of_team: Egress) -> Egress:
    """A clone gets the destinations that its user has allowed, as far as its team may reach them."""
    egress = Egress(denied=["0.0.0.0/0"], closes_published=True)
    for text in clone.egress:
        subnet, port = parse_destination(text)
        if subnet is not None and is_open(of_team, subnet, port):
            egress.allowed.append(text)
    return egress
